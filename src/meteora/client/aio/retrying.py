"""Retries on asyncio that continue while the cluster does not answer."""

from collections.abc import Awaitable, Callable
from typing import TypeVar

from meteora.client.aio.calls import AsyncCalls
from meteora.client.core.retry import RETRY_SECONDS, TRANSIENT

T = TypeVar("T")


async def retry_forever(calls: AsyncCalls, work: Callable[[], Awaitable[T]]) -> T:
    """Return the result of `work`, which only reads, when the cluster answers."""
    while True:
        try:
            return await work()
        except TRANSIENT:
            if calls.pool.is_closed:
                raise
            await calls.pool.pause(RETRY_SECONDS)
