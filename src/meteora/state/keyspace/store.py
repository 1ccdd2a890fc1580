"""The keyspace store for feature level 2 and later, which applies commands and does incremental maintenance.

Each applied command entry also does one page of pending maintenance: converting legacy keys or removing compacted
history. Maintenance is therefore identical on all replicas and atomic with the entry. An idle leader appends empty
entries until it is done.

Rule: an entry gets its own write while maintenance is pending, or if its command is in `ALONE`. Both may scan the
database, which does not include the pending batch.
"""

from collections.abc import Callable, Iterable, Iterator
from typing import Final, NamedTuple, Self

from meteora.errors import Corruption
from meteora.features import LEVEL_OF_FULL_COMPACTION
from meteora.raft.entry import Entry
from meteora.state.command import Command, CommandKind, transaction_in
from meteora.state.keyspace.cache.ranges import RangeCache
from meteora.state.keyspace.cache.recent import RecentChanges
from meteora.state.keyspace.changes import LONG_KEYS, Keyspace
from meteora.state.keyspace.compaction import (
    PAGE_RECORDS,
    Sweep,
    decode_sweep,
    history_bytes_before,
    remove_changes,
    sweep_page,
)
from meteora.state.keyspace.copying import (
    CopiedKeys,
    CopiedRevisions,
    decode_copied_keys,
    decode_copied_revisions,
)
from meteora.state.keyspace.database import Batch, Database, Records
from meteora.state.keyspace.effects import Effect, Refusal
from meteora.state.keyspace.history import Span
from meteora.state.keyspace.lease_commands import Grant, decode_decision, decode_grant, decode_revocation
from meteora.state.keyspace.leases import attached_keys
from meteora.state.keyspace.records import (
    DELETED,
    GARBAGE,
    LEASES,
    Change,
    decode_lease,
    decode_lease_key,
    decode_revision,
    decode_version,
    latest_key,
    latest_range,
)
from meteora.state.keyspace.transaction import Put, Reach
from meteora.state.legacy.conversion import (
    FIRST_REVISION,
    UNCONVERTED,
    UNCONVERTED_KEY,
    Unconverted,
)

SWEEP_KEY: Final = b"msweep"

ALONE: Final = frozenset(
    {
        CommandKind.RAISE_LEVEL,
        CommandKind.RANGE_TRANSACTION,
        CommandKind.COMPACT,
        CommandKind.REVOKE_LEASE,
        CommandKind.EXPIRE_LEASES,
    }
)
"""Command kinds that must be the only command in their log entry."""

LONG_VALUES_BYTES: Final = 1 << 20
"""Bytes above which a range transaction is applied on a thread. The limit applies to its encoded size, and to the large
values of the keys in `Reach.read_values`.
"""


_new: Final = tuple.__new__
"""A faster constructor for named tuples. It requires all fields."""


class Revisions(NamedTuple):
    """The keyspace revisions, stored in the applied index record."""

    latest: int
    compacted: int
    """The oldest revision that can be read, or 0 if the history is complete. A converted store starts compacted."""


class HistorySize(NamedTuple):
    """The uncompressed size of the history: all changes with the versions that they replaced."""

    recorded_bytes: int
    """Bytes of all changes ever recorded."""
    kept_bytes: int
    """Approximate bytes of the changes since the compacted revision."""
    removed_bytes: int = 0
    """Approximate bytes of the compacted changes."""


Result = Effect | Refusal | Grant | None
"""The result of a command, if its caller needs one. Members compare a hash of all results, so results must not change
between releases.
"""


class KeyspaceStore:
    """The keyspace on a database. The caller must call `begin`, apply the commands, and then call `end`."""

    def __init__(
        self, records: Database, revisions: Revisions, next_unconverted: bytes | None, sweep: Sweep | None, level: int
    ) -> None:
        """Initialize the store. Callers should use `load` or `create` instead."""
        self._records = records
        self._unconverted = None if next_unconverted is None else Unconverted(records, next_unconverted)
        self._sweep = sweep
        self._compacts_fully = level >= LEVEL_OF_FULL_COMPACTION
        leases = {decode_lease_key(key): decode_lease(record) for key, record in _all(records, LEASES)}
        self.keyspace = Keyspace(self._unconverted or records, *revisions, leases, attached_keys(records))
        self.leases = self.keyspace.leases
        self.recent = RecentChanges()
        self._has_copied = False
        """Whether the current write copies keys from another store, which the history does not record."""
        self.keyspace.history.size_bytes = history_bytes_before(records, revisions.latest + 1)
        self._compacted_bytes = history_bytes_before(records, revisions.compacted + self._compacts_fully)

    @classmethod
    def load(cls, records: Database, revisions: Revisions, level: int) -> Self:
        """Load the keyspace from a database."""
        next_unconverted, sweep = records.get_many([UNCONVERTED_KEY, SWEEP_KEY])
        return cls(records, revisions, next_unconverted, None if sweep is None else decode_sweep(sweep), level)

    @classmethod
    def create(cls, records: Database, batch: Batch, level: int) -> Self:
        """Create the keyspace for a state without revisions. All existing keys get `FIRST_REVISION`."""
        is_empty = next(iter(_all(records, UNCONVERTED)), None) is None
        if is_empty:
            return cls(records, Revisions(FIRST_REVISION, 0), None, None, level)
        batch.put(UNCONVERTED_KEY, b"")
        # Start compacted, because a watch from the first revision would need changes that were never recorded.
        return cls(records, Revisions(FIRST_REVISION + 1, FIRST_REVISION + 1), b"", None, level)

    def at_level(self, level: int, batch: Batch) -> "KeyspaceStore":  # noqa: ARG002  matches `LegacyStore`
        """Switch to a higher feature level. Call it between `begin` and `end`.

        On reaching `LEVEL_OF_FULL_COMPACTION`, the last compaction is repeated as a full one.
        """
        if level >= LEVEL_OF_FULL_COMPACTION and not self._compacts_fully:
            self._compacts_fully = True
            if self.keyspace.compacted_revision:
                self._sweep = None
                self._remove_history(self.keyspace.compacted_revision)
        return self

    @property
    def revisions(self) -> Revisions:
        """The latest revision and the compacted revision."""
        return _new(Revisions, (self.keyspace.revision, self.keyspace.compacted_revision))

    @property
    def history_size(self) -> HistorySize:
        """The size of the history."""
        recorded_bytes = self.keyspace.history.size_bytes
        return HistorySize(recorded_bytes, recorded_bytes - self._compacted_bytes, self._compacted_bytes)

    @property
    def is_converted(self) -> bool:
        """Whether all legacy keys have been converted."""
        return self._unconverted is None

    @property
    def has_work(self) -> bool:
        """Whether legacy key conversion or cleanup after a compaction is pending."""
        return self._unconverted is not None or self._sweep is not None

    def is_long(self, command: Command) -> bool:
        """Return whether an `ALONE` command is too slow for the event loop.

        This may prefetch the command's ranges, so the command must be applied next.
        """
        match command.kind:
            case CommandKind.RANGE_TRANSACTION if len(command.value) > LONG_VALUES_BYTES:
                return True
            case CommandKind.RANGE_TRANSACTION:
                reach = Reach(transaction_in(command))
                if len(reach.keys) > LONG_KEYS or not self._read_ranges(reach.ranges):
                    return True
                keys = [latest_key(key) for key in reach.read_values]
                found = self._records.get_many(keys) if keys else []
                return sum(decode_version(record).apart_bytes for record in found if record) > LONG_VALUES_BYTES
            case CommandKind.REVOKE_LEASE:
                return self.keyspace.leases.count_keys([decode_revocation(command.value)]) > LONG_KEYS
            case CommandKind.EXPIRE_LEASES:
                leases = decode_decision(command.value).leases
                return self.keyspace.leases.count_keys([each.lease for each in leases]) > LONG_KEYS
        return False

    def _read_ranges(self, ranges: list[tuple[bytes, bytes]]) -> bool:
        """Prefetch the next command's ranges. Return False if they are too expensive for the event loop."""
        if ranges and self._unconverted is not None:
            # Unconverted records can hold values of any size.
            return False
        left = LONG_KEYS
        for key, end in ranges:
            lower, upper = latest_range(key, end)
            found = self._records.few(lower, upper, left)
            if found is None:
                return False
            left -= len(found)
            self.keyspace.versions.scanned[lower, upper] = found
        return True

    def begin(self, batch: Batch, commands: Iterable[Command], step: Callable[[], None] | None = None) -> None:
        """Prepare to apply these commands to `batch`. For `step`, see `Keyspace.begin`."""
        self._batch = batch
        self._found_revision = self.keyspace.revision
        self.keyspace.begin(
            batch if self._unconverted is None else self._unconverted.begin(batch),
            self._unknown_keys(commands),
            step,
        )

    def _unknown_keys(self, commands: Iterable[Command]) -> list[bytes]:
        """Return the single keys to prefetch for these commands. Cached keys of plain puts are omitted."""
        recent, plain = self.keyspace.versions.recent, CommandKind.PUT
        reach = Reach()
        keys = reach.keys
        for command in [each for each in commands if each[0] is not plain or each[5] not in recent]:
            kind, ranges = command.kind, len(reach.ranges)
            if kind is CommandKind.TRANSACTION or kind is CommandKind.RANGE_TRANSACTION:
                reach.add(transaction_in(command))
                if len(reach.ranges) > ranges and kind is CommandKind.TRANSACTION:
                    raise Corruption("a transaction with ranges is not marked as a range transaction")
            elif kind is plain or kind is CommandKind.DELETE:
                keys.append(command.key)
            elif kind is CommandKind.COPY_KEYS:
                keys += [each.key for each in decode_copied_keys(command.value).pairs]
            elif kind is CommandKind.COPY_REVISIONS:
                for transaction in decode_copied_revisions(command.value).transactions:
                    reach.add(transaction)
        return keys

    def apply(self, command: Command, entry: Entry) -> Result:
        """Apply one command of `entry`. Return an `Effect`, a `Grant`, a `Refusal`, or None."""
        keyspace = self.keyspace
        if command.kind is CommandKind.TRANSACTION or command.kind is CommandKind.RANGE_TRANSACTION:
            return keyspace.transact(transaction_in(command))
        match command.kind:
            case CommandKind.PUT:
                keyspace.put(command.key, command.value)
            case CommandKind.DELETE:
                keyspace.delete(command.key)
            case CommandKind.COMPACT:
                return self._compact(decode_revision(command.value))
            case CommandKind.RAISE_REVISION:
                keyspace.revision = max(keyspace.revision, decode_revision(command.value))
            case CommandKind.COPY_KEYS:
                return self._copy_keys(decode_copied_keys(command.value))
            case CommandKind.COPY_REVISIONS:
                return self._copy_revisions(decode_copied_revisions(command.value))
            case _:
                return self._apply_to_leases(command, entry)
        return None

    def _apply_to_leases(self, command: Command, entry: Entry) -> Result:
        keyspace = self.keyspace
        match command.kind:
            case CommandKind.GRANT_LEASE:
                grant = decode_grant(command.value)
                return grant if keyspace.leases.grant(*grant, entry.index) else Refusal.LEASE_EXISTS
            case CommandKind.REVOKE_LEASE:
                return keyspace.end_lease(decode_revocation(command.value)) or Refusal.NO_LEASE
            case CommandKind.EXPIRE_LEASES | CommandKind.RECORD_REMAINING:
                term, leases = decode_decision(command.value)
                if term != entry.term:
                    return Refusal.OTHER_TERM
                for lease, granted_at, remaining_seconds in leases:
                    known = keyspace.leases.times.get(lease)
                    if known is None or known.granted_at != granted_at:
                        continue
                    if command.kind is CommandKind.EXPIRE_LEASES:
                        keyspace.end_lease(lease)
                    else:
                        keyspace.leases.record_remaining(lease, remaining_seconds)
            case _:
                raise Corruption(f"{command.kind.name} is not a keyspace command")
        return None

    def _copy_keys(self, copied: CopiedKeys) -> Refusal | None:
        """Start or continue copying the initial keys of another store."""
        keyspace = self.keyspace
        if self.revisions not in (Revisions(FIRST_REVISION, 0), Revisions(copied.revision, copied.revision)):
            return Refusal.OTHER_REVISION
        if any(each.lease and each.lease not in keyspace.leases.times for each in copied.pairs):
            return Refusal.NO_LEASE
        keyspace.copy(copied)
        self._has_copied = True
        self._compacted_bytes = keyspace.history.size_bytes
        return None

    def _copy_revisions(self, copied: CopiedRevisions) -> Refusal | None:
        """Replay revisions of another store atomically."""
        keyspace = self.keyspace
        if copied.first_revision != keyspace.revision + 1:
            return Refusal.OTHER_REVISION
        puts = [each for _, changes, _ in copied.transactions for each in changes if isinstance(each, Put)]
        if any(each.lease and each.lease not in keyspace.leases.times for each in puts):
            return Refusal.NO_LEASE
        for revision, transaction in enumerate(copied.transactions, copied.first_revision):
            keyspace.transact(transaction)
            # Advance even without a net change, as when the source put and deleted a key in one revision.
            keyspace.revision = revision
        return None

    def _compact(self, revision: int) -> Refusal | None:
        keyspace = self.keyspace
        if revision > keyspace.revision:
            return Refusal.FUTURE
        if revision <= keyspace.compacted_revision:
            return Refusal.COMPACTED
        keyspace.compacted_revision = revision
        self._remove_history(revision)
        return None

    def _remove_history(self, revision: int) -> None:
        """Remove the history before the compacted revision: by range if possible, and the rest by a sweep."""
        self._compacted_bytes = history_bytes_before(self._records, revision + self._compacts_fully)
        remove_changes(self._records, self._batch, revision)
        if self._compacts_fully and revision == self.keyspace.revision:
            self._batch.delete_range(DELETED, GARBAGE)
            self._sweep = Sweep(revision, GARBAGE)
        elif self._sweep is None:
            self._sweep = Sweep(revision)
        # The sweep may have to wait until all keys are converted, and a restart must not forget it.
        self._batch.put(SWEEP_KEY, self._sweep.encode())

    def end(self, last: Batch) -> None:
        """Complete the batch and do one page of maintenance. `last` is the final batch, which is never staged."""
        batch = self._batch
        if self._unconverted is not None:
            if self._unconverted.convert_page(batch):
                batch.put(UNCONVERTED_KEY, self._unconverted.next_key)
            else:
                batch.delete(UNCONVERTED_KEY)
                self._unconverted = None
        elif self._sweep is not None:
            found, compacted = self._found_revision, self.keyspace.compacted_revision
            sweep = sweep_page(self._records, last, self._sweep, found, compacted, is_full=self._compacts_fully)
            self._sweep = sweep
            self.keyspace.deletions += PAGE_RECORDS
            if sweep is None:
                batch.delete(SWEEP_KEY)
            else:
                batch.put(SWEEP_KEY, sweep.encode())
        self.keyspace.finish()
        if self._unconverted is None:
            self.keyspace.versions.records = self._records

    def report_changes(self, ranges: RangeCache, on_changes: Callable[[Iterator[Change] | Span, int], None]) -> None:
        """Report the last write's removed leases and key changes to the caches and callbacks."""
        self.leases.drop_ended()
        changes = self.keyspace.history.recorded
        found = self.keyspace.history.take_changes()
        if isinstance(found, Span) or self._has_copied:
            ranges.forget()
            self.recent.forget()
        else:
            ranges.note(changes)
            self.recent.note(changes)
        self._has_copied = False
        on_changes(found, self.keyspace.revision)


def _all(records: Records, prefix: bytes) -> Iterable[tuple[bytes, bytes]]:
    return records.scan(prefix, bytes([prefix[0] + 1]))
