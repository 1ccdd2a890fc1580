"""Listings of key changes, newest first. Reading a listing blocks, so the caller should use a thread.

A listing ends at the compacted revision, so a compaction between two pages shortens it but leaves no gap.
"""

from collections.abc import Iterator
from typing import Final, NamedTuple

from meteora.errors import HISTORY_ADVICE, HistoryGone, InvalidRequest
from meteora.state.keyspace.reads import KeyValue, View, pair_of
from meteora.state.keyspace.records import (
    CHANGES,
    Change,
    changes_key,
    decode_changes,
    decode_changes_key,
    is_deletion,
    revision_of,
)
from meteora.state.keyspace.store import Revisions
from meteora.state.keyspace.transaction import is_in_range

PAGE_CHANGES: Final = 1_000
PAGE_BYTES: Final = 1 << 20
"""Soft limit on the bytes of keys and values per page."""

SEARCHED_CHANGES: Final = 20_000
"""Maximum changes scanned per page, matching or not: about 50 ms."""


class Position(NamedTuple):
    """The position of a change in the history."""

    revision: int
    number: int


class Listed(NamedTuple):
    """One change in a listing."""

    key: bytes
    revision: int
    pair: KeyValue | None
    """The key-value pair after the change, or None for a deletion."""


class Listing(NamedTuple):
    """A page of changes."""

    changes: list[Listed]
    next: Position | None
    """The position before which the next page starts, or None if the listing is complete."""


def ensure_readable(revision: int, revisions: Revisions) -> None:
    """Raise `HistoryGone` or `InvalidRequest` unless the keys can be read at a revision."""
    if revision > revisions.latest:
        raise InvalidRequest(f"revision {revision} does not exist yet: the latest is {revisions.latest}")
    if revision < revisions.compacted:
        raise HistoryGone(
            f"revision {revision} is compacted: the oldest readable revision is {revisions.compacted}. {HISTORY_ADVICE}"
        )


def changes_before(view: View, end: Position, first_revision: int) -> Iterator[tuple[Position, Change]]:
    """Yield the changes before a position, backwards, down to those of `first_revision`."""
    for record_key, record in view.scan(CHANGES, changes_key(*end), backwards=True):
        revision, number = decode_changes_key(record_key)
        positioned = []
        for change in decode_changes(record):
            if (changed_at := revision_of(change.new)) != revision:
                revision, number = changed_at, 0
            positioned.append((Position(revision, number), change))
            number += 1
        for position, change in reversed(positioned):
            if position.revision < first_revision:
                return
            if position < end:
                yield position, change


def list_changes(  # noqa: PLR0917  every query takes the last two arguments
    key: bytes, end: bytes, before: Position | None, limit: int, view: View, revisions: Revisions
) -> Listing:
    """Return up to `limit` of a range's latest changes before a position. A limit of 0 means a full page."""
    present = Position(revisions.latest + 1, 0)
    found = changes_before(view, min(before or present, present), revisions.compacted)
    limit = min(limit or PAGE_CHANGES, PAGE_CHANGES)
    changes: list[Listed] = []
    size_bytes = 0
    for searched, (position, (each, new, _)) in enumerate(found, 1):
        if is_in_range(each, key, end):
            pair = None if is_deletion(new) else pair_of(view, (each, new))
            changes.append(Listed(each, position.revision, pair))
            size_bytes += len(each) + (0 if pair is None else len(pair.value))
        if len(changes) == limit or size_bytes >= PAGE_BYTES or searched == SEARCHED_CHANGES:
            return Listing(changes, position)
    return Listing(changes, None)
