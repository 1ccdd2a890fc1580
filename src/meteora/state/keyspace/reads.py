"""Reads of the keyspace, as it is or as it was at a revision that is kept.

A read takes one view of the database, so all that it finds is of one instant, and the revision that it names is that of
what it found. Blocks; for a thread, throttled.

The way into the past: the changes of a revision hold the versions that they replaced. If there were few changes since,
a read of a range undoes them. Otherwise it goes from the latest version of a key back to the one that a revision had,
`SKIPPED_VERSIONS` at a time where there are so many. For a key that is gone, or was made again since, it begins at the
first mark of a deletion after that revision.
"""

import sys
from collections.abc import Callable, Container, Iterator
from heapq import merge
from itertools import islice
from operator import itemgetter
from typing import Final, NamedTuple, Protocol

from meteora.errors import Corruption, TooCostly
from meteora.state.keyspace.cache.ranges import Run
from meteora.state.keyspace.query import Order, Query
from meteora.state.keyspace.records import (
    CHANGES,
    DELETED,
    LATEST,
    Version,
    changes_key,
    decode_changes,
    decode_changes_key,
    decode_deleted,
    decode_number,
    decode_version,
    deleted_key,
    deleted_prefix,
    escaped,
    inline_value,
    is_inline,
    latest_key,
    latest_range,
    replaced_in,
    revision_of,
    value_key,
)
from meteora.state.keyspace.transaction import FROM_KEY

# As in `meteora.state.command`: half the time of a class's own constructor.
_new = tuple.__new__

PAGE_KEYS: Final = 1_000
"""Keys of the present and marks of deletions that are compared at a time."""

UNDONE_CHANGES: Final = 1_000
"""Changes that a read of a range undoes. A transaction is followed by a few before its response is made."""

READ_IN_STEP: Final = 2
"""Records of a page that count for one step, because they are read in one go."""

BYTES_IN_STEP: Final = 768
"""Bytes that are read and encoded in the same time."""

MAX_SORTED_BYTES: Final = 256 << 20
"""Memory for the keys of a range that is sorted or filtered."""

KEY_BYTES: Final = 256
"""Memory that a decoded key takes beside its own bytes."""


class Values(Protocol):
    """The records, to look up long values in."""

    def get(self, key: bytes) -> bytes | None:
        """The record under a key."""


class View(Values, Protocol):
    """The records of one instant."""

    def scan(self, lower: bytes, upper: bytes, *, backwards: bool = False) -> Iterator[tuple[bytes, bytes]]:
        """The records with lower <= key < upper, ascending or descending."""

    def page(self, lower: bytes, upper: bytes, count: int) -> list[tuple[bytes, bytes]]:
        """The first `count` records with lower <= key < upper."""

    def count(self, lower: bytes, upper: bytes, step: Callable[[], None] = lambda: None) -> int:
        """How many records there are with lower <= key < upper. Calls `step` now and then."""


class SteppedView:
    """A view that calls a function for each record that is read, and more often for long ones.

    So long reads can pause, and brief ones have an end.
    """

    def __init__(self, view: View, step: Callable[[], None]) -> None:
        self._view = view
        self._step = step
        self.runs: list[Run] | None = None
        """Takes the ranges that are read, if they are to be cached."""

    def get(self, key: bytes) -> bytes | None:
        """As `View`."""
        self._step()
        value = self._view.get(key)
        for _ in range(0 if value is None else len(value) // BYTES_IN_STEP):
            self._step()
        return value

    def scan(self, lower: bytes, upper: bytes, *, backwards: bool = False) -> Iterator[tuple[bytes, bytes]]:
        """As `View`."""
        step = self._step
        for pair in self._view.scan(lower, upper, backwards=backwards):
            for _ in range(len(pair[1]) // BYTES_IN_STEP):
                step()
            yield pair
            step()

    def page(self, lower: bytes, upper: bytes, count: int) -> list[tuple[bytes, bytes]]:
        """As `View`."""
        found = self._view.page(lower, upper, count)
        size_bytes = sum([len(record) for _, record in found])
        self.take_steps(max(1, len(found) // READ_IN_STEP, size_bytes // BYTES_IN_STEP))
        return found

    def take_steps(self, count: int) -> None:
        """Count work as so many records."""
        for _ in range(count):
            self._step()

    def count(self, lower: bytes, upper: bytes, _: Callable[[], None] = lambda: None) -> int:
        """As `View`."""
        return self._view.count(lower, upper, self._step)


class KeyValue(NamedTuple):
    """A key as it is at a revision."""

    key: bytes
    version: Version
    value: bytes


class Range(NamedTuple):
    """The result of a `Reading`."""

    pairs: list[KeyValue]
    count: int  # type: ignore[assignment]  # hides tuple.count, which nobody asks of a range
    has_more: bool


Found = tuple[bytes, bytes]
"""A key and the record of its version."""

_Ranked = tuple[int | bytes, Found, int]
"""The attribute that a key is sorted by, the key, and its bytes in memory."""


class Reading:
    """Reads a range as it was at `query.revision`, which the view has and keeps.

    `changed_later` is read as one revision before. Iterate once: after that the attributes have their values.
    """

    def __init__(
        self,
        view: View,
        query: Query,
        changed_later: Container[bytes] = frozenset(),
        known_count: int | None = None,
    ) -> None:
        """`known_count` is what `count` will be, if that is known."""
        self._view = view
        self._query = query
        self._changed_later = changed_later
        self._known_count = known_count
        self.count = 0
        """All keys of the range at that revision, whatever the limit and the filters left out."""
        self.has_more = False
        """Whether the limit left any out."""
        self.next_key: bytes | None = None
        """The first key that may come after the limit; None if no page of keys in their order ends there."""

    def __iter__(self) -> Iterator[KeyValue]:
        return (pair_of(self._view, found, self._query.keys_only) for page in self.pages() for found in page)

    def pages(self) -> Iterator[list[Found]]:
        """Return the keys with the records of their versions, many at a time."""
        query = self._query
        if query.count_only:
            self.count = self._count_from(query.key) if self._known_count is None else self._known_count
            return iter(())
        if query.order is Order.KEY and not query.is_descending and not query.has_filters:
            return self._first()
        return _pages(self._selected())

    def _first(self) -> Iterator[list[Found]]:
        """The first keys. The others are only counted."""
        limit, last = self._query.limit, b""
        if self._query.end and not self._query.revision:
            pages = self._present(self._query.key)
        else:
            pages = _pages(islice(self._versions(self._query.key), limit or None))
        for page in pages:
            self.count += len(page)
            last = page[-1][0]
            yield page
        if limit and self.count == limit:
            self.next_key = last + b"\x00"
            self.count = limit + self._count_from(self.next_key) if self._known_count is None else self._known_count
            self.has_more = self.count > limit

    def _present(self, key: bytes) -> Iterator[list[Found]]:
        """The first keys as they are now, page by page."""
        lower, upper = latest_range(key, self._query.end)
        left = self._query.limit or sys.maxsize
        while records := self._view.page(lower, upper, min(left, PAGE_KEYS)):
            yield [(key[1:], record) for key, record in records]
            left -= len(records)
            if len(records) < PAGE_KEYS:
                return
            lower = records[-1][0] + b"\x00"

    def _selected(self) -> Iterator[Found]:
        """Return the keys that pass the filters, sorted; equal ones in the order of their keys. Raises `TooCostly`."""
        query = self._query
        kept: list[_Ranked] = []
        size_bytes = 0
        for found in self._versions(query.key):
            self.count += 1
            if not _passes(found[1], query):
                continue
            rank = _rank(self._view, found, query.order)
            own_bytes = KEY_BYTES + len(found[0]) + len(found[1]) + (len(rank) if isinstance(rank, bytes) else 0)
            kept.append((rank, found, own_bytes))
            size_bytes += own_bytes
            if len(kept) == 2 * query.limit:
                size_bytes -= self._cut(kept)
            if size_bytes > MAX_SORTED_BYTES:
                raise TooCostly(f"a range sorts or filters at most {MAX_SORTED_BYTES} bytes: set a lower limit")
        self._cut(kept)
        return (found for _, found, _ in kept)

    def _cut(self, kept: list[_Ranked]) -> int:
        """Sort keys, drop those beyond the limit, and return the bytes that this frees."""
        kept.sort(key=itemgetter(0), reverse=self._query.is_descending)
        freed_bytes = 0
        while 0 < self._query.limit < len(kept):
            freed_bytes += kept.pop()[2]
            self.has_more = True
        return freed_bytes

    def _versions(self, key: bytes) -> Iterator[Found]:
        return versions(self._view, key, self._query.end, self._query.revision, self._changed_later)

    def _count_from(self, key: bytes) -> int:
        """The number of keys of the range from this one on."""
        end = self._query.end
        if end and not self._query.revision:
            return self._view.count(*latest_range(key, end))
        return sum(1 for _ in self._versions(key)) if end or key == self._query.key else 0


def _pages(found: Iterator[Found]) -> Iterator[list[Found]]:
    while page := list(islice(found, PAGE_KEYS)):
        yield page


def read_range(view: View, query: Query, changed_later: Container[bytes] = frozenset()) -> Range:
    """Read a range at once: see `Reading`."""
    reading = Reading(view, query, changed_later)
    pairs = list(reading)
    return Range(pairs, reading.count, reading.has_more)


def read_replaced(view: View, revision: int, numbers: range) -> Iterator[Found]:
    """Return the keys that some changes of a revision replaced or deleted, as they were before."""
    if not numbers:
        return
    place, _ = next(view.scan(CHANGES, changes_key(revision, numbers.start + 1), backwards=True))
    begun_in, number = decode_changes_key(place)
    if begun_in < revision:
        number = 0
    for _, record in view.scan(place, changes_key(revision, numbers.stop)):
        for key, new, old in decode_changes(record):
            if revision_of(new) != revision:
                continue
            if number in numbers and old:
                yield key, old
            number += 1


def versions(
    view: View, key: bytes, end: bytes, revision: int, changed_later: Container[bytes] = frozenset()
) -> Iterator[Found]:
    """The keys of a range at a revision, ascending, each with the record of its version then; 0: now.

    `changed_later` as they were one revision before.
    """
    if not end:
        latest = view.get(latest_key(key))
        record = version_at(view, key, latest, revision - (key in changed_later)) if revision else latest
        if record is not None:
            yield key, record
        return
    upper = None if end == FROM_KEY else end
    if not revision:
        for record_key, record in view.scan(latest_key(key), _upper_bound(LATEST, upper)):
            yield record_key[1:], record
        return
    undone = _versions_before_changes(view, revision, changed_later)
    if undone is None:
        yield from _past_versions(view, key, upper, revision, changed_later)
        return
    unchanged = (
        (record_key[1:], record)
        for record_key, record in view.scan(latest_key(key), _upper_bound(LATEST, upper))
        if record_key[1:] not in undone
    )
    changed = [each for each in undone.items() if each[1] and each[0] >= key and (upper is None or each[0] < upper)]
    yield from merge(unchanged, sorted(changed))


def _versions_before_changes(view: View, revision: int, changed_later: Container[bytes]) -> dict[bytes, bytes] | None:
    """The versions at a revision of all keys that were changed later, empty for new ones; None for many changes."""
    # The last record that begins before the changes to undo, or with them.
    first = next(view.scan(CHANGES, changes_key(revision, 1), backwards=True), (CHANGES, b""))
    found: dict[bytes, bytes] = {}
    count = 0
    for _, record in view.scan(first[0], bytes([CHANGES[0] + 1])):
        for key, new, old in decode_changes(record):
            changed_at = revision_of(new)
            if changed_at > revision or (changed_at == revision and key in changed_later):
                found.setdefault(key, old)
                count += 1
        if count > UNDONE_CHANGES:
            return None
    return found


def _past_versions(
    view: View, key: bytes, upper: bytes | None, revision: int, changed_later: Container[bytes]
) -> Iterator[Found]:
    deletions = _Deletions(view)
    places: dict[int, bytes] = {}
    while upper is None or key < upper:
        present = list(islice(view.scan(latest_key(key), _upper_bound(LATEST, upper)), PAGE_KEYS))
        deleted = _deleted_since(view, key, upper, revision - bool(changed_later))
        ends = [present[-1][0][1:]] if len(present) == PAGE_KEYS else []
        horizon = min(ends + list(deleted)[PAGE_KEYS - 1 :], default=None)
        found = {each[1:]: record for each, record in present}
        for each in sorted(found.keys() | deleted.keys()):
            if horizon is not None and each > horizon:
                break
            at, latest = revision - (each in changed_later), found.get(each)
            if latest is None and deleted[each][0] > at:
                latest = deletions.replaced(each, *deleted[each])
            record = version_at(view, each, latest, at, places)
            if record is not None:
                yield each, record
        if horizon is None:
            return
        key = horizon + b"\x00"


def _upper_bound(prefix: bytes, upper: bytes | None) -> bytes:
    return bytes([prefix[0] + 1]) if upper is None else prefix + upper


def _deleted_since(view: View, key: bytes, upper: bytes | None, revision: int) -> dict[bytes, tuple[int, int]]:
    """The first `PAGE_KEYS` keys from `key` on that were deleted after a revision: when first, and by which change."""
    deleted: dict[bytes, tuple[int, int]] = {}
    marks = view.scan(escaped(key), bytes([DELETED[0] + 1]) if upper is None else escaped(upper))
    for mark, number in marks:
        each, deleted_at = decode_deleted(mark)
        if deleted_at > revision and each not in deleted:
            deleted[each] = deleted_at, decode_number(number)
            if len(deleted) == PAGE_KEYS:
                break
    return deleted


class _Deletions:
    """Finds the versions that deletions replaced. One record of changes has those of many neighbours."""

    def __init__(self, view: View) -> None:
        self._view = view
        self._replaced: dict[tuple[bytes, int], bytes] = {}
        """By key and revision, all of the record that was read last."""

    def replaced(self, key: bytes, revision: int, number: int) -> bytes:
        """The version of a key that this change of a revision deleted."""
        if (key, revision) not in self._replaced:
            records = self._view.scan(CHANGES, changes_key(revision, number + 1), backwards=True)
            changes = decode_changes(next(iter(records), (b"", b""))[1])
            self._replaced = {(each, revision_of(new)): old for each, new, old in changes}
        old = self._replaced.get((key, revision))
        if old is None:
            raise _missing(revision)
        return old


def version_at(
    view: View, key: bytes, latest: bytes | None, revision: int, places: dict[int, bytes] | None = None
) -> bytes | None:
    """The record of the version that a key had at a revision, from its latest one; None if it was not there.

    Calls for ascending keys share `places`: see `replaced`.
    """
    if latest is None or decode_version(latest).create_revision > revision:
        mark = next(iter(view.scan(deleted_key(key, revision + 1), deleted_prefix(key) + b"\xff" * 9)), None)
        if mark is None:
            return None
        latest = replaced(view, key, decode_deleted(mark[0])[1], decode_number(mark[1]))
    record = latest
    while (version := decode_version(record)).mod_revision > revision:
        if version.create_revision > revision:
            return None
        record = replaced(view, key, version.skip if version.skip > revision else version.mod_revision, None, places)
    return record


def replaced(
    view: View, key: bytes, revision: int, number: int | None = None, places: dict[int, bytes] | None = None
) -> bytes:
    """The version of a key that a revision replaced or deleted, by the change of this number if that is known.

    `places` keeps the record that had the last key, for each revision of several records. An undo changes its keys in
    their order, so the search for the next key begins there.
    """
    end = changes_key(revision + 1, 0) if number is None else changes_key(revision, number + 1)
    if places is not None and revision in places:
        for place, record in view.scan(places[revision], end):
            if old := replaced_in(record, key, revision):
                places[revision] = place
                return old
    for searched, (place, record) in enumerate(view.scan(CHANGES, end, backwards=True)):
        if old := replaced_in(record, key, revision):
            if searched and places is not None:
                places[revision] = place
            return old
        if decode_changes_key(place) <= (revision, 0):
            break
    raise _missing(revision)


def _missing(revision: int) -> Corruption:
    return Corruption(f"revision {revision} has no change of a key that names it")


def _passes(record: bytes, query: Query) -> bool:
    mod_revision, create_revision, *_ = decode_version(record)
    return (
        mod_revision >= query.min_mod_revision
        and (not query.max_mod_revision or mod_revision <= query.max_mod_revision)
        and create_revision >= query.min_create_revision
        and (not query.max_create_revision or create_revision <= query.max_create_revision)
    )


def pair_of(view: View, found: Found, keys_only: bool = False) -> KeyValue:
    """Return a key with what is known of its version, and the value unless `keys_only`."""
    key, record = found
    return _new(KeyValue, (key, decode_version(record), b"" if keys_only else value_of(view, key, record)))


def value_of(view: Values, key: bytes, record: bytes) -> bytes:
    """Return the value of a version, wherever it is."""
    if is_inline(record):
        return inline_value(record)
    value = view.get(value_key(key, record))
    if value is None:
        raise Corruption(f"the value that revision {revision_of(record)} gave to a key is not there")
    return value


def _rank(view: View, found: Found, order: Order) -> int | bytes:
    key, record = found
    version = decode_version(record)
    match order:
        case Order.KEY:
            return key
        case Order.VERSION:
            return version.version
        case Order.CREATE_REVISION:
            return version.create_revision
        case Order.MOD_REVISION:
            return version.mod_revision
    return value_of(view, key, record)
