"""glibc malloc tuning that reuses the memory of large values, TLS buffers and responses.

Copying a 32 MiB value takes 45 ms of CPU time in fresh memory, because of page faults, and 9 ms in reused memory. A
copy blocks the event loop, and thus the heartbeats. By default, glibc returns each freed block above 32 MiB to the OS
immediately.
"""

import ctypes
import os
from typing import Final

LONG_BYTES: Final = 8 << 20
"""Value size limit in bytes at or above which `KEPT_BYTES` applies."""

USUAL_BLOCK_BYTES: Final = 4 << 20
USUAL_KEPT_BYTES: Final = 16 << 20
"""Minimum mmap and trim thresholds in bytes for smaller values. With glibc's defaults, a busy node spends a twelfth of
its time on page faults.
"""

KEPT_BYTES: Final = 256 << 20
"""Trim threshold in bytes for large values: enough free memory for several copies."""

_M_TRIM_THRESHOLD: Final = -1
_M_MMAP_THRESHOLD: Final = -3
_M_MMAP_MAX: Final = -4

_MAX_MMAP_THRESHOLD_BYTES: Final = 32 << 20 if ctypes.sizeof(ctypes.c_long) == 8 else 512 << 10
"""The limit in mallopt(3). Older releases of glibc reject more."""


def keep(max_value_bytes: int) -> None:
    """Tune malloc for values up to this size. Does nothing without glibc."""
    if "CS_GNU_LIBC_VERSION" not in os.confstr_names:
        return
    mallopt = getattr(ctypes.CDLL(None), "mallopt", None)
    if mallopt is None:
        return
    is_long, block_bytes = max_value_bytes >= LONG_BYTES, max(USUAL_BLOCK_BYTES, 2 * max_value_bytes)
    if is_long or block_bytes > _MAX_MMAP_THRESHOLD_BYTES:
        mallopt(_M_MMAP_MAX, 0)  # Allocate blocks of any size from the heap.
    else:
        mallopt(_M_MMAP_THRESHOLD, block_bytes)
    mallopt(_M_TRIM_THRESHOLD, KEPT_BYTES if is_long else max(USUAL_KEPT_BYTES, 4 * max_value_bytes))
