"""The work of a write that comes alone, in messages and in writes to the log."""

import asyncio
from pathlib import Path

from meteora.raft import MessageKind
from meteora.storage.log_frames import BLOCK_BYTES
from tests.polling import until
from tests.unit.node.nodes import has_spread, three

PUTS = 10


def test_lone_put_takes_one_append_and_one_block_per_node(tmp_path: Path) -> None:
    async def run() -> None:
        async with three(tmp_path) as trio:
            leader = trio.leader
            await leader.put(b"first")
            await until(lambda: has_spread(leader.node.status()))
            trio.network.sent.clear()
            before = [each.log.written_bytes for each in trio.nodes]
            for _ in range(PUTS):
                await leader.put(b"key")
                await until(lambda: has_spread(leader.node.status()))
            appends = trio.network.sent_by(leader.node.node_id, MessageKind.APPEND)
            assert sum(bool(append.entries) for append in appends) == PUTS * len(trio.followers)
            assert [each.log.written_bytes for each in trio.nodes] == [was + PUTS * BLOCK_BYTES for was in before]

    asyncio.run(run())
