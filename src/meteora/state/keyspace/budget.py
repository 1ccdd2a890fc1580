"""The memory of one response, counted while the node reads its keys, so that a read ends at the limit."""

from typing import Final

from meteora.config import NodeConfig
from meteora.errors import TooCostly

DEFAULT_BUFFERED_BYTES: Final = NodeConfig().max_buffered_bytes

WHOLE_SHARE: Final = 4
"""A response that is not sent in small parts has a quarter of the limit, because the node copies it."""


class Budget:
    """The bytes that one response may take. Raises `TooCostly`."""

    def __init__(self, buffered_bytes: int, *, is_whole: bool = False) -> None:
        """`buffered_bytes` is the setting `--max-buffered-bytes`: the node could not send a longer response."""
        self._max_bytes = buffered_bytes // WHOLE_SHARE if is_whole else buffered_bytes
        self._bytes = 0

    def spend(self, count: int) -> None:
        """Count bytes of the response."""
        self._bytes += count
        if self._bytes > self._max_bytes:
            raise TooCostly(f"the response exceeds {self._max_bytes} bytes (see --max-buffered-bytes): read fewer keys")
