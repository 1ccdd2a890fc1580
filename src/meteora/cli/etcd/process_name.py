"""Process renaming, so that a node started through a link named etcd appears as etcd in the process list.

A script's command line normally starts with the interpreter's path, but installers find and stop their server with
`pgrep -f ^etcd`.
"""

import ctypes
import os
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

_ARGUMENTS: Final = slice(45, 47)
"""The `arg_start` and `arg_end` fields of /proc/self/stat, indexed from after the process name."""


def show_as_etcd(arguments: Sequence[str]) -> None:
    """Overwrite the command line if /proc exposes its address and the new one fits. Python keeps its own copy."""
    line = b"\x00".join(map(os.fsencode, ("etcd", *arguments)))
    with suppress(OSError, ValueError):
        begin, end = map(int, Path("/proc/self/stat").read_bytes().rpartition(b")")[2].split()[_ARGUMENTS])
        if len(line) < end - begin:
            ctypes.memmove(begin, line.ljust(end - begin, b"\x00"), end - begin)
