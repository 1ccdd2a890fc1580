"""A monitor that stops the node if its data directory is moved or replaced.

On a host with /proc, the node's files are safe, because it accesses them through an open directory descriptor. But a
restart would not find the acknowledged data, and a second process could start on the same path.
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
    """Raise `DirectoryMoved` once the path no longer refers to the open data directory."""
    while True:
        await asyncio.sleep(CHECK_SECONDS)
        if moved := await disk.run(check_directory, disk):
            raise moved


def check_directory(disk: NodeDisk) -> DirectoryMoved | None:
    """Return an error if the path no longer refers to the open data directory. This call blocks.

    On a host without /proc, exit immediately instead, because a graceful shutdown would write to that path.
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
