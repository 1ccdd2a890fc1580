"""Key and lease counts for the status page.

The node scans for both counts on demand, in short reads that interleave with client reads. With concurrent writes, a
count is therefore approximate.
"""

import asyncio
from functools import partial
from typing import Final

from meteora.errors import RequestError
from meteora.node import Node
from meteora.observability.logs import get_logger
from meteora.state.keyspace.reads import View
from meteora.state.keyspace.records import LATEST, LEASES
from meteora.state.keyspace.store import Revisions

PAGE_RECORDS: Final = 1_000
READ_SECONDS: Final = 5.0

REST_FACTOR: Final = 20
"""Cooldown after a count, as a multiple of its duration."""

WAIT_SECONDS: Final = 0.2
"""Maximum seconds that the page waits for a count before it shows the previous numbers."""

_log = get_logger("server")


class Census:
    """The key and lease counts of one node."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self.keys: int | None = None
        self.leases: int | None = None
        """Number of leases. Like `keys`, it is None until first counted."""
        self._counted_index = 0
        self._rests_until = 0.0
        self._counting: asyncio.Task[None] | None = None

    async def refresh(self) -> None:
        """Start a count and wait briefly for it, if the state has changed and no count or cooldown is in progress."""
        is_idle = self._counting is None or self._counting.done()
        index = self._node.status().applied_index
        if is_idle and index != self._counted_index and asyncio.get_running_loop().time() >= self._rests_until:
            self._counting = asyncio.create_task(self._count_all(index))
            await asyncio.wait([self._counting], timeout=WAIT_SECONDS)

    async def stop(self) -> None:
        """Cancel a count in progress."""
        if self._counting is not None:
            self._counting.cancel()
            await asyncio.wait([self._counting])

    async def _count_all(self, index: int) -> None:
        loop = asyncio.get_running_loop()
        began_at = loop.time()
        try:
            self.leases = await self._count(LEASES)
            self.keys = await self._count(LATEST)
            self._counted_index = index
        except RequestError:
            pass  # The node is overloaded or has no revisions. A later refresh retries.
        except Exception:  # noqa: BLE001  this task's result is never read
            _log.exception("failed to count the keys")
        self._rests_until = loop.time() + REST_FACTOR * (loop.time() - began_at)

    async def _count(self, kind: bytes) -> int:
        """Return the number of records whose keys begin with the byte `kind`."""
        total, found, lower, upper = 0, PAGE_RECORDS, kind, bytes([kind[0] + 1])
        while found == PAGE_RECORDS:
            deadline = asyncio.get_running_loop().time() + READ_SECONDS
            found, lower = await self._node.read_keyspace(partial(_page, lower, upper), deadline, serializable=True)
            total += found
        return total


def _page(lower: bytes, upper: bytes, view: View, _: Revisions) -> tuple[int, bytes]:
    """Return the number of records in a page, and the start of the next page."""
    records = view.page(lower, upper, PAGE_RECORDS)
    return len(records), records[-1][0] + b"\x00" if records else upper
