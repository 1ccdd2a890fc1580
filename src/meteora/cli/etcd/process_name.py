"""Lets a node that a link named etcd has started look like etcd in the list of processes.

The system puts the path of Python before a script's own. Installers find and stop their server by `pgrep -f ^etcd`.
"""

import ctypes
import os
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

_ARGUMENTS: Final = slice(45, 47)
"""The fields of /proc/self/stat, counted after the name, with the addresses of the command line and of its end."""


def show_as_etcd(arguments: Sequence[str]) -> None:
    """Overwrite the command line of this process, if the system says where it is. Python works on a copy."""
    line = b"\x00".join(map(os.fsencode, ("etcd", *arguments)))
    with suppress(OSError, ValueError):
        begin, end = map(int, Path("/proc/self/stat").read_bytes().rpartition(b")")[2].split()[_ARGUMENTS])
        if len(line) < end - begin:
            ctypes.memmove(begin, line.ljust(end - begin, b"\x00"), end - begin)
