"""The memory budget of one response. It is charged as keys are read, so that a read fails at the limit."""

from typing import Final

from meteora.config import NodeConfig
from meteora.errors import TooCostly

DEFAULT_BUFFERED_BYTES: Final = NodeConfig().max_buffered_bytes

UNCHUNKED_DIVISOR: Final = 4
"""Divisor of the limit for a response that is not streamed in chunks, because the node copies such a response."""


class Budget:
    """The byte budget of one response."""

    def __init__(self, buffered_bytes: int, *, is_whole: bool = False) -> None:
        """Derive the budget from `--max-buffered-bytes`. With `is_whole`, divide it by `UNCHUNKED_DIVISOR`."""
        self._max_bytes = buffered_bytes // UNCHUNKED_DIVISOR if is_whole else buffered_bytes
        self._bytes = 0

    def spend(self, count: int) -> None:
        """Charge `count` bytes. Raises `TooCostly` if the budget is exceeded."""
        self._bytes += count
        if self._bytes > self._max_bytes:
            raise TooCostly(f"the response exceeds {self._max_bytes} bytes (see --max-buffered-bytes): read fewer keys")
