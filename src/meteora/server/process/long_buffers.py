"""Keep the memory of long values, and of the buffers of TLS and responses, for the next ones.

Each copy of a value of 32 MiB takes 45 ms of processor time in new memory, and 9 ms in memory that was used before:
the system hands out new memory page by page. During a copy the event loop stands still, and with it the heartbeats.
glibc returns the memory of each block above 32 MiB to the system at once, unless it is told not to.
"""

import ctypes
import os
from typing import Final

LONG_BYTES: Final = 8 << 20
"""Values from this length on need `KEPT_BYTES`."""

USUAL_BLOCK_BYTES: Final = 4 << 20
USUAL_KEPT_BYTES: Final = 16 << 20
"""The longest block whose memory is kept, and all free memory that is kept, for shorter values. By glibc's own rule a
busy node spends a twelfth of its time on new pages."""

KEPT_BYTES: Final = 256 << 20
"""Free memory that the process keeps at most, beyond the copies of a few long values."""

_M_TRIM_THRESHOLD: Final = -1
_M_MMAP_THRESHOLD: Final = -3
_M_MMAP_MAX: Final = -4

_MAX_MMAP_THRESHOLD_BYTES: Final = 32 << 20 if ctypes.sizeof(ctypes.c_long) == 8 else 512 << 10
"""The limit in mallopt(3). Older releases of glibc reject more."""


def keep(max_value_bytes: int) -> None:
    """Keep memory for values of this length. Does nothing with another C library."""
    if "CS_GNU_LIBC_VERSION" not in os.confstr_names:
        return
    mallopt = getattr(ctypes.CDLL(None), "mallopt", None)
    if mallopt is None:
        return
    is_long, block_bytes = max_value_bytes >= LONG_BYTES, max(USUAL_BLOCK_BYTES, 2 * max_value_bytes)
    if is_long or block_bytes > _MAX_MMAP_THRESHOLD_BYTES:
        mallopt(_M_MMAP_MAX, 0)  # Blocks of any length come from the heap.
    else:
        mallopt(_M_MMAP_THRESHOLD, block_bytes)
    mallopt(_M_TRIM_THRESHOLD, KEPT_BYTES if is_long else max(USUAL_KEPT_BYTES, 4 * max_value_bytes))
