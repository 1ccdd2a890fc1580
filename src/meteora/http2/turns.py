"""Turns for connections that have sent more than the node processes at once.

The first turn of a read begins at once, so a quiet client waits for no other. Each iteration of the event loop gives
one more turn at most. So a flood waits in its own socket, and an iteration stays short however many requests wait
there.

A connection that has filled its turn with frames gets the next one after a pause. One that has filled it with bytes
needs none: its turns are short, and a long request takes many.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Final

TURN_FRAMES: Final = 384
"""Frames in one turn: a unary call has two, so a turn takes some 4 ms. With shorter turns, fewer writes share an entry,
and a flood of puts takes more CPU."""

TURN_BYTES: Final = 128 << 10
"""Bytes after which a turn ends. The event loop would otherwise read up to 8 MB from one socket."""

PAUSE_ITERATIONS: Final = 12
"""Iterations of the event loop in a pause. A call needs one for each future that it awaits, so without the pause it
would wait for as many turns: a dozen in a renewal."""

PAUSE_SECONDS: Final = 0.02
"""Time after which a pause ends, too: busy clients make each iteration long."""


class Turns:
    """The connections of one endpoint that wait for a turn."""

    def __init__(self) -> None:
        self._waiting: deque[tuple[Callable[[], None], int]] = deque()
        """Each with the iterations that it waits once it is the first."""

    def add(self, take_turn: Callable[[], None], *, after_pause: bool) -> None:
        """Call a function once, in an iteration of its own, after all that wait."""
        self._waiting.append((take_turn, PAUSE_ITERATIONS if after_pause else 1))
        if len(self._waiting) == 1:
            self._prepare_next()

    def _prepare_next(self) -> None:
        loop = asyncio.get_running_loop()
        loop.call_soon(self._give, loop, self._waiting[0][1], loop.time() + PAUSE_SECONDS)

    def _give(self, loop: asyncio.AbstractEventLoop, iterations: int, latest_at: float) -> None:
        if iterations > 1 and loop.time() < latest_at:
            loop.call_soon(self._give, loop, iterations - 1, latest_at)
            return
        take_turn, _ = self._waiting.popleft()
        if self._waiting:
            self._prepare_next()
        take_turn()
