"""Waits for a condition in real time. Simulations use `tests.simulation.waiting`.

This imports nothing from Meteora, because the client's tests also run with the client-only wheel.
"""

import asyncio
import time
from collections.abc import Callable

TIMEOUT_SECONDS = 30.0


def wait_until(
    condition: Callable[[], object], what: str = "the condition holds", timeout_seconds: float = TIMEOUT_SECONDS
) -> float:
    """Block until the condition holds, and return the elapsed seconds. Raises `TimeoutError`."""
    began_at = time.monotonic()
    while not condition():
        if time.monotonic() - began_at > timeout_seconds:
            raise TimeoutError(f"timed out after {timeout_seconds:g} s waiting until {what}")
        time.sleep(0.02)
    return time.monotonic() - began_at


async def until(condition: Callable[[], object], timeout_seconds: float = TIMEOUT_SECONDS) -> None:
    """Wait until the condition holds. Raises `TimeoutError`."""
    async with asyncio.timeout(timeout_seconds):
        while not condition():
            await asyncio.sleep(0.002)
