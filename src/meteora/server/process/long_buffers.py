"""Keep the memory of long values for the next ones, where the node takes such values.

Each copy of a value of 32 MiB takes 45 ms of processor time in new memory, and 9 ms in memory that was used before:
the system hands out new memory page by page. During a copy the event loop stands still, and with it the heartbeats.
glibc returns the memory of each block above 32 MiB to the system at once, unless it is told not to.
"""

import ctypes
import os
from typing import Final

LONG_BYTES: Final = 8 << 20
"""Below this, glibc's own rule does: it keeps memory for blocks of the lengths that it has seen."""

KEPT_BYTES: Final = 256 << 20
"""Free memory that the process keeps at most, beyond the copies of a few long values."""

_M_TRIM_THRESHOLD: Final = -1
_M_MMAP_THRESHOLD: Final = -3


def keep(max_value_bytes: int) -> None:
    """Keep memory for values of this length. Does nothing if they are short, or with another C library."""
    if max_value_bytes < LONG_BYTES or "CS_GNU_LIBC_VERSION" not in os.confstr_names:
        return
    mallopt = getattr(ctypes.CDLL(None), "mallopt", None)
    if mallopt is not None:
        mallopt(_M_MMAP_THRESHOLD, KEPT_BYTES)
        mallopt(_M_TRIM_THRESHOLD, KEPT_BYTES)
