"""A node compares its disk with what its peers know it to have promised."""

import asyncio
from pathlib import Path

from meteora.errors import DirectoryDamaged
from meteora.raft import Message, MessageKind
from meteora.transport.interface import Promises
from tests.polling import until
from tests.unit.node.nodes import Network, Running, running

LATER_TERM = 7


async def follow(one: Running) -> None:
    one.node.inbox.receive(2, [Message(kind=MessageKind.HEARTBEAT, sender=2, receiver=1, term=LATER_TERM)])
    await until(lambda: one.node.term == LATER_TERM)


def test_message_before_the_first_welcome_hides_no_forgotten_term(tmp_path: Path) -> None:
    async def story() -> None:
        async with running(tmp_path, Network(), voters=(1, 2, 3)) as old:
            await follow(old)
            assert not old.node.inbox.welcomed(2, 1, Promises(LATER_TERM))
            assert isinstance(old.node.failed.exception(), DirectoryDamaged)

    asyncio.run(story())


def test_promise_of_this_run_is_kept(tmp_path: Path) -> None:
    async def story() -> None:
        async with running(tmp_path, Network(), voters=(1, 2, 3)) as whole:
            assert whole.node.inbox.welcomed(2, 1, Promises())
            await follow(whole)
            assert whole.node.inbox.welcomed(2, 1, Promises(LATER_TERM))

    asyncio.run(story())
