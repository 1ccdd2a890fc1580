"""Whose messages a node takes."""

import asyncio

import pytest

from meteora.errors import NotApplied, OutcomeUnknown
from meteora.raft import Message, MessageKind
from tests.polling import until
from tests.unit.node.nodes import Network, running, soon


@pytest.mark.parametrize("request_name", ["put", "get"])
def test_successor_of_a_voter_is_no_part_of_an_old_majority(tmp_path, request_name):
    """A leader was cut off while the others replaced node 3, and is the first to reach the new node 3."""

    async def run():
        network = Network()
        network.cut_off = {3}
        async with (
            running(tmp_path / "1", network, 1, voters=(1, 2, 3)) as one,
            running(tmp_path / "2", network, 2, voters=(1, 2, 3)) as two,
            running(tmp_path / "3", network, 3, voters=(), instance_id=99) as successor,
        ):
            await until(lambda: one.node.leads or two.node.leads)
            leader, other = (one.node, two.node) if one.node.leads else (two.node, one.node)
            successor.node.inbox.introduced(leader.node_id, leader.settings.instance_id, "leader:7000")
            network.cut_off = {other.node_id}
            await (leader.put(b"a", b"1", soon(1)) if request_name == "put" else leader.get(b"a", soon(1)))

    with pytest.raises((NotApplied, OutcomeUnknown)):
        asyncio.run(run())


@pytest.mark.parametrize(("instance_id", "is_elected"), [(30, True), (99, False)], ids=["voter", "successor"])
def test_only_the_voters_own_directory_elects(tmp_path, instance_id, is_elected):
    """A successor votes while it replays the announcement of its forerunner, which names no instance."""

    async def run():
        network = Network()
        async with running(tmp_path, network, 1, voters=(1, 2, 3)) as one:

            def grant(asked, answer, instance_id):
                for request in network.sent_by(1, asked)[-1:]:
                    one.node.inbox.receive(3, [Message(answer, 3, 1, request.term)], instance_id)

            def has_won_or_asks_again():
                grant(MessageKind.PRE_VOTE, MessageKind.PRE_VOTE_RESPONSE, 30)
                grant(MessageKind.VOTE, MessageKind.VOTE_RESPONSE, instance_id)
                return one.node.leads or (not is_elected and one.node.status().term > 3)

            await until(has_won_or_asks_again)
            return one.node.leads

    assert asyncio.run(run()) == is_elected
