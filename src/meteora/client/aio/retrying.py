"""Unlimited retries on asyncio, for work that must outlast an outage."""

from collections.abc import Awaitable, Callable
from typing import TypeVar

from meteora.client.aio.calls import AsyncCalls
from meteora.client.core.retry import RETRY_SECONDS, TRANSIENT

T = TypeVar("T")


async def retry_forever(calls: AsyncCalls, work: Callable[[], Awaitable[T]]) -> T:
    """Run the read-only `work` and return its result. Retry transient errors until the client is closed."""
    while True:
        try:
            return await work()
        except TRANSIENT:
            if calls.pool.is_closed:
                raise
            await calls.pool.pause(RETRY_SECONDS)
