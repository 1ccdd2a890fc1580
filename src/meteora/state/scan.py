"""All of a state, or a range of it, as it is at one index, read page by page on a thread beside the loop.

A scan keeps RocksDB from removing what it merges meanwhile: whoever has one must go on with it, or close it.
"""

from collections.abc import Callable, Generator, Iterator
from typing import Final, TypeVar

from meteora.errors import InvalidRequest
from meteora.state.keyspace.lease_reads import LeasedKeys
from meteora.state.keyspace.past import ensure_readable
from meteora.state.keyspace.reads import View, value_of, versions
from meteora.state.keyspace.records import encode_revision, is_ahead, lease_of
from meteora.state.keyspace.transaction import FROM_KEY, prefix_range
from meteora.state.legacy.conversion import UnconvertedView
from meteora.state.records import APPLIED_KEY, END, USER_PREFIX, decode_revisions
from meteora.storage.disk_thread import DiskThread
from meteora.storage.rocks import Rocks
from meteora.storage.throttle import Throttle

PAGE_BYTES: Final = 256 * 1024
"""Bytes in memory at a time, beside the record that exceeds them."""

PAGE_RECORDS: Final = 1_024
"""The same if they are small: they are made into something, and what is short must not take long."""

Pairs = list[tuple[bytes, bytes]]
Derive = Callable[[View], Generator[bytes, None, None]]
"""Yields after each short step of its work, if only an empty piece."""
T = TypeVar("T")


class Everything(Iterator[tuple[bytes, bytes]]):
    """All records of a state at one instant, but for what a long command has written ahead of it."""

    def __init__(self, database: Rocks, lower: bytes = b"", upper: bytes = END) -> None:
        """Those with lower <= key < upper."""
        self._view = database.view(fills_cache=False)
        pairs: Iterator[tuple[bytes, bytes]] = self._view.scan(lower, upper)
        revisions = decode_revisions(self._view.get(APPLIED_KEY))
        if revisions is not None:
            latest = encode_revision(revisions.latest)
            pairs = (pair for pair in pairs if not is_ahead(pair[0], latest))
        self._pairs = pairs

    def __next__(self) -> tuple[bytes, bytes]:
        return next(self._pairs)

    def close(self) -> None:
        """Let go of the database."""
        self._view.close()


class Values(Iterator[tuple[bytes, bytes]]):
    """Keys that begin with a prefix, and their values, at one instant and whatever form the state has."""

    def __init__(self, database: Rocks, prefix: bytes, revision: int = 0, leased: LeasedKeys | None = None) -> None:
        """`revision` is the one to read at; 0: the latest. The iteration raises as `ensure_readable`.

        Without `leased`, the scan yields the keys that have a lease, and does not count them.
        """
        self._view = database.view()
        self._pairs = self._scanned(prefix, revision, leased)

    def _scanned(self, prefix: bytes, revision: int, leased: LeasedKeys | None) -> Iterator[tuple[bytes, bytes]]:
        _, end = prefix_range(prefix)
        revisions = decode_revisions(self._view.get(APPLIED_KEY))
        if revision:
            if revisions is None:
                raise InvalidRequest("these keys have no revisions: they were written by an earlier release")
            ensure_readable(revision, revisions)
        if revisions is None:
            upper = bytes([USER_PREFIX[0] + 1]) if end == FROM_KEY else USER_PREFIX + end
            for key, value in self._view.scan(USER_PREFIX + prefix, upper):
                yield key[1:], value
            return
        view = UnconvertedView(self._view)
        for key, record in versions(view, prefix, end, revision):
            if leased is not None and lease_of(record):
                leased.count += 1
                if not leased.are_included:
                    continue
            yield key, value_of(view, key, record)

    def __next__(self) -> tuple[bytes, bytes]:
        return next(self._pairs)

    def close(self) -> None:
        """Let go of the database."""
        self._view.close()


class Derived(Iterator[tuple[bytes, bytes]]):
    """The bytes that a function makes of a state at one instant, as the values of records without keys."""

    def __init__(self, database: Rocks, derive: Derive) -> None:
        self._view = database.view(fills_cache=False)
        self._pieces = derive(self._view)

    def __next__(self) -> tuple[bytes, bytes]:
        return b"", next(self._pieces)

    def close(self) -> None:
        """Let go of the database."""
        self._pieces.close()
        self._view.close()


Source = Everything | Values | Derived


class StateScan:
    """One scan. To be used by one task; `close` when it is done with."""

    def __init__(self, thread: DiskThread, throttle: Throttle, scan: Source, done: Callable[[], object]) -> None:
        """Use `StateDatabase.scan`."""
        self._thread = thread
        self._throttle = throttle
        self._scan = scan
        self._done = done

    async def page(self, make: Callable[[Pairs], T], page_records: int = PAGE_RECORDS) -> T:
        """Return the result of `make` for the next records, from the thread; for none after the end.

        Raises `Abandoned` if the state machine calls the scan off, `Corruption` or `DiskFailure`.
        """
        return await self._thread.run(self._page, make, page_records)

    def _page(self, make: Callable[[Pairs], T], page_records: int) -> T:
        self._throttle.pause()
        return make(list(self._records(page_records)))

    def _records(self, page_records: int) -> Iterator[tuple[bytes, bytes]]:
        step, size_bytes = self._throttle.step, 0
        for count, (key, value) in enumerate(self._scan, start=1):
            yield key, value
            size_bytes += len(key) + len(value)
            if size_bytes >= PAGE_BYTES or count == page_records:
                return
            step()

    async def close(self) -> None:
        """Let go of the state. May be called again."""
        self._done()
        await self._thread.run(self._scan.close)
