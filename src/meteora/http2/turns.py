"""Turns for connections that have sent more than the node processes at once.

The first turn of a read begins at once, so a quiet client waits for no other. Further turns come one at a time, with a
pause between them. So a flood waits in its own socket, and an iteration of the event loop stays short however many
requests wait there.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Final

TURN_FRAMES: Final = 256
"""Frames in one turn: a unary call has two, so a turn takes some 3 ms. With half as many, fewer writes share an
entry, and a burst of puts takes a fifth more CPU."""

TURN_BYTES: Final = 128 << 10
"""Bytes after which a turn ends. The event loop would otherwise read up to 8 MB from one socket."""

PAUSE_ITERATIONS: Final = 12
"""Iterations of the event loop before each turn. A call needs one for each future that it awaits, so without the pause
it would wait for as many turns: a dozen in a renewal."""

PAUSE_SECONDS: Final = 0.02
"""Time after a turn's begin at which the pause ends, too. Otherwise busy clients would starve a long request."""


class Turns:
    """The connections of one endpoint that wait for a turn."""

    def __init__(self) -> None:
        self._waiting: deque[Callable[[], None]] = deque()

    def add(self, take_turn: Callable[[], None]) -> None:
        """Call a function once, after a pause of its own, and after all that wait."""
        if not self._waiting:
            self._begin_pause()
        self._waiting.append(take_turn)

    def _begin_pause(self) -> None:
        loop = asyncio.get_running_loop()
        loop.call_soon(self._pause, loop, PAUSE_ITERATIONS - 1, loop.time() + PAUSE_SECONDS)

    def _pause(self, loop: asyncio.AbstractEventLoop, left_iterations: int, ends_at: float) -> None:
        if left_iterations and loop.time() < ends_at:
            loop.call_soon(self._pause, loop, left_iterations - 1, ends_at)
            return
        take_turn = self._waiting.popleft()
        if self._waiting:
            self._begin_pause()
        take_turn()
