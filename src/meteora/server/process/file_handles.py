"""The file descriptor limit of this process, and the resulting connection limit.

A process without free descriptors can't accept clients, open SST files or reach peers, so some are reserved. Offline
commands that open a node's database also need a high limit, because RocksDB keeps every SST file open.
"""

import resource
from typing import Final

RESERVED_DESCRIPTORS: Final = 1_024
"""File descriptors reserved for SST files, peers and the log. Under a low limit, half of it is reserved instead."""

_UNLIMITED_DESCRIPTORS: Final = 1 << 20
"""The limit to use if the system has none."""


def raise_limit() -> int:
    """Try to raise the soft file descriptor limit to the hard limit, and return the resulting limit."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = _UNLIMITED_DESCRIPTORS if hard == resource.RLIM_INFINITY else hard
    if soft != resource.RLIM_INFINITY and soft < wanted:
        try:
            resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
        except (OSError, ValueError):
            return soft  # macOS enforces an additional limit.
    return limit()


def limit() -> int:
    """Return the soft file descriptor limit, or `_UNLIMITED_DESCRIPTORS` if there is none."""
    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return _UNLIMITED_DESCRIPTORS if soft == resource.RLIM_INFINITY else soft


def connections_within(handles: int, wanted: int) -> int:
    """Return how many of the `wanted` client connections fit within a file descriptor limit."""
    return min(wanted, max(handles - RESERVED_DESCRIPTORS, handles // 2))
