"""A new member replays announcements of its id. They name no instance, and may be those of earlier nodes."""

import asyncio

from meteora.node.cluster.members import Member, encode_context
from meteora.raft import Change, ChangeKind, ConfChange, Entry, EntryKind, Message, MessageKind
from tests.polling import until
from tests.unit.node.nodes import Network, founding, running

ANNOUNCEMENT = ConfChange((Change(ChangeKind.ADD_LEARNER, 2),), context=encode_context({2: Member("", "host2:7000")}))


async def replay(node, *changes):
    later = [Entry(1, index, change.encode(), EntryKind.CONF_CHANGE) for index, change in enumerate(changes, 2)]
    entries = (*founding([1]), *later)
    node.inbox.receive(1, [Message(MessageKind.APPEND, 1, 2, 1, commit=len(entries), entries=entries)], 10)
    await until(lambda: node.status().applied_index == len(entries))


def test_withdrawn_announcement_removes_no_later_node(tmp_path):
    async def run():
        async with running(tmp_path, Network(), 2, voters=()) as new:
            await replay(new.node, ANNOUNCEMENT, ConfChange((Change(ChangeKind.REMOVE, 2),)))
            return new.node.removal.is_applied

    assert not asyncio.run(run())


def test_heartbeat_for_a_former_member_stops_no_new_one(tmp_path):
    """A deposed leader still has the former member's acknowledgements."""

    async def run():
        async with running(tmp_path, Network(), 2, voters=()) as new:
            await replay(new.node, ANNOUNCEMENT)
            new.node.inbox.receive(1, [Message(MessageKind.HEARTBEAT, 1, 2, 1, commit=9)], 10)
            await asyncio.sleep(0)
            return new.node.failed.done()

    assert not asyncio.run(run())
