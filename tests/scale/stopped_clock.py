"""The command `meteora` with a slow clock, which a byte in a named pipe stops.

Under callgrind a node is many times slower, and more so on a busy machine. With a real clock it would run ticks
for each put, send commit notices that the next put usually replaces, give up direct writes, and drop its peers.
"""

import asyncio
import os
import sys
import time
from collections.abc import Callable, Sequence
from contextvars import Context
from functools import partial
from pathlib import Path

import uvloop

from meteora import clocks
from meteora.__main__ import main

SLOWDOWN = 10
"""Real seconds for a second of the node, until its clock stops."""

NEVER_SECONDS = 1e6

_real_seconds = time.monotonic
_stopped_at = 0.0


def node_command(pipe: Path, arguments: Sequence[str]) -> list[str]:
    """Make the pipe, and return the command that starts a node."""
    os.mkfifo(pipe)
    return [sys.executable, "-m", __name__, str(pipe), "start", "--election-timeout-seconds=10", *arguments]


def stop(pipe: Path) -> None:
    """Wake the node, and stop its clock. A signal would be simpler, but callgrind can crash with one."""
    with pipe.open("r+b", buffering=0) as opened:
        opened.write(b".")


def _seconds() -> float:
    return _stopped_at or _real_seconds() / SLOWDOWN


def _stop_clock(pipe: int) -> None:
    global _stopped_at  # noqa: PLW0603 - the cheapest place to read, and each read is counted
    os.read(pipe, 1)
    _stopped_at = _seconds()


class _Loop(uvloop.Loop):
    time = staticmethod(_seconds)

    def call_later(
        self, delay: float, callback: Callable[..., object], *arguments: object, context: Context | None = None
    ) -> asyncio.TimerHandle:
        """Set a timer, also for `call_at`. Only those from before the clock's stop still run out."""
        delay = NEVER_SECONDS if _stopped_at and delay > 0 else delay * SLOWDOWN
        return super().call_later(delay, callback, *arguments, context=context)


def _new_loop(pipe: int) -> _Loop:
    loop = _Loop()
    loop.add_reader(pipe, _stop_clock, pipe)
    return loop


if __name__ == "__main__":
    # `main` loads the modules that use these.
    time.monotonic = time.perf_counter = clocks.monotonic = clocks.boottime_seconds = _seconds
    uvloop.new_event_loop = partial(_new_loop, os.open(sys.argv.pop(1), os.O_RDWR))
    main()
