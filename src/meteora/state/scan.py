"""Consistent scans of all or part of a state, read page by page on a background thread.

An open scan keeps RocksDB from deleting tables that compactions replace, so its owner must keep reading or close it.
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
"""Soft limit on the bytes of records per page."""

PAGE_RECORDS: Final = 1_024
"""Default maximum records per page, which bounds the processing time when records are small."""

Pairs = list[tuple[bytes, bytes]]
Derive = Callable[[View], Generator[bytes, None, None]]
"""A generator of bytes from a view. It must yield after each short step, even if the chunk is empty."""
T = TypeVar("T")


class Everything(Iterator[tuple[bytes, bytes]]):
    """A consistent scan of the state records, except history staged beyond the latest revision."""

    def __init__(self, database: Rocks, lower: bytes = b"", upper: bytes = END) -> None:
        """Scan the records with lower <= key < upper."""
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
        """Release the database view."""
        self._view.close()


class Values(Iterator[tuple[bytes, bytes]]):
    """A consistent scan of the keys with a prefix and their values, at any feature level."""

    def __init__(self, database: Rocks, prefix: bytes, revision: int = 0, leased: LeasedKeys | None = None) -> None:
        """Scan at `revision` (0: latest). Iteration raises the errors of `ensure_readable`.

        Without `leased`, leased keys are included but not counted.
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
        """Release the database view."""
        self._view.close()


class Derived(Iterator[tuple[bytes, bytes]]):
    """The bytes that a function generates from a consistent view, as records with empty keys."""

    def __init__(self, database: Rocks, derive: Derive) -> None:
        self._view = database.view(fills_cache=False)
        self._pieces = derive(self._view)

    def __next__(self) -> tuple[bytes, bytes]:
        return b"", next(self._pieces)

    def close(self) -> None:
        """Close the generator and release the database view."""
        self._pieces.close()
        self._view.close()


Source = Everything | Values | Derived


class StateScan:
    """A scan for use by a single task, which must call `close` when done."""

    def __init__(self, thread: DiskThread, throttle: Throttle, scan: Source, done: Callable[[], object]) -> None:
        """Use `StateDatabase.scan`."""
        self._thread = thread
        self._throttle = throttle
        self._scan = scan
        self._done = done

    async def page(self, make: Callable[[Pairs], T], page_records: int = PAGE_RECORDS) -> T:
        """Run `make` on the next page of records on the thread and return its result. Past the end, pages are empty.

        Raises `Corruption`, `DiskFailure`, or `Abandoned` if the state machine cancels the scan.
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
        """Release the scan's view. Safe to call more than once."""
        self._done()
        await self._thread.run(self._scan.close)
