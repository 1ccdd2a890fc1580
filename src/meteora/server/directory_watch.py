"""Stop a node whose path no longer leads to its data directory.

The node's own files are safe, because it reaches them through the open directory. But its next start would find other
data than it has acknowledged, and a second process could run on the path.
"""

import asyncio
import os
from typing import Final

from meteora.errors import DirectoryMoved
from meteora.observability.logs import get_logger
from meteora.server.start.disk import NodeDisk

CHECK_SECONDS: Final = 0.5
"""Seconds between two checks."""

_log = get_logger("server")


async def watch_directory(disk: NodeDisk) -> None:
    """Raise `DirectoryMoved` once the path leads elsewhere."""
    while True:
        await asyncio.sleep(CHECK_SECONDS)
        if moved := await disk.run(check_directory, disk):
            raise moved


def check_directory(disk: NodeDisk) -> DirectoryMoved | None:
    """Return the error if the path leads elsewhere. Blocks.

    On a host without /proc, end the process at once instead: an orderly stop would write to that path.
    """
    lock = disk.directory.lock
    try:
        lock.ensure_in_place()
    except DirectoryMoved as error:
        if not lock.is_pinned:
            _log.error("exiting immediately", cause=error)
            os._exit(1)
        return error
    return None
