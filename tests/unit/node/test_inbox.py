"""Whose messages a node takes."""

import asyncio

import pytest

from meteora.errors import NotApplied, OutcomeUnknown
from tests.unit.node.nodes import Network, running, soon, until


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
