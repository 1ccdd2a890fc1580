"""Retries on asyncio that continue while the cluster does not answer."""

from collections.abc import Awaitable, Callable
from typing import TypeVar

from meteora.client.async_calls import AsyncCalls
from meteora.client.attempts import RETRY_SECONDS, TRANSIENT

T = TypeVar("T")


async def retry_forever(calls: AsyncCalls, work: Callable[[], Awaitable[T]]) -> T:
    """Return the result of `work`, which only reads, when the cluster answers."""
    while True:
        try:
            return await work()
        except TRANSIENT:
            if calls.wire.is_closed:
                raise
            await calls.wire.pause(RETRY_SECONDS)
