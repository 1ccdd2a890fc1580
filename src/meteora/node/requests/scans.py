"""Scans of the whole state, for backups and exports: one at a time.

A scan keeps RocksDB from removing old data, and takes half a core. Two scans would take twice of both.
Damage that a scan finds stops the node, as in any other read.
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
    """Allows one scan at a time, and begins it once the state is new enough."""

    def __init__(
        self,
        state_machine: StateMachine,
        catch_up: Callable[[float], Awaitable[None]],
        fail: Callable[[Exception], None],
    ) -> None:
        """`catch_up` and `fail` are those of the `Node`."""
        self._fail = fail
        self._state_machine = state_machine
        self._catch_up = catch_up
        self.is_busy = False
        """Whether a scan is under way."""

    def estimated_records(self) -> int:
        """Return about how many records a scan of everything has."""
        return self._state_machine.database.estimated_records()

    def everything(self, deadline: float, *, serializable: bool) -> AbstractAsyncContextManager[StateScan]:
        """Scan all records, of whatever kind. They have all writes that were acknowledged before the call.

        With `serializable` they are those of this node, and may be older. The scan has to begin before the deadline, in
        the event loop's time. Raises `Overloaded` during another scan. Raises `NotApplied` if there is no leader, or if
        the state is replaced or the node stops before the end.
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
        """Scan the keys that begin with `prefix`, and their values, as `Values` does. Else as `everything`."""
        scan = partial(self._state_machine.database.scan_values, prefix, revision, leased)
        return self._opened(scan, deadline, serializable=serializable)

    def derived(self, derive: Derive) -> AbstractAsyncContextManager[StateScan]:
        """Scan the bytes that a function makes of the state as this node has it. Else as `everything`."""
        return self._opened(partial(self._state_machine.database.scan_derived, derive), math.inf, serializable=True)

    async def page(self, read: Callable[[View, Revisions, Callable[[], None]], _T]) -> _T:
        """Return the result of a short part of long work, from the thread of scans; it may run beside a scan.

        `read` calls its last argument after each record. Raises `NotApplied` as `everything`.
        """
        with self._stopping_at_damage():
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
            with self._stopping_at_damage():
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
    def _stopping_at_damage(self) -> Iterator[None]:
        try:
            yield
        except Corruption as error:
            self._fail(error)
            raise
