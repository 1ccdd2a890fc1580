"""Waits for a condition in real time. Simulations use `tests.simulation.waiting`."""

import asyncio
from collections.abc import Callable

from meteora.embedded import process

TIMEOUT_SECONDS = 30.0


def wait_until(
    condition: Callable[[], object], what: str = "the condition holds", timeout_seconds: float = TIMEOUT_SECONDS
) -> float:
    """Block until the condition holds, and return the elapsed seconds. Raises `TimeoutError`."""
    return process.wait_until(condition, what, timeout_seconds)


async def until(condition: Callable[[], object], timeout_seconds: float = TIMEOUT_SECONDS) -> None:
    """Wait until the condition holds. Raises `TimeoutError`."""
    async with asyncio.timeout(timeout_seconds):
        while not condition():
            await asyncio.sleep(0.002)
