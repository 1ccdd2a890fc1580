"""A member that stays without a majority says where its log ends, and how to recover."""

import asyncio
from pathlib import Path

import pytest

from tests.polling import until
from tests.unit.node.nodes import Network, running


def test_lone_member_logs_its_position_and_the_way_out(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    async def story() -> int:
        async with running(tmp_path, Network(), voters=(1, 2, 3)) as one:
            await until(lambda: "can't reach a quorum" in caplog.text)
            return one.node.status().last_index

    last_index = asyncio.run(story())
    assert f'unreachable=2,3 position="its log ends at entry {last_index}, of term 1"' in caplog.text
    assert "recover only the most up-to-date member" in caplog.text
