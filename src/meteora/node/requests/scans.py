"""State scans for backups and exports, one at a time.

A scan keeps RocksDB from removing old data and uses CPU time, and concurrent scans would multiply both costs.
Corruption found by a scan stops the node.
"""

import math
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager, contextmanager
from functools import partial
from typing import TypeVar

from meteora.errors import Corruption, NotApplied, Overloaded
from meteora.state.keyspace.lease_reads import LeasedKeys
from meteora.state.keyspace.reader import ABANDONED
from meteora.state.keyspace.reads import View
from meteora.state.keyspace.store import Revisions
from meteora.state.machine import StateMachine
from meteora.state.scan import Derive, StateScan
from meteora.storage.throttle import Abandoned

_T = TypeVar("_T")


class Scans:
    """The entry point for state scans, which allows one scan at a time."""

    def __init__(
        self,
        state_machine: StateMachine,
        catch_up: Callable[[float], Awaitable[None]],
        fail: Callable[[Exception], None],
    ) -> None:
        """Store the callbacks `Node.catch_up` and `Node.fail`."""
        self._fail = fail
        self._state_machine = state_machine
        self._catch_up = catch_up
        self.is_busy = False
        """Whether a scan is in progress."""

    def estimated_records(self) -> int:
        """Return the estimated number of records in a full scan."""
        return self._state_machine.database.estimated_records()

    def everything(self, deadline: float, *, serializable: bool) -> AbstractAsyncContextManager[StateScan]:
        """Scan the records of all kinds, including all writes acknowledged before the call.

        With `serializable`, scan the local, possibly stale state. The deadline (event loop time) applies only to the
        start of the scan. Raises `Overloaded` during another scan. Raises `NotApplied` if the node has no state or
        can't catch up in time, or if the state is replaced or the node stops during the scan.
        """
        return self._opened(self._state_machine.database.scan, deadline, serializable=serializable)

    def keys(
        self,
        prefix: bytes,
        deadline: float,
        *,
        serializable: bool,
        revision: int = 0,
        leased: LeasedKeys | None = None,
    ) -> AbstractAsyncContextManager[StateScan]:
        """Scan the keys with `prefix` and their values (see `Values`). Otherwise like `everything`."""
        scan = partial(self._state_machine.database.scan_values, prefix, revision, leased)
        return self._opened(scan, deadline, serializable=serializable)

    def derived(self, derive: Derive) -> AbstractAsyncContextManager[StateScan]:
        """Scan the bytes that `derive` produces from the local state. Otherwise like `everything`."""
        return self._opened(partial(self._state_machine.database.scan_derived, derive), math.inf, serializable=True)

    async def page(self, read: Callable[[View, Revisions, Callable[[], None]], _T]) -> _T:
        """Run one short step of a long job on the scan thread, even during a scan, and return its result.

        `read` must call its last argument after each record. Raises `NotApplied` if the state is replaced or the node
        stops.
        """
        with self._failing_on_corruption():
            result = await self._state_machine.database.read_history(read)
        if result is None:
            raise NotApplied(ABANDONED)
        return result

    @asynccontextmanager
    async def _opened(
        self, begin: Callable[[], Awaitable[StateScan]], deadline: float, *, serializable: bool
    ) -> AsyncIterator[StateScan]:
        if self.is_busy:
            raise Overloaded("another backup or export is in progress on this node: wait for it, or use another node")
        self.is_busy = True
        try:
            if not serializable:
                await self._catch_up(deadline)
            if not self._state_machine.applied_index:
                raise NotApplied("this node has no state yet: try another node")
            with self._failing_on_corruption():
                scan = await begin()
                try:
                    yield scan
                finally:
                    await scan.close()
        except Abandoned:
            raise NotApplied(ABANDONED) from None
        finally:
            self.is_busy = False

    @contextmanager
    def _failing_on_corruption(self) -> Iterator[None]:
        try:
            yield
        except Corruption as error:
            self._fail(error)
            raise
