"""The log as the core sees it: durable entries, followed by unstable ones.

    1 ......... applied ........ committed ....................... last_index
    [      durable: LogReader               ][       unstable entries      ]
                                             ^ offset
                                             [ in a Ready ][ not yet       ]

Invariants:
- applied <= committed <= last_index. An entry may be committed before it is durable *locally*.
- Only locally durable entries are applied. Otherwise the state machine could be ahead of its log after a crash.
- A membership change is applied and announced only once the persisted commit index covers it (`settled`). A crash thus
  never reverts a node to a configuration with members that no longer exist. The same rule applies to the commands that
  `must_settle` selects.
- Unstable entries are contiguous, and shadow the LogReader's entries at or after `offset`.
- A pending snapshot shadows all of the LogReader's entries. The log then consists of the snapshot's (index, term) and
  the unstable entries after it, and no entries are returned for applying.
- Unapplied entries are never compacted: the LogReader's first_index <= applied + 1.
"""

from bisect import bisect_right
from collections.abc import Callable, Sequence

from meteora.raft.entry import Entry, EntryKind, entry_bytes
from meteora.raft.errors import Compacted, InvariantViolation, ensure
from meteora.raft.log_reader import LogReader
from meteora.raft.snapshot import Snapshot

_ALL_BYTES = 1 << 62


def never(_entry: Entry) -> bool:
    """Return False for every entry. This is the default for `must_settle`."""
    return False


class Log:
    """Durable and unstable entries as one sequence, with the commit and applied indexes."""

    def __init__(
        self, reader: LogReader, *, committed: int, applied: int, must_settle: Callable[[Entry], bool] = never
    ) -> None:
        ensure(
            applied <= committed <= reader.last_index(),
            f"applied {applied} <= committed {committed} <= last index {reader.last_index()} does not hold",
        )
        ensure(
            reader.first_index() <= applied + 1,
            f"entries {applied + 1} to {reader.first_index() - 1} are compacted, but not applied",
        )
        self._reader = reader
        self._must_settle = must_settle
        self._unstable: list[Entry] = []
        self.last_index = reader.last_index()
        """The index of the last entry, cached because the core reads it constantly."""
        self._offset = self.last_index + 1
        self._handed_out = self._offset
        """First index not yet included in a `Ready` for persisting."""
        self.committed = committed
        self.applied = applied
        self._applying = applied
        """Last index included in a `Ready` for applying, or covered by a snapshot or the initial state."""
        self._unsettled_changes = self._changes_after(committed)
        """Ascending indexes of the membership changes and `must_settle` commands above the persisted commit index."""
        self._snapshot: Snapshot | None = None
        """The snapshot at the start of the log, until it is installed."""
        self._snapshot_handed_out = False

    def __repr__(self) -> str:
        return f"applied={self.applied} committed={self.committed} stable={self.stable_index} last={self.last_index}"

    @property
    def first_index(self) -> int:
        """The first index that is not compacted. In an empty log, this is `last_index` + 1."""
        return self._reader.first_index() if self._snapshot is None else self._snapshot.index + 1

    @property
    def stable_index(self) -> int:
        """The last index that is locally durable, or the index of a pending snapshot."""
        return self._offset - 1

    @property
    def last_term(self) -> int:
        """The term of the newest entry."""
        return self.term(self.last_index)

    def term(self, index: int) -> int:
        """Return the term at `index`.

        Raise `Compacted` below `first_index` - 1, and `InvariantViolation` above `last_index`.
        """
        if index >= self._offset:
            ensure(index <= self.last_index, "index {} is beyond the last entry, {}", index, self.last_index)
            return self._unstable[index - self._offset].term
        if self._snapshot is None:
            return self._reader.term(index)
        if index < self._snapshot.index:
            raise Compacted(f"the term at {index} is compacted by a snapshot at {self._snapshot.index}")
        return self._snapshot.term

    def matches(self, index: int, term: int) -> bool:
        """Return whether this log is known to have `term` at `index`."""
        return self.first_index - 1 <= index <= self.last_index and self.term(index) == term

    def lacks(self, index: int, term: int) -> bool:
        """Return whether this log ends before `index`, or is known to have another term there.

        If `term` is 0, only the index is checked.
        """
        return index > self.last_index or (term != 0 and index >= self.first_index - 1 and self.term(index) != term)

    def is_up_to_date(self, index: int, term: int) -> bool:
        """Return whether a log that ends with (index, term) is at least as new as this one (paper 5.4.1)."""
        return (term, index) >= (self.last_term, self.last_index)

    def entries(self, low: int, high: int, max_bytes: int) -> Sequence[Entry] | None:
        """Return the entries low <= index < high, up to `max_bytes`, but at least one.

        Return None if the first of them is not in memory. Raise `Compacted` if low < first_index.
        """
        is_here = low < high <= self.last_index + 1
        ensure(is_here, "invalid range [{}, {}) for a log that ends at {}", low, high, self.last_index)
        if low >= self._offset:
            return _limited(self._unstable[low - self._offset : high - self._offset], max_bytes)
        if self._snapshot is not None:
            raise Compacted(f"entry {low} is compacted by a snapshot at {self._snapshot.index}")
        durable = self._reader.entries(low, min(high, self._offset), max_bytes)
        if durable is None or high <= self._offset or durable[-1].index < self._offset - 1:
            return durable
        return _limited([*durable, *self._unstable[: high - self._offset]], max_bytes)

    # Appending

    def append(self, entries: Sequence[Entry]) -> None:
        """Append `entries`, and drop the old ones from the first new index on."""
        if not entries:
            return
        first = entries[0].index
        ensure(first > self.committed, "entry {} would replace a committed one (up to {})", first, self.committed)
        ensure(first <= self.last_index + 1, "entry {} would leave a gap after {}", first, self.last_index)
        if first <= self._offset:
            self._offset = first
            self._unstable = list(entries)
        else:
            del self._unstable[first - self._offset :]
            self._unstable += entries
        self.last_index = entries[-1].index
        self._handed_out = min(self._handed_out, first)
        if self._unsettled_changes:
            self._unsettled_changes = [index for index in self._unsettled_changes if index < first]
        self._unsettled_changes += self._changes_in(entries)

    def append_after(self, index: int, term: int, entries: Sequence[Entry]) -> int | None:
        """Append a leader's entries that follow (index, term). Return the last index that the append covers.

        Return None if this log has no entry (index, term) (paper 5.3). Entries that match stay: a late, shorter message
        must not remove the entries of a newer one.
        """
        if not self.matches(index, term):
            return None
        for position, entry in enumerate(entries):
            if not self.matches(entry.index, entry.term):
                self.append(entries[position:])
                break
        return index + len(entries)

    def find_conflict_by_term(self, index: int, term: int) -> tuple[int, int]:
        """Return the highest (index, term) at or below `index` whose term does not exceed `term`.

        The other log has `term` at `index`, so no earlier entry with a higher term can match. One response can
        therefore skip a whole term (thesis 10.2.1). The returned term is 0 if compaction has made it unknown.
        """
        base = self.first_index - 1
        if index < base:
            return index, 0
        known = range(base, min(index, self.last_index) + 1)
        # Terms never decrease along a log, so a binary search works. The log may have millions of entries.
        found = base + bisect_right(known, term, key=self.term) - 1
        return found, self.term(found) if found >= base else 0

    # Persistence

    def unstable(self) -> tuple[Entry, ...]:
        """Return the entries not yet included in a `Ready`."""
        return tuple(self._unstable[self._handed_out - self._offset :])

    @property
    def has_unstable(self) -> bool:
        """Whether `unstable()` would return any entries."""
        return self._handed_out <= self.last_index

    def new_snapshot(self) -> Snapshot | None:
        """Return the pending snapshot, unless it was already included in a `Ready`."""
        return None if self._snapshot_handed_out else self._snapshot

    def handed_out(self) -> None:
        """Record that all entries and any pending snapshot have been included in a `Ready`."""
        self._handed_out = self.last_index + 1
        self._snapshot_handed_out = True

    def stable_to(self, index: int, term: int) -> None:
        """Record that all entries up to (index, term) are durable. Do nothing if that entry was replaced.

        At most one write is in flight, so an entry that was replaced and then re-appended matches the one on disk.
        """
        if self._snapshot is None and self._offset <= index <= self.last_index and self.term(index) == term:
            del self._unstable[: index + 1 - self._offset]
            self._offset = index + 1
            # An entry that was replaced and then re-appended need not be written again.
            self._handed_out = max(self._handed_out, self._offset)

    # Snapshots

    @property
    def is_restoring(self) -> bool:
        """Whether a snapshot is waiting to be installed."""
        return self._snapshot is not None

    def restore(self, snapshot: Snapshot) -> None:
        """Restart the log after `snapshot`, which the node will install."""
        ensure(
            snapshot.index > self.committed, f"a snapshot at {snapshot.index} is not above the commit index: {self!r}"
        )
        self._snapshot, self._snapshot_handed_out = snapshot, False
        self._unstable.clear()
        self._unsettled_changes.clear()
        self._offset = self._handed_out = snapshot.index + 1
        self.last_index = snapshot.index
        self.committed = self._applying = snapshot.index

    def installed(self, snapshot: Snapshot) -> None:
        """Record that `snapshot` is durably installed, and that the on-disk log starts after it."""
        ensure(self.applied < snapshot.index, f"a snapshot at {snapshot.index} is installed over {self!r}")
        self.applied = snapshot.index
        # A newer snapshot may have arrived.
        if snapshot == self._snapshot:
            self._snapshot = None

    # Committing and applying

    def commit_to(self, index: int) -> None:
        """Raise the commit index to `index`; never lower it."""
        if index > self.committed:
            last_index = self.last_index
            ensure(index <= last_index, "commit {} is beyond the last index, {}: lost log?", index, last_index)
            self.committed = index

    @property
    def settled(self) -> int:
        """The highest committed index that may be applied, or sent to followers as the commit index.

        It stays below a membership change or `must_settle` command until the persisted commit index covers that entry.
        Configurations take effect when applied, so a node that forgot a member's removal in a crash could otherwise
        wait for that member forever.
        """
        return min(self.committed, self._unsettled_changes[0] - 1) if self._unsettled_changes else self.committed

    @property
    def has_unsettled(self) -> bool:
        """Whether the commit index must be persisted even if nothing else has changed."""
        return bool(self._unsettled_changes) and self._unsettled_changes[0] <= self.committed

    def settle(self, committed: int) -> bool:
        """Record that commit index `committed` is durable. Return whether `settled` has advanced."""
        before = self.settled
        if self._unsettled_changes:
            self._unsettled_changes = [index for index in self._unsettled_changes if index > committed]
        return self.settled > before

    def _changes_after(self, committed: int) -> list[int]:
        last_index = self._reader.last_index()
        if committed == last_index:
            return []
        entries = self._reader.entries(committed + 1, last_index + 1, _ALL_BYTES)
        if entries is None:
            raise InvariantViolation(f"uncommitted entry {committed + 1} is not in memory")
        return self._changes_in(entries)

    def _changes_in(self, entries: Sequence[Entry]) -> list[int]:
        return [entry.index for entry in entries if entry.kind is EntryKind.CONF_CHANGE or self._must_settle(entry)]

    @property
    def has_committed(self) -> bool:
        """Whether `next_committed` would return any entries."""
        return self._applying < min(self.settled, self.stable_index)

    def next_committed(self, max_bytes: int) -> Sequence[Entry]:
        """Return the next entries to apply, in order, each once."""
        if not self.has_committed:
            return ()
        entries = self.entries(self._applying + 1, min(self.settled, self.stable_index) + 1, max_bytes)
        if entries is None:
            raise InvariantViolation(f"unapplied entry {self._applying + 1} is not in memory")
        self._applying = entries[-1].index
        return entries

    def applied_to(self, index: int) -> None:
        """Record that all entries up to `index` are applied."""
        is_next = self.applied <= index <= self._applying
        ensure(is_next, "applied {} is not between {} and {}", index, self.applied, self._applying)
        self.applied = index


def _limited(entries: Sequence[Entry], max_bytes: int) -> Sequence[Entry]:
    total = 0
    for count, entry in enumerate(entries):
        total += entry_bytes(entry)
        if total > max_bytes and count:
            return entries[:count]
    return entries
