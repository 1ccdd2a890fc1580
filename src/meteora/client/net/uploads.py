"""Tracking of large in-flight requests on one connection, and the extra time that they may need. No I/O.

Socket buffers hide an upload's progress, so the extra time is estimated from the bytes in flight, assuming a slow link.
"""

from typing import Final

from meteora.durations import transfer_seconds

MIN_UPLOAD_BYTES: Final = 1 << 10
"""Minimum request size in bytes that counts as an upload. A smaller request stuck behind uploads should fail over."""

MIN_BACKLOG_BYTES: Final = 16 << 10
"""Minimum total size in bytes at which uploads get extra time."""


class Uploads:
    """The in-flight uploads of one connection, by stream id."""

    def __init__(self) -> None:
        self._bytes: dict[int, int] = {}
        self._total_bytes = 0

    def seconds(self, more_bytes: int = 0) -> float:
        """Return the extra seconds to allow for all uploads plus `more_bytes`; 0 below `MIN_BACKLOG_BYTES`."""
        total_bytes = self._total_bytes + more_bytes
        return transfer_seconds(total_bytes) if total_bytes >= MIN_BACKLOG_BYTES else 0.0

    def add(self, stream_id: int, size_bytes: int) -> None:
        """Track an upload."""
        self._bytes[stream_id] = self._bytes.get(stream_id, 0) + size_bytes
        self._total_bytes += size_bytes

    def remove(self, stream_id: int) -> None:
        """Stop tracking a stream's uploads once they have arrived or are cancelled."""
        self._total_bytes -= self._bytes.pop(stream_id, 0)
