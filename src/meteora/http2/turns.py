"""Turns for connections that have sent more than the node processes at once.

The first turn of a read begins at once, so a quiet client waits for no other. Each iteration of the event loop gives
one more turn. So a flood waits in its own socket, and an iteration stays short however many requests wait there.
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


class Turns:
    """The connections of one endpoint that wait for a turn."""

    def __init__(self) -> None:
        self._waiting: deque[Callable[[], None]] = deque()

    def add(self, take_turn: Callable[[], None]) -> None:
        """Call a function once, in an iteration of its own, after all that wait."""
        if not self._waiting:
            asyncio.get_running_loop().call_soon(self._give)
        self._waiting.append(take_turn)

    def _give(self) -> None:
        take_turn = self._waiting.popleft()
        if self._waiting:
            asyncio.get_running_loop().call_soon(self._give)
        take_turn()
