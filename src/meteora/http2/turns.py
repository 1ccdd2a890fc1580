"""Time slices (turns) for connections that send more than the node processes at once.

The first slice of each read runs immediately, so a light client does not wait for the backlog of busy clients. An
endpoint runs one deferred slice per event loop iteration. Excess load therefore stays in the sockets instead of
lengthening the iterations.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Final

TURN_FRAMES: Final = 256
"""Frames per time slice. A unary call has two frames, so a slice takes about 3 ms. With half as many, fewer writes are
batched per log entry, and a burst of puts uses 20% more CPU.
"""

TURN_BYTES: Final = 128 << 10
"""Bytes after which a time slice ends. The event loop would otherwise read up to 8 MB from one socket."""


class Turns:
    """An endpoint's queue of connections waiting for a time slice."""

    def __init__(self) -> None:
        self._waiting: deque[Callable[[], None]] = deque()

    def add(self, take_turn: Callable[[], None]) -> None:
        """Queue a callback. Callbacks run in order, one per event loop iteration."""
        if not self._waiting:
            asyncio.get_running_loop().call_soon(self._give)
        self._waiting.append(take_turn)

    def _give(self) -> None:
        take_turn = self._waiting.popleft()
        if self._waiting:
            asyncio.get_running_loop().call_soon(self._give)
        take_turn()
