"""Keyspace reads at the latest revision or at any revision that is not compacted.

A read uses one view, so its results are consistent with each other and with the revision that it reports. Database
reads block, so the caller should run large ones on a thread.

Historical reads rely on each change holding the version that it replaced. If few changes follow the requested revision,
a range read undoes them. Otherwise it walks back from each key's latest version, about `SKIPPED_VERSIONS` at a time
where possible. For a key that was deleted or recreated, the walk starts at the first deletion marker after the
requested revision. A range may have many irrelevant markers, so each skipped marker allows the read to undo one more
change. The read uses whichever method finishes first.
"""

import sys
from bisect import bisect_left
from collections.abc import Callable, Container, Iterable, Iterator
from operator import itemgetter
from typing import Final, NamedTuple, Protocol

from meteora.errors import Corruption, TooCostly
from meteora.state.keyspace.query import Order, Query
from meteora.state.keyspace.records import (
    CHANGES,
    CREATE_REVISION_AT,
    MOD_REVISION_AT,
    NUMBER_BYTES,
    VERSION_AT,
    Change,
    Version,
    changes_key,
    decode_changes,
    decode_changes_key,
    decode_deleted,
    decode_number,
    decode_version,
    deleted_key,
    deleted_prefix,
    deleted_range,
    encode_revision,
    inline_value,
    is_inline,
    latest_key,
    latest_range,
    replaced_in,
    revision_of,
    value_key,
)
from meteora.state.keyspace.transaction import is_in_range

# Twice as fast as the class constructor (see `meteora.state.command`).
_new = tuple.__new__

PAGE_KEYS: Final = 256
"""Keys per page of a range read. Reading a page holds the GIL."""

UNDONE_CHANGES: Final = 1_000
"""Soft limit on the later changes that a historical range read undoes up front. A few changes often occur between a
transaction and the building of its response.
"""

UNDONE_REVISIONS: Final = 200
"""Age in revisions at which a read no longer starts by undoing changes."""

MAX_UNDONE_BYTES: Final = 16 << 20
"""Soft memory limit in bytes for the versions that a read recovers by undoing changes."""

KEPT_RECORDS: Final = 64
"""Change records that a historical read caches for subsequent keys."""

MAX_SORTED_BYTES: Final = 256 << 20
"""Memory limit in bytes for the keys of a sorted or filtered range."""

KEY_BYTES: Final = 256
"""Memory overhead in bytes per decoded key."""


_CHANGES_END: Final = bytes([CHANGES[0] + 1])


class Values(Protocol):
    """A source of records for looking up large values."""

    def get(self, key: bytes) -> bytes | None:
        """Return the record under a key, or None."""


class View(Values, Protocol):
    """A consistent point-in-time view of the records."""

    def get_fixed(self, keys: list[bytes]) -> list[bytes | None]:
        """Return immutable records (large values) that exist in this view."""

    def scan(self, lower: bytes, upper: bytes, *, backwards: bool = False) -> Iterator[tuple[bytes, bytes]]:
        """Yield the records with lower <= key < upper, ascending or descending."""

    def page(self, lower: bytes, upper: bytes, count: int) -> list[tuple[bytes, bytes]]:
        """Return the first `count` records with lower <= key < upper."""

    def count(self, lower: bytes, upper: bytes, step: Callable[[], None] = lambda: None) -> int:
        """Count the records with lower <= key < upper. Calls `step` periodically."""


class KeyValue(NamedTuple):
    """A key with its version and value at one revision."""

    key: bytes
    version: Version
    value: bytes


class Range(NamedTuple):
    """The result of a `Reading`."""

    pairs: list[KeyValue]
    count: int  # type: ignore[assignment]  # shadows tuple.count, which is unused
    has_more: bool


Found = tuple[bytes, bytes]
"""A key and the record of its version."""

_Ranked = tuple[bytes, bytes, bytes]
"""The sort value, the key, and the key's record."""

_RANK: Final = itemgetter(0)
_RANKS_AT: Final = {
    Order.MOD_REVISION: MOD_REVISION_AT,
    Order.CREATE_REVISION: CREATE_REVISION_AT,
    Order.VERSION: VERSION_AT,
}


class Reading:
    """A range read at `query.revision`, which must be readable in the view.

    If that revision is not 0, keys in `changed_later` are read at the preceding revision. The caller must iterate only
    once. The attributes are valid afterwards.
    """

    def __init__(
        self,
        view: View,
        query: Query,
        changed_later: Container[bytes] = frozenset(),
        count_all: Callable[[], int] | None = None,
    ) -> None:
        """Prepare the read. `count_all`, if given, returns the range's key count, possibly from a cache."""
        self._view = view
        self._query = query
        self._changed_later = changed_later
        self._count_all = count_all
        self.count = 0
        """Total number of keys in the range at the revision, ignoring the limit and the filters."""
        self.has_more = False
        """Whether the limit excluded any keys."""
        self.next_key: bytes | None = None
        """The start key of the next page. Set only if an unfiltered read in ascending key order reached its limit."""

    def __iter__(self) -> Iterator[KeyValue]:
        for page in self.pages():
            for found in page:
                yield pair_of(self._view, found, self._query.keys_only)

    def pages(self) -> Iterator[list[Found]]:
        """Return the keys with their version records, in pages."""
        query = self._query
        if query.count_only:
            self.count = self._count_from(query.key) if self._count_all is None else self._count_all()
            return iter(())
        if query.order is Order.KEY and not query.is_descending and not query.has_filters:
            return self._first()
        found = self._selected()
        return iter([found[first : first + PAGE_KEYS] for first in range(0, len(found), PAGE_KEYS)])

    def _first(self) -> Iterator[list[Found]]:
        """Yield the keys up to the limit, and only count the rest."""
        query, last = self._query, b""
        limit = query.limit
        for page in pages_of(self._view, query.key, query.end, query.revision, self._changed_later, limit=limit):
            self.count += len(page)
            last = page[-1][0]
            yield page
        if limit and self.count == limit:
            self.next_key = last + b"\x00"
            self.count = limit + self._count_from(self.next_key) if self._count_all is None else self._count_all()
            self.has_more = self.count > limit

    def _selected(self) -> list[Found]:
        """Return the keys that pass the filters, sorted, with ties in key order. Raises `TooCostly`."""
        query, view = self._query, self._view
        order, limit = query.order, query.limit
        kept: list[_Ranked] = []
        is_descending, at = query.is_descending, _RANKS_AT.get(order, 0)
        size_bytes = 0
        for page in pages_of(view, query.key, query.end, query.revision, self._changed_later):
            self.count += len(page)
            passing = _within(page, MOD_REVISION_AT, query.min_mod_revision, query.max_mod_revision)
            for key, record in _within(
                passing, CREATE_REVISION_AT, query.min_create_revision, query.max_create_revision
            ):
                rank = (
                    record[at : at + NUMBER_BYTES] if at else key if order is Order.KEY else value_of(view, key, record)
                )
                # Once `_cut` has dropped keys, the first `limit` keys are sorted. Skip a key that sorts after all of
                # them.
                if self.has_more and (rank <= kept[limit - 1][0] if is_descending else rank >= kept[limit - 1][0]):
                    continue
                kept.append((rank, key, record))
                size_bytes += KEY_BYTES + len(rank) + len(key) + len(record)
                if size_bytes > MAX_SORTED_BYTES or len(kept) == 2 * limit + PAGE_KEYS:
                    size_bytes = self._cut_to_fit(kept, size_bytes)
        self._cut(kept)
        return [(key, record) for _, key, record in kept]

    def _cut_to_fit(self, kept: list[_Ranked], size_bytes: int) -> int:
        """Drop the keys beyond the limit, and return the size in bytes of the rest. Raises `TooCostly`."""
        for rank, key, record in self._cut(kept):
            size_bytes -= KEY_BYTES + len(rank) + len(key) + len(record)
        # If less than half of the budget is free, the next `_cut` would come too soon.
        if size_bytes > MAX_SORTED_BYTES // (2 if self.has_more else 1):
            raise TooCostly(f"a range request can sort or filter at most {MAX_SORTED_BYTES} bytes: set a lower limit")
        return size_bytes

    def _cut(self, kept: list[_Ranked]) -> list[_Ranked]:
        """Sort keys. Remove and return those beyond the limit."""
        kept.sort(key=_RANK, reverse=self._query.is_descending)
        limit = self._query.limit or len(kept)
        dropped = kept[limit:]
        del kept[limit:]
        self.has_more = self.has_more or bool(dropped)
        return dropped

    def _count_from(self, key: bytes) -> int:
        """Count the keys from `key` to the end of the range."""
        query = self._query
        if not query.end and key != query.key:
            return 0
        return count_keys(self._view, key, query.end, query.revision, self._changed_later)


def read_range(view: View, query: Query, changed_later: Container[bytes] = frozenset()) -> Range:
    """Read a whole range into memory. See `Reading`."""
    reading = Reading(view, query, changed_later)
    pairs = list(reading)
    return Range(pairs, reading.count, reading.has_more)


def read_replaced(view: View, revision: int, numbers: range) -> Iterator[Found]:
    """Yield the old versions of the keys that a revision's changes at positions `numbers` replaced or deleted."""
    if not numbers:
        return
    record_key, _ = next(view.scan(CHANGES, changes_key(revision, numbers.start + 1), backwards=True))
    begun_in, number = decode_changes_key(record_key)
    if begun_in < revision:
        number = 0
    for _, record in view.scan(record_key, changes_key(revision, numbers.stop)):
        for key, new, old in decode_changes(record):
            if revision_of(new) != revision:
                continue
            if number in numbers and old:
                yield key, old
            number += 1


def versions(
    view: View, key: bytes, end: bytes, revision: int, changed_later: Container[bytes] = frozenset()
) -> Iterator[Found]:
    """Yield the keys of a range in ascending order with their version records at a revision (0: latest).

    If `revision` is not 0, keys in `changed_later` are read at the preceding revision.
    """
    for page in pages_of(view, key, end, revision, changed_later):
        yield from page


def pages_of(
    view: View, key: bytes, end: bytes, revision: int, changed_later: Container[bytes], *, limit: int = 0
) -> Iterator[list[Found]]:
    """Yield the first `limit` results of `versions` (0: all) in non-empty pages."""
    if not end:
        latest = view.get(latest_key(key))
        record = version_at(view, key, latest, revision - (key in changed_later)) if revision else latest
        if record is not None:
            yield [(key, record)]
        return
    past = _Past(view, key, end, revision, changed_later) if revision else None
    upper, left = latest_range(key, end)[1], limit or sys.maxsize
    following: bytes | None = key
    while following is not None and left > 0:
        first, count = following, min(left, PAGE_KEYS)
        page = [(record_key[1:], record) for record_key, record in view.page(latest_key(first), upper, count)]
        following = page[-1][0] + b"\x00" if len(page) == count else None
        if past is not None:
            page, following = past.page(first, page, following)
        if page:
            yield page[:left]
            left -= len(page)


def count_keys(view: View, key: bytes, end: bytes, revision: int, changed_later: Container[bytes] = frozenset()) -> int:
    """Return the number of keys that `versions` would yield."""
    if end and not revision:
        return view.count(*latest_range(key, end))
    return sum([len(page) for page in pages_of(view, key, end, revision, changed_later)])


class _Past:
    """A converter from current pages of a range to pages at a past revision. Pass the pages in key order."""

    def __init__(self, view: View, key: bytes, end: bytes, revision: int, changed_later: Container[bytes]) -> None:
        self._view = view
        self._revision = revision
        self._changed_later = changed_later
        self._earliest = revision - bool(changed_later)
        self._replacements = Replacements(view)
        self._undoing = _Undoing(view, key, end, revision, changed_later)
        is_undone = self._undoing.advance(UNDONE_CHANGES, UNDONE_REVISIONS)
        self._deletions = None if is_undone else _Deletions(view, key, end)

    def page(self, first: bytes, present: list[Found], following: bytes | None) -> tuple[list[Found], bytes | None]:
        """Convert a page of current keys, from `first` up to `following`, to the past revision.

        Return the page, which may end before `following`, and the key to continue from.
        """
        if self._deletions is not None:
            deleted = self._deletions.take(following, self._earliest, self._undoing)
            if deleted is not None:
                return self._looked_up(self._deletions, deleted, present, following)
            self._deletions = None
        return self._undoing.page(first, present, following)

    def _looked_up(
        self,
        deletions: "_Deletions",
        deleted: dict[bytes, tuple[int, int]],
        present: list[Found],
        following: bytes | None,
    ) -> tuple[list[Found], bytes | None]:
        if len(deleted) == PAGE_KEYS:
            following = max(deleted) + b"\x00"
            present = present[: bisect_left(present, (following, b""))]
        page: list[Found] = []
        for key, record in present:
            was_deleted = deleted.pop(key, None) is not None
            if revision_of(record) <= self._earliest:
                page.append((key, record))
            elif was_deleted or decode_version(record).create_revision <= self._revision:
                then = self._version(key, record)
                if then is not None:
                    page.append((key, then))
        for key, (deleted_at, number) in deleted.items():
            is_later = deleted_at > self._revision - (key in self._changed_later)
            then = self._version(key, deletions.replaced(key, deleted_at, number) if is_later else None)
            if then is not None:
                page.append((key, then))
        return sorted(page) if deleted else page, following

    def _version(self, key: bytes, latest: bytes | None) -> bytes | None:
        return version_at(self._view, key, latest, self._revision - (key in self._changed_later), self._replacements)


class _Undoing:
    """The old versions of a range's keys that changed after a revision, collected incrementally."""

    def __init__(self, view: View, key: bytes, end: bytes, revision: int, changed_later: Container[bytes]) -> None:
        self._view = view
        self._key = key
        self._end = end
        self._revision = revision
        self._changed_later = changed_later
        self._next_record = b""
        self._read_changes = 0
        self._size_bytes = 0
        self._undone: dict[bytes, bytes] = {}
        """Old versions by key. A key that was created later maps to empty bytes."""
        self._sorted: list[Found] = []

    def advance(self, max_changes: int, max_revisions: int) -> bool:
        """Undo more changes, within limits that are cumulative across calls. Return whether all are undone."""
        view, revision = self._view, self._revision
        if self._is_beyond(max_changes):
            return False
        if not self._next_record:
            if view.page(changes_key(revision + max_revisions, 0), _CHANGES_END, 1):
                return False
            # Find the last record that starts at or before the first change to undo.
            first = changes_key(revision + 1 - bool(self._changed_later), 1)
            self._next_record = next(view.scan(CHANGES, first, backwards=True), (CHANGES, b""))[0]
        for record_key, record in view.scan(self._next_record, _CHANGES_END):
            if self._is_beyond(max_changes):
                self._next_record = record_key
                return False
            changes = list(decode_changes(record))
            self._read_changes += len(changes)
            changes = [each for each in changes if is_in_range(each[0], self._key, self._end)]
            self._size_bytes += undo(changes, revision, self._changed_later, self._undone)
        self._sorted = sorted([each for each in self._undone.items() if each[1]])
        return True

    def _is_beyond(self, max_changes: int) -> bool:
        return self._read_changes > max_changes or self._size_bytes > MAX_UNDONE_BYTES

    def page(self, first: bytes, present: list[Found], following: bytes | None) -> tuple[list[Found], bytes | None]:
        """Return a page as `_Past` does, once all changes are undone."""
        begin = bisect_left(self._sorted, (first, b""))
        end = len(self._sorted) if following is None else bisect_left(self._sorted, (following, b""))
        if end > begin + PAGE_KEYS:
            end = begin + PAGE_KEYS
            following = self._sorted[end][0]
            present = present[: bisect_left(present, (following, b""))]
        return sorted([each for each in present if each[0] not in self._undone] + self._sorted[begin:end]), following


def undo(changes: Iterable[Change], revision: int, changed_later: Container[bytes], found: dict[bytes, bytes]) -> int:
    """Add to `found` each changed key's version at `revision`. Return the added memory in bytes."""
    size_bytes = 0
    for key, new, old in changes:
        changed_at = revision_of(new)
        if key not in found and (changed_at > revision or (changed_at == revision and key in changed_later)):
            found[key] = old
            size_bytes += KEY_BYTES + len(key) + len(old)
    return size_bytes


class _Deletions:
    """The deletions in a range, and the versions that they replaced."""

    def __init__(self, view: View, key: bytes, end: bytes) -> None:
        self._view = view
        self._marks = view.scan(*deleted_range(key, end))
        self._passed = 0
        """Number of irrelevant markers skipped."""
        self._mark = next(self._marks, None)
        self._replaced: dict[tuple[bytes, int], bytes] = {}
        """Old versions in the last record read, by key and revision. Adjacent keys often share a record."""

    def take(self, end: bytes | None, revision: int, undoing: _Undoing) -> dict[bytes, tuple[int, int]] | None:
        """Return up to `PAGE_KEYS` more keys deleted after `revision`, with the position of the first such deletion.

        Return None if `undoing`, which advances as irrelevant markers are skipped, finishes first.
        """
        deleted: dict[bytes, tuple[int, int]] = {}
        while self._mark is not None:
            key, deleted_at = decode_deleted(self._mark[0])
            is_new = key not in deleted
            if is_new and ((end is not None and key >= end) or len(deleted) == PAGE_KEYS):
                break
            if is_new and deleted_at > revision:
                deleted[key] = deleted_at, decode_number(self._mark[1])
            else:
                self._passed += 1
                if self._passed % PAGE_KEYS == 0 and undoing.advance(UNDONE_CHANGES + self._passed, self._passed):
                    return None
            self._mark = next(self._marks, None)
        return deleted

    def replaced(self, key: bytes, revision: int, number: int) -> bytes:
        """Return the version of a key that the change at (`revision`, `number`) deleted."""
        if (key, revision) not in self._replaced:
            records = self._view.scan(CHANGES, changes_key(revision, number + 1), backwards=True)
            changes = decode_changes(next(iter(records), (b"", b""))[1])
            self._replaced = {(each, revision_of(new)): old for each, new, old in changes}
        old = self._replaced.get((key, revision))
        if old is None:
            raise _missing(revision)
        return old


class Replacements:
    """A cached lookup of the versions that changes replaced or deleted.

    A large revision, such as an undo, usually changes its keys in order. The search therefore resumes at the record
    that held the previous match for that revision.
    """

    def __init__(self, view: View) -> None:
        self._view = view
        self._last: dict[int, tuple[bytes, dict[bytes, bytes]]] = {}
        """Per revision, the key of the last matching change record, and its old versions by key if they are cached."""

    def find(self, key: bytes, revision: int, number: int | None = None) -> bytes:
        """Return the version of a key that `revision` replaced. `number` is the change's position, if known."""
        last = self._last.get(revision)
        if last is not None and key in last[1]:
            return last[1][key]
        end = changes_key(revision + 1, 0) if number is None else changes_key(revision, number + 1)
        if last is not None and number is None:
            for record_key, record in self._view.scan(last[0], end):
                if old := replaced_in(record, key, revision):
                    self._keep(revision, record_key, record)
                    return old
        for record_key, record in self._view.scan(CHANGES, end, backwards=True):
            if old := replaced_in(record, key, revision):
                self._keep(revision, record_key, record)
                return old
            if decode_changes_key(record_key) <= (revision, 0):
                break
        raise _missing(revision)

    def _keep(self, revision: int, record_key: bytes, record: bytes) -> None:
        olds: dict[bytes, bytes] = {}
        # A record that starts at another revision mostly holds changes of other revisions.
        if self._last.pop(revision, None) is not None and decode_changes_key(record_key)[0] == revision:
            olds = {key: old for key, new, old in decode_changes(record) if old and revision_of(new) == revision}
        self._last[revision] = record_key, olds
        if len(self._last) > KEPT_RECORDS:
            del self._last[next(iter(self._last))]


def version_at(
    view: View, key: bytes, latest: bytes | None, revision: int, replacements: Replacements | None = None
) -> bytes | None:
    """Return a key's version record at a revision, walking back from `latest`. None if the key did not exist.

    Calls for ascending keys should share `replacements`.
    """
    replacements = replacements or Replacements(view)
    if latest is None or decode_version(latest).create_revision > revision:
        mark = next(iter(view.scan(deleted_key(key, revision + 1), deleted_prefix(key) + b"\xff" * 9)), None)
        if mark is None:
            return None
        latest = replacements.find(key, decode_deleted(mark[0])[1], decode_number(mark[1]))
    record = latest
    while (version := decode_version(record)).mod_revision > revision:
        if version.create_revision > revision:
            return None
        record = replacements.find(key, version.skip if version.skip > revision else version.mod_revision)
    return record


def _missing(revision: int) -> Corruption:
    return Corruption(f"a key refers to a change at revision {revision} that is missing from the history")


def _within(page: list[Found], at: int, lowest: int, highest: int) -> list[Found]:
    """Return the keys whose revision at record offset `at` is within the bounds. 0 disables a bound."""
    if lowest <= 0 and not highest:
        return page
    first, last = encode_revision(max(lowest, 0)), encode_revision(max(highest, 0) if highest else sys.maxsize)
    return [found for found in page if first <= found[1][at : at + NUMBER_BYTES] <= last]


def pair_of(view: View, found: Found, keys_only: bool = False) -> KeyValue:
    """Return a key with its decoded version and, unless `keys_only`, its value."""
    key, record = found
    return _new(KeyValue, (key, decode_version(record), b"" if keys_only else value_of(view, key, record)))


def value_of(view: Values, key: bytes, record: bytes) -> bytes:
    """Return the value of a version, whether inline or stored separately."""
    return inline_value(record) if is_inline(record) else _large_value(view.get(value_key(key, record)), record)


def values_of_page(view: View, page: list[Found]) -> list[bytes]:
    """Return the values of a page in order, fetching large values in one batch."""
    record_keys = [value_key(key, record) for key, record in page if not is_inline(record)]
    long_values = view.get_fixed(record_keys)[::-1] if record_keys else []
    return [
        inline_value(record) if is_inline(record) else _large_value(long_values.pop(), record) for _, record in page
    ]


def _large_value(value: bytes | None, record: bytes) -> bytes:
    if value is None:
        raise Corruption(f"a value written at revision {revision_of(record)} is missing")
    return value
