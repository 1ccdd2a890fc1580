"""Watch events: keyspace changes in the form that watchers receive.

Events come either from recent writes in memory or from the stored change records. Lagging watchers can share a page of
history. A watcher on a few unchanged keys may need no page: see `skip_quiet`.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import groupby
from typing import Final, NamedTuple

from meteora.state.keyspace.range_index import RangeIndex
from meteora.state.keyspace.reads import KeyValue, Values, View, value_of
from meteora.state.keyspace.records import (
    CHANGES,
    Change,
    apart_bytes_in,
    changes_key,
    decode_changes,
    decode_deleted,
    decode_version,
    deleted_key,
    deleted_range,
    is_deletion,
    latest_range,
    revision_of,
)
from meteora.state.keyspace.store import Revisions
from meteora.state.keyspace.transaction import FROM_KEY
from meteora.state.records import is_fully_compacted

PAGE_CHANGES: Final = 10_000
"""Soft limit on the changes scanned per history page: about 10 ms. A page ends at a revision boundary."""

PAGE_BYTES: Final = 4 << 20
"""Soft limit on the bytes of encoded events per page. It is meant to exceed the volume of writes that arrive while a
page is read and sent, so that a lagging watcher catches up.
"""

REVISION_BYTES: Final = 16 << 20
"""Page size in bytes after which only one watch selection gets more events of the current revision. Other selections
that match more of its events get the whole revision in a later page.
"""

MAX_REVISION_BYTES: Final = 256 << 20
"""Size limit in bytes for the events of one watch selection in a page. If one revision exceeds it, the watches that
need that revision are cancelled as compacted.
"""

JOINED_EVENTS: Final = 1_000
JOINED_BYTES: Final = 256 << 10
"""Limits for joining a large revision's events into one object, which response fragments cannot split."""

REST_CHANGES: Final = 1_000
REST_BYTES: Final = 2 << 20
"""Thresholds at which `read_rest` stops reading history on the event loop: a few milliseconds of work."""

QUIET_KEYS: Final = 64
"""Number of keys or deletion markers at which a range is too large for `skip_quiet`."""

STEP_CHANGES: Final = 64
"""Changes scanned between periodic `step` calls. Each match also calls `step`."""

# Twice as fast as the class constructor (see `meteora.state.command`).
_new = tuple.__new__


class Event(NamedTuple):
    """A change to one key at one revision."""

    key: bytes
    revision: int
    pair: KeyValue | None
    """The pair after the change, or None for a deletion."""
    previous: KeyValue | None
    """The pair before the change, or None if it did not exist, is compacted, or was not requested."""


class Selection(NamedTuple):
    """A watcher's key range, filters and event encoding. Watchers with equal selections share the work."""

    encode: Callable[[Event], bytes]
    """The function that encodes an event for the watcher."""
    key: bytes
    end: bytes = b""
    """The range end (see `meteora.state.keyspace.transaction`)."""
    has_puts: bool = True
    has_deletes: bool = True
    has_previous: bool = False
    """Whether events include the previous key-value pair (etcd's `prev_kv`)."""

    def meets(self, first_key: bytes, last_key: bytes) -> bool:
        """Return whether the range may overlap the keys from `first_key` to `last_key`, inclusive."""
        return self.key <= last_key and (self.end == FROM_KEY or first_key < (self.end or self.key + b"\x00"))


class EncodedEvents(NamedTuple):
    """The events of one revision, encoded."""

    revision: int
    events: Sequence[bytes]
    """The encoded events. One item may hold several, up to `JOINED_EVENTS` and `JOINED_BYTES`."""


class Page(NamedTuple):
    """A page of history, encoded for a set of selections."""

    revisions: Revisions
    """The latest and the compacted revision when the page was read."""
    next_revisions: Mapping[Selection, int]
    """The first revision after the page, for each selection."""
    encoded: Mapping[Selection, Sequence[EncodedEvents]]
    too_long: Selection | None = None
    """The selection whose events would exceed `MAX_REVISION_BYTES` with the next revision, if any."""


def wants(selection: Selection, change: Change) -> bool:
    """Return whether a change passes a selection's put and delete filters."""
    return selection.has_deletes if is_deletion(change[1]) else selection.has_puts


def selected(changes: Iterable[Change], index: RangeIndex[Selection]) -> list[tuple[list[Selection], list[Change]]]:
    """Match changes to selections, and group the selections whose encoded events would be identical."""
    found: dict[Selection, list[Change]] = {}
    for change in changes:
        for selection in index.find(change[0]):
            if wants(selection, change):
                found.setdefault(selection, []).append(change)
    shared: dict[object, tuple[list[Selection], list[Change]]] = {}
    for selection, wanted in found.items():
        events = (selection.encode, selection.has_previous, tuple([id(each) for each in wanted]))
        shared.setdefault(events, ([], wanted))[0].append(selection)
    return list(shared.values())


def large_values_bytes(changes: Iterable[Change], *, has_previous: bool) -> int:
    """Return the total bytes of large values in the events for these changes, without reading the values."""
    size_bytes = 0
    for _, new, old in changes:
        size_bytes += apart_bytes_in(new)
        if has_previous and old:
            size_bytes += apart_bytes_in(old)
    return size_bytes


def encode_events(values: Values, selection: Selection, changes: Iterable[Change]) -> Iterator[EncodedEvents]:
    """Encode changes for a selection, grouped by revision."""
    for revision, of_revision in groupby(changes, _revision_of):
        events = [_event(values, revision, each, selection.has_previous) for each in of_revision]
        yield EncodedEvents(revision, [selection.encode(event) for event in events])


def split_events(events: Sequence[bytes], max_bytes: int) -> Iterator[Sequence[bytes]]:
    """Split events into chunks smaller than `max_bytes`. An event of at least that size gets its own chunk."""
    start = size_bytes = 0
    for position, event in enumerate(events):
        size_bytes += len(event)
        if size_bytes >= max_bytes and position > start:
            yield events[start:position]
            start, size_bytes = position, len(event)
    yield events[start:]


def _revision_of(change: Change) -> int:
    return revision_of(change[1])


def _event(values: Values, revision: int, change: Change, has_previous: bool) -> Event:
    key, new, old = change
    pair = None if is_deletion(new) else _pair(values, key, new)
    return _new(Event, (key, revision, pair, _pair(values, key, old) if old and has_previous else None))


def _pair(values: Values, key: bytes, record: bytes) -> KeyValue:
    version = decode_version(record)
    return _new(KeyValue, (key, version, value_of(values, key, record)))


def skip_quiet(view: View, revisions: Revisions, step: Callable[[], None], *, starts: Mapping[Selection, int]) -> Page:
    """Return an empty page that, where possible, advances selections past revisions that did not change their keys."""
    next_revisions: dict[Selection, int] = {}
    for selection, start in starts.items():
        # A sweep removes the deletion markers up to the compacted revision.
        is_kept = start > revisions.compacted
        next_revisions[selection] = _quiet_until(view, selection, start, revisions.latest) if is_kept else start
        step()
    return Page(revisions, next_revisions, {selection: [] for selection in starts})


def _quiet_until(view: View, selection: Selection, start: int, latest: int) -> int:
    """Return the first revision from `start` on that may have changed a range, without reading change records."""
    key, end = selection.key, selection.end or selection.key + b"\x00"
    marks = view.page(deleted_key(key, start), deleted_range(key, end)[1], QUIET_KEYS)
    if len(marks) == QUIET_KEYS or any(decode_deleted(mark)[1] >= start for mark, _ in marks):
        return start
    lower, upper = latest_range(key, end)
    found = view.page(lower, upper, QUIET_KEYS)
    if len(found) == QUIET_KEYS:
        return start
    created = [decode_version(record).create_revision for _, record in found if revision_of(record) >= start]
    return max(start, min([latest + 1, *created]))


def read_page(
    view: View, revisions: Revisions, step: Callable[[], None], *, starts: Mapping[Selection, int], max_bytes: int
) -> Page:
    """Read a page of history, starting each selection at its own revision.

    This call blocks. It calls `step` periodically.
    """
    changes = changes_since(view, _first(revisions, starts), revisions)
    return _page(view, revisions, starts, changes, step=step, max_bytes=max_bytes)


def read_rest(view: View, revisions: Revisions, starts: Mapping[Selection, int]) -> Page | None:
    """Read a page on the event loop. Return None if too much history remains up to the latest revision."""
    changes: list[Change] = []
    key_bytes = 0
    for change in changes_since(view, _first(revisions, starts), revisions):
        changes.append(change)
        key_bytes += len(change[0])
        if len(changes) > REST_CHANGES or key_bytes > REST_BYTES:
            return None
    has_previous = any(each.has_previous for each in starts)
    if large_values_bytes(changes, has_previous=has_previous) > REST_BYTES:
        return None
    return _page(view, revisions, starts, changes, step=lambda: None, max_bytes=REST_BYTES)


def _first(revisions: Revisions, starts: Mapping[Selection, int]) -> int:
    return max(min(starts.values()), revisions.compacted)


def _page(
    view: View,
    revisions: Revisions,
    starts: Mapping[Selection, int],
    changes: Iterable[Change],
    *,
    step: Callable[[], None],
    max_bytes: int,
) -> Page:
    index: RangeIndex[_Reader] = RangeIndex(0)
    readers = {selection: _Reader(selection, start) for selection, start in starts.items()}
    for selection, reader in readers.items():
        index.add(selection.key, selection.end, reader)
    next_revision = revisions.latest + 1
    read = size_bytes = 0
    for revision, of_revision in groupby(changes, _revision_of):
        active: list[_Reader] = []
        for change in of_revision:
            read += 1
            for reader in index.find(change[0]):
                size_bytes += _offer(view, change, reader, active, is_full=size_bytes >= REVISION_BYTES)
                step()
            if read % STEP_CHANGES == 0:
                step()
            if active and active[0].size_bytes > MAX_REVISION_BYTES:
                earlier = {selection: reader.encoded for selection, reader in readers.items()}
                return Page(revisions, dict.fromkeys(readers, revision), earlier, active[0].selection)
        for reader in active:
            reader.end(revision)
        if read >= PAGE_CHANGES or size_bytes >= max_bytes:
            next_revision = revision + 1
            break
    return Page(
        revisions,
        {selection: reader.left_at or next_revision for selection, reader in readers.items()},
        {selection: reader.encoded for selection, reader in readers.items()},
    )


def _offer(view: View, change: Change, reader: "_Reader", active: "list[_Reader]", *, is_full: bool) -> int:
    """Add a change's event to a reader and return its size, or 0 if it is skipped.

    `active` lists the readers that have events in this revision.
    """
    revision = _revision_of(change)
    if not reader.wants(change, revision):
        return 0
    if not reader.has_events:
        active.append(reader)
    if is_full and reader is not active[0]:
        # One selection must get the whole revision to make progress. The rest get it in a later page.
        reader.leave(revision)
        active.remove(reader)
        return 0
    return reader.add(view, revision, change)


class _Reader:
    """The events of a page for one selection."""

    def __init__(self, selection: Selection, start: int) -> None:
        self.encoded: list[EncodedEvents] = []
        self.left_at = 0
        """The revision at which this selection was cut off because the page was full, or 0."""
        self.selection = selection
        self.size_bytes = 0
        self._start = start
        self._joined: list[bytes] = []
        """Events of the current revision that are already joined."""
        self._events: list[bytes] = []
        """Events of the current revision that are not joined yet."""

    def wants(self, change: Change, revision: int) -> bool:
        """Return whether a change in the range belongs in the page."""
        return revision >= self._start and not self.left_at and wants(self.selection, change)

    @property
    def has_events(self) -> bool:
        """Whether the current revision has any events."""
        return bool(self._events or self._joined)

    def add(self, view: View, revision: int, change: Change) -> int:
        """Add an event and return its encoded size."""
        event = self.selection.encode(_event(view, revision, change, self.selection.has_previous))
        self._events.append(event)
        if len(self._events) == JOINED_EVENTS:
            self._join()
        self.size_bytes += len(event)
        return len(event)

    def _join(self) -> None:
        self._joined += [b"".join(part) for part in split_events(self._events, JOINED_BYTES)]
        self._events.clear()

    def end(self, revision: int) -> None:
        """Add the revision that was read to the page."""
        if self._joined and self._events:
            self._join()
        self.encoded.append(_new(EncodedEvents, (revision, self._joined or self._events)))
        self._joined, self._events = [], []

    def leave(self, revision: int) -> None:
        """Omit this revision and all later ones from the page."""
        self.left_at = revision
        self._joined, self._events = [], []


def changes_since(view: View, revision: int, revisions: Revisions) -> Iterator[Change]:
    """Read all changes from `revision` up to the latest one, both included."""
    latest = revisions.latest
    stripped = revision if revision == revisions.compacted and is_fully_compacted(view) else 0
    before = view.scan(CHANGES, changes_key(revision, 1), backwards=True)
    # The record that has the first change of the revision may begin with earlier ones.
    start = next((record_key for record_key, _ in before), changes_key(revision, 0))
    records = view.scan(start, changes_key(latest + 1, 0))
    for _, record in records:
        for change in decode_changes(record):
            changed_at = revision_of(change.new)
            if revision <= changed_at <= latest:
                yield change._replace(old=b"") if changed_at == stripped else change
