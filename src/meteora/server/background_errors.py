"""Monitoring of RocksDB's background errors, which could otherwise go unnoticed until a write fails."""

import asyncio
from collections.abc import Callable
from typing import Final

from meteora.observability.logs import get_logger

DATABASE: Final = "state"
"""Name of the only database in logs and metrics."""

COUNT_PROPERTY: Final = "background-errors"
"""RocksDB's name for the number of flushes and compactions that have failed since the database was opened."""

CHECK_SECONDS: Final = 5.0
"""Seconds between two checks."""

_log = get_logger("storage")


async def monitor_background_errors(read_property: Callable[[str], int | None]) -> None:
    """Log new background errors until cancelled. `read_property` reads a RocksDB property by name."""
    known = 0
    while True:
        count = read_property(COUNT_PROPERTY) or 0
        if count > known:
            _log.error(
                "RocksDB failed to flush or compact tables: the file LOG in its directory has the cause",
                database=DATABASE,
                failures=count - known,
            )
        known = count
        await asyncio.sleep(CHECK_SECONDS)
