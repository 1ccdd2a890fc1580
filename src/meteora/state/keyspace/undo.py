"""Undo plans, which restore keys to an earlier state. Planning blocks, so the caller should use a thread.

An undo is one transaction. Its compares verify that none of its keys was put or deleted since the plan was made.

Rules:

- A plan depends only on the history between two revisions, so every node derives the same transaction, even on a retry.
- A plan skips keys that have a lease at either revision, because the owner may be gone or may use the key as a lock.
- Planning fails at the first key that exceeds a limit or that the caller has no permission for.
"""

from collections.abc import Callable, Iterable, Iterator
from enum import IntEnum
from heapq import merge
from itertools import groupby
from operator import itemgetter
from typing import Final, NamedTuple

from meteora.errors import PermissionDenied, TooCostly
from meteora.state.keyspace.events import changes_since
from meteora.state.keyspace.past import ensure_readable
from meteora.state.keyspace.reads import Replacements, View, value_of, version_at, versions
from meteora.state.keyspace.records import (
    decode_version,
    deleted_key,
    inline_value,
    latest_key,
    lease_of,
    revision_of,
)
from meteora.state.keyspace.store import Revisions
from meteora.state.keyspace.transaction import Compare, Delete, Put, Relation, Target, Transaction
from meteora.state.users import Access

MAX_KEYS: Final = 20_000
"""Maximum keys in a plan, including skipped keys."""

MAX_BYTES: Final = 24 << 20
"""Maximum bytes of a plan, with keys counted twice. Its log entry must fit in one peer message."""


class Undo(NamedTuple):
    """The keys to restore, and the revision to restore them to."""

    to_revision: int
    keys: tuple[bytes, bytes] | None
    """The key range, or None for the keys changed by the revision after `to_revision`."""


class Action(IntEnum):
    """The effects of an undo on a key. The numbers are those of history.proto."""

    CREATE = 1
    REVERT = 2
    DELETE = 3
    LEASED = 4
    CHANGED = 5


class Step(NamedTuple):
    """The planned action for one key."""

    key: bytes
    action: Action
    earlier: bytes
    """The version at the target revision, or empty if the key did not exist."""
    mod_revision: int
    """The key's revision when the plan was made; 0 if there was no such key."""

    @property
    def is_skipped(self) -> bool:
        """Whether the undo leaves the key unchanged."""
        return self.action in (Action.LEASED, Action.CHANGED)

    @property
    def access(self) -> Access:
        """The permission that the caller needs on the key."""
        return Access.READ if self.is_skipped else Access.READWRITE

    @property
    def value_bytes(self) -> int:
        """Bytes of the value to restore."""
        return _value_bytes(self.earlier) if self.earlier and not self.is_skipped else 0


May = Callable[[Access, bytes], bool]
"""A predicate for whether the caller has a permission on a key."""

_Versions = tuple[bytes, bytes, bytes]
"""A key, its version at the target revision, and its version at planning time. A version is empty if the key did not
exist at that revision.
"""


def plan(undo: Undo, planned_at: int, may: May, view: View, revisions: Revisions) -> list[Step]:
    """Return the steps that restore the keys from `planned_at` to the target revision, in key order.

    Raises `HistoryGone`, `InvalidRequest`, `PermissionDenied` or `TooCostly`.
    """
    for revision in (undo.to_revision + (undo.keys is None), undo.to_revision, planned_at):
        ensure_readable(revision, revisions)
    steps: list[Step] = []
    size_bytes = 0
    for key, earlier, later in _versions(undo, planned_at, view, revisions):
        if not may(Access.READ, key):
            raise PermissionDenied
        if _are_equal(view, key, earlier, later):
            continue
        mod_revision = revision_of(later) if later else 0
        is_leased = any(record and lease_of(record) for record in (earlier, later))
        has_changed = undo.keys is None and _has_changed(view, key, mod_revision, undo.to_revision + 1, planned_at)
        action = action_of(bool(earlier), bool(later), is_leased=is_leased, has_changed=has_changed)
        steps.append(Step(key, action, earlier, mod_revision))
        if not may(steps[-1].access, key):
            raise PermissionDenied
        size_bytes += 2 * len(key) + steps[-1].value_bytes
        ensure_small(len(steps), size_bytes, undo.to_revision)
    return sorted(steps)


def action_of(existed: bool, exists: bool, *, is_leased: bool, has_changed: bool) -> Action:
    """Return the effect of an undo on a key that differs from its earlier state."""
    if is_leased or has_changed:
        return Action.LEASED if is_leased else Action.CHANGED
    return Action.DELETE if not existed else Action.REVERT if exists else Action.CREATE


def ensure_small(keys: int, size_bytes: int, to_revision: int) -> None:
    """Raise `TooCostly` if a plan exceeds `MAX_KEYS` or `MAX_BYTES`."""
    if keys > MAX_KEYS or size_bytes > MAX_BYTES:
        raise TooCostly(
            f"an undo is limited to {MAX_KEYS:,} keys and {MAX_BYTES >> 20} MiB: undo one longer prefix at a time, or "
            f"import the output of `meteora export --revision {to_revision} --prefix PREFIX`"
        )


def _versions(undo: Undo, planned_at: int, view: View, revisions: Revisions) -> Iterator[_Versions]:
    if undo.keys is None:
        replacements = Replacements(view)
        undone = undo.to_revision + 1
        for count, (key, _, old) in enumerate(changes_since(view, undone, revisions._replace(latest=undone))):
            ensure_small(count + 1, 0, undo.to_revision)
            yield key, old, version_at(view, key, view.get(latest_key(key)), planned_at, replacements) or b""
        return
    earlier = ((key, record, b"") for key, record in versions(view, *undo.keys, undo.to_revision))
    later = ((key, b"", record) for key, record in versions(view, *undo.keys, planned_at))
    for key, group in groupby(merge(earlier, later, key=itemgetter(0)), itemgetter(0)):
        found = list(group)
        yield key, found[0][1], found[-1][2]


def _are_equal(view: View, key: bytes, earlier: bytes, later: bytes) -> bool:
    """Return whether two versions of a key have the same value and lease."""
    if earlier == later or not (earlier and later):
        return earlier == later
    if lease_of(earlier) != lease_of(later) or _value_bytes(earlier) != _value_bytes(later):
        return False
    return value_of(view, key, earlier) == value_of(view, key, later)


def _value_bytes(record: bytes) -> int:
    return decode_version(record).apart_bytes or len(inline_value(record))


def _has_changed(view: View, key: bytes, mod_revision: int, after: int, until: int) -> bool:
    """Return whether a key changed after revision `after`, up to `until`. `mod_revision` is as of `until`."""
    if mod_revision:
        return mod_revision > after
    return any(view.scan(deleted_key(key, after + 1), deleted_key(key, until + 1)))


def conflicts(steps: Iterable[Step], planned_at: int, view: View, revisions: Revisions) -> list[bytes]:
    """Return the keys that a plan would change but that are known to have been modified since it was made."""
    found = []
    for step in steps:
        if not step.is_skipped:
            latest = view.get(latest_key(step.key))
            mod_revision = revision_of(latest) if latest else 0
            if mod_revision != step.mod_revision or _has_changed(
                view, step.key, mod_revision, planned_at, revisions.latest
            ):
                found.append(step.key)
    return found


def transaction_of(steps: Iterable[Step], planned_at: int, view: View) -> Transaction:
    """Return a transaction that executes a plan only if none of the keys that it restores has changed."""
    taken = [step for step in steps if not step.is_skipped]
    compares = (is_unchanged(step, planned_at) for step in taken)
    changes = (Put(key, value_of(view, key, earlier)) if earlier else Delete(key) for key, _, earlier, _ in taken)
    return Transaction(tuple(compares), tuple(changes), ())


def is_unchanged(step: Step, planned_at: int) -> Compare:
    """Return a compare that fails if the key was put or deleted since the plan was made."""
    if step.mod_revision:
        return Compare(Target.MOD_REVISION, Relation.EQUAL, step.key, number=step.mod_revision)
    # A key that is still absent may have been created and deleted again.
    return Compare(Target.LAST_CHANGE, Relation.LESS, step.key, number=planned_at + 1)
