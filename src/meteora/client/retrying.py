"""Retries on asyncio that continue while the cluster does not answer."""

from collections.abc import Awaitable, Callable
from typing import Final, TypeVar

from meteora.client.async_calls import AsyncCalls
from meteora.errors import NotApplied, OutcomeUnknown, Overloaded

TRANSIENT: Final = (NotApplied, Overloaded, OutcomeUnknown)
"""Errors after which another attempt may succeed."""

RETRY_SECONDS: Final = 0.1
"""Seconds before another attempt."""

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
