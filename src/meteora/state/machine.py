"""The state machine: it applies committed entries, in order, to the database of the state.

Rule: one `WriteBatch` holds all that its entries change: data, sessions, membership, the rolling hash over these, and
the applied index and term. All of it is in one column family. So after a crash the database has the state exactly at
its applied index, and applying the log from there on gives the same state as without the crash.

Some commands concern any number of keys. For these a thread writes most of the batch ahead (see
`meteora.state.keyspace.staging`), while the event loop goes on, and nothing else is applied.

The threads beneath are those of `meteora.state.database`. How the state is replaced by a snapshot, and stays in step
with the log, is told in `meteora.state.installation`.

An error while applying is no answer to a client. It is a fault of this disk, or of the code of all replicas: the node
stops, and each later `apply` raises the same error.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from itertools import chain
from math import inf
from pathlib import Path
from typing import Final, NamedTuple, Self

from meteora.errors import Corruption
from meteora.features import LEVEL_OF_BOUNDED_TRANSACTIONS, LEVEL_OF_RENEWALS, LEVEL_OF_TIMELINE, ensure_supported
from meteora.raft.entry import Entry, EntryKind, entries_bytes
from meteora.raft.errors import InvariantViolation, ensure
from meteora.state.alarms import ALARMS_KEY, decode_alarm_change, encode_alarms
from meteora.state.batches import Batches
from meteora.state.checksum import Checkpoint, RollingHash
from meteora.state.command import Command, CommandKind, begins_with_any
from meteora.state.database import StateDatabase
from meteora.state.kept_results import encode_effect, encode_result
from meteora.state.keyspace.database import Batch
from meteora.state.keyspace.effects import Effect
from meteora.state.keyspace.history import Span
from meteora.state.keyspace.leases import Leases, ignore_lease
from meteora.state.keyspace.reader import Reader
from meteora.state.keyspace.records import Change as KeyChange
from meteora.state.keyspace.records import Lease, encode_revision
from meteora.state.keyspace.staging import StagedBatch, remove_staged
from meteora.state.keyspace.store import ALONE, HistorySize, KeyspaceStore, Revisions
from meteora.state.keyspace.views import CachedView, QueryView
from meteora.state.legacy.conversion import FIRST_REVISION
from meteora.state.legacy.store import LegacyStore, build_legacy_batch
from meteora.state.records import (
    APPLIED_KEY,
    LEVEL_KEY,
    MEMBERSHIP_KEY,
    ROLLING_HASH_KEY,
    SESSIONS_DROPPED_KEY,
    State,
    encode_level,
    encode_position,
    load_state,
    session_key,
)
from meteora.state.result import Applied, Outcome, WriteResult, encode_outcome
from meteora.state.sessions import Sessions
from meteora.state.timeline import UNTIMED_KEY, Timeline, decode_clocks
from meteora.state.users import Change, Users
from meteora.storage.rocks import WriteBatch
from meteora.storage.throttle import Throttle, Unthrottled

BATCH_BYTES: Final = 1024 * 1024
"""Bytes of entries that go into one write: a write holds the GIL, for some 3 ms per mebibyte."""

RARE: Final = frozenset(
    {CommandKind.RAISE_LEVEL, CommandKind.CHANGE_USERS, CommandKind.SET_ALARM, CommandKind.MARK_TIME}
)
"""Commands that change no key."""

# As in `meteora.state.command`: half the time of the class's own constructor.
_new = tuple.__new__


class _BuiltBatch(NamedTuple):
    """The results of entries, before they are written."""

    batch: WriteBatch
    effects: list[bytes]
    """The result of each entry, for the rolling hash."""
    results: list[Applied]


class StateMachine:
    """The state at `applied_index`. Call it from one thread: that of the event loop, once it runs."""

    _store: KeyspaceStore | LegacyStore
    """The keys, in the form of the feature level."""
    _revisions: Revisions | None
    _sessions: Sessions
    _rolling_hash: RollingHash
    applied_index: int
    applied_term: int
    membership: bytes
    """The record that `apply_membership` last stored; empty if there was none."""
    level: int
    """The feature level of the cluster."""
    alarms: frozenset[int]
    """The members for which a program has raised an alarm."""
    timeline: Timeline

    def __init__(self, database: StateDatabase) -> None:
        """Begin with the state that is in `database`. Raises `Corruption`, `DiskFailure`, or `ReleaseTooOld`."""
        self.database = database
        self.reader = Reader(database)
        self.batches = Batches()
        """Encodes the commands that this node proposes."""
        self.users = Users()
        """Always the same object."""
        self.on_lease: Callable[[int, Lease | None], None] = ignore_lease
        """Called with each lease that a command changes, and with None if the lease has ended."""
        self.on_changes: Callable[[Iterator[KeyChange] | Span, int], None] = _ignore
        """Called after each write with its changes of keys, or where they are if there are many, and with the latest
        revision."""
        self.on_replaced: Callable[[], None] = lambda: None
        """Called when `adopt` has replaced the state."""
        state = load_state(database.path, database.rocks)
        if state.keyspace is not None:
            remove_staged(database.rocks, database.new_batch, state.keyspace.revisions.latest)
        self._begin_with(state)
        database.begin_at(self.applied_index)

    @classmethod
    def open(cls, path: Path) -> Self:
        """Open the state in the directory `path`, made if it isn't there; blocks.

        Raises `Corruption`, `DiskFull`, `DiskFailure`, or `ReleaseTooOld`.
        """
        database = StateDatabase.open(path)
        try:
            return cls(database)
        except BaseException:
            database.close()
            raise

    def _begin_with(self, state: State) -> None:
        self.applied_index, self.applied_term = state.index, state.term
        self.membership, self._sessions, self._rolling_hash, self.level = state[4:8]
        self.users.become(state.users)
        self.alarms = state.alarms
        self.timeline = state.timeline
        self._use(state.keyspace or LegacyStore(state.database))
        self._revisions = self.reader.revisions = self._store.revisions

    def _use(self, store: KeyspaceStore | LegacyStore) -> None:
        self._store = store
        store.leases.on_change = self._lease_changed
        if isinstance(store, KeyspaceStore):
            self.reader.follow(store)

    def _lease_changed(self, lease: int, times: Lease | None) -> None:
        self.on_lease(lease, times)

    async def adopt(self, state: State) -> None:
        """Go on with `state`, a newer one, from the instant of this call on; then remove the old one.

        The log must name it already (see `meteora.state.installation`). Raises `InvariantViolation` if `state` is
        older; `DiskFailure` if the old one can't be removed.
        """
        ensure(
            state.index >= self.applied_index, f"a state at {state.index} can't replace the one at {self.applied_index}"
        )
        old = self.database.replace(state)
        self._begin_with(state)
        self.on_replaced()
        await self.database.discard(*old)

    def close(self) -> None:
        """Flush and close the database; blocks."""
        self.database.close()

    def checkpoints(self) -> list[Checkpoint]:
        """Return checksums of this state at some indexes, for comparison with other replicas."""
        return self._rolling_hash.checkpoints()

    # Applying

    def apply(self, entries: Sequence[Entry], *, leaves_long: bool = False, max_seconds: float = inf) -> list[Applied]:
        """Apply commands: entries of that kind, of which the first comes after `applied_index`.

        With `leaves_long` it ends before an entry that would hold up the event loop. `applied_index` tells, and
        `apply_long` applies that entry. After `max_seconds`, it begins no further write.

        Returns what became of each command, in order. Raises `InvariantViolation` if other entries are due;
        `Corruption` if a batch can't be read, `ReleaseTooOld`, `DiskFull` or `DiskFailure`, and then ever after.
        """
        results: list[Applied] = []
        with self.database.failure:
            self._ensure_next(entries, EntryKind.COMMAND)
            position, until = 0, self.database.clock() + max_seconds
            while position < len(entries) and (not position or self.database.clock() < until):
                run = self._next_run(entries, position)
                position += len(run)
                store = self._store
                if isinstance(store, LegacyStore):
                    batch = self.database.new_batch()
                    built = build_legacy_batch(batch, run, self._commands, self._sessions.judge, self._apply_rare)
                    results += self._commit_batch(run, _BuiltBatch(batch, built[0], built[1]))
                elif not _is_long(store, commands := self._commands_of(run)):
                    batch = self.database.new_batch()
                    results += self._commit_batch(run, self._build_batch(store, batch, batch, run, commands))
                elif leaves_long:
                    self.reader.revisions = None
                    self.database.begin_long_write()
                    break
                else:
                    results += self._commit_batch(run, self._build_long_batch(store, run, Unthrottled()))
        return results

    async def apply_long(self, entry: Entry) -> list[Applied] | None:
        """Apply the next entry, which `apply` has left. Until this returns, nothing else may be applied.

        None if `abandon_long` was called. Else as `apply`.
        """
        assert isinstance(self._store, KeyspaceStore)
        with self.database.failure:
            built = await self.database.run_long_write(partial(self._build_long_batch, self._store, (entry,)))
            if built is None:
                return None
            return self._commit_batch((entry,), built)

    @property
    def is_applying_long(self) -> bool:
        """Whether `apply_long` is under way."""
        return self.database.has_long_write

    def abandon_long(self) -> None:
        """End `apply_long` soon. The state can only be closed or replaced then."""
        self.database.abandon_long_write()

    def _next_run(self, entries: Sequence[Entry], position: int) -> Sequence[Entry]:
        """The entries from `position` on that go into one write: one at least, and an entry is never split."""
        if self.has_work:
            return entries[position : position + 1]
        size_bytes = 0
        for end in range(position, len(entries)):
            data = entries[end].data
            size_bytes += len(data)
            is_alone = begins_with_any(data, ALONE)
            if end > position and (is_alone or size_bytes > BATCH_BYTES):
                return entries[position:end]
            if is_alone:
                return entries[position : end + 1]
        return entries[position:]

    @property
    def has_work(self) -> bool:
        """Whether a sweep or a conversion is unfinished. Each applied entry does a part of it."""
        return self._store.has_work

    def revisions(self) -> Revisions | None:
        """The latest revision, and the oldest that can be read; None below their feature level."""
        return self._revisions

    @property
    def history_size(self) -> HistorySize:
        """The size of the history of keys; nothing below the feature level of revisions."""
        return self._store.history_size

    @property
    def puts(self) -> int:
        """See `Keyspace.puts`. An installed snapshot begins at 0."""
        return self._store.keyspace.puts if isinstance(self._store, KeyspaceStore) else 0

    @property
    def deletions(self) -> int:
        """See `Keyspace.deletions`. An installed snapshot begins anew."""
        return self._store.keyspace.deletions if isinstance(self._store, KeyspaceStore) else 0

    @property
    def leases(self) -> Mapping[int, Lease]:
        """The leases by id; none below the feature level of revisions."""
        return self._store.leases.times

    def leases_in(self, view: QueryView) -> Leases | None:
        """Return the leases in memory, if they are those of a query's view. A view of the disk may be older."""
        return self._store.leases if isinstance(view, CachedView) else None

    def apply_membership(self, entry: Entry, membership: bytes) -> None:
        """Apply the membership change after `applied_index`: store the resulting `membership`. Raises as `apply`."""
        with self.database.failure:
            self._ensure_next((entry,), EntryKind.CONF_CHANGE)
            batch = self.database.new_batch()
            batch.put(MEMBERSHIP_KEY, membership)
            self._rolling_hash.take(entry, membership)
            self._write(batch, (entry,))
        self.membership = membership

    def _ensure_next(self, entries: Sequence[Entry], kind: EntryKind) -> None:
        term = self.applied_term
        for index, entry in enumerate(entries, self.applied_index + 1):
            if entry.index != index or entry.term < term or entry.kind is not kind:
                raise InvariantViolation(
                    f"can't apply {entry.kind.name} entry {entry.index}@{entry.term}: expected {kind.name} entry "
                    f"{index} of term {term} or later"
                )
            term = entry.term

    def _build_long_batch(self, keyspace: KeyspaceStore, entries: Sequence[Entry], throttle: Throttle) -> _BuiltBatch:
        """Write a long entry's history ahead, and return the batch with its other changes. Blocks, for long."""
        last = self.database.new_batch()
        with self.database.staging(throttle) as stage:
            ahead = StagedBatch(last, self.database.new_batch, stage)
            return self._build_batch(keyspace, last, ahead, entries, self._commands_of(entries), step=throttle.step)

    def _build_batch(
        self,
        keyspace: KeyspaceStore,
        last: WriteBatch,
        batch: Batch,
        entries: Sequence[Entry],
        commands: list[list[Command]],
        *,
        step: Callable[[], None] | None = None,
    ) -> _BuiltBatch:
        """Add the entries' changes to the write batch."""
        # Nearly all commands are plain puts. To find a member of an enum takes as long as a call.
        judge, put, plain, applied = self._sessions.judge, keyspace.keyspace.put, CommandKind.PUT, Outcome.APPLIED
        results: list[Applied] = []
        effects_of_entries = []
        keyspace.keyspace.is_bounded = self.level >= LEVEL_OF_BOUNDED_TRANSACTIONS
        keyspace.begin(batch, chain.from_iterable(commands), step)
        for entry, of_entry in zip(entries, commands, strict=True):
            first, index = len(results), entry.index
            effects: list[bytes] = []
            for command in of_entry:
                kind, client_id, sequence, _, _, key, value, keeps_result, _ = command
                outcome, result = judge(command) if client_id else applied, None
                if outcome is applied:
                    if kind is plain and not keeps_result:
                        result = _new(WriteResult, (index, put(key, value), None, keyspace.keyspace.replaced, None))
                    elif kind in RARE:
                        outcome = self._apply_rare(command, batch)
                        result = WriteResult(index, keyspace.revisions.latest)
                    else:
                        result = self._apply_to_keys(keyspace, command, entry)
                        if result.effect is not None:
                            effects.append(encode_effect(result.effect))
                if outcome is not applied:
                    effects.append(encode_outcome(len(results) - first, outcome))
                results.append(_new(Applied, (client_id, sequence, outcome, result)))
            keyspace.keyspace.history.end_record()
            effects_of_entries.append(b"".join((*effects, encode_revision(keyspace.revisions.latest))))
        keyspace.end(last)
        return _new(_BuiltBatch, (last, effects_of_entries, results))

    def _apply_to_keys(self, keyspace: KeyspaceStore, command: Command, entry: Entry) -> WriteResult:
        before = keyspace.keyspace.revision
        effect = keyspace.apply(command, entry)
        revision = keyspace.keyspace.revision
        if command.keeps_result:
            self._sessions.keep_result(command, encode_result(command, revision, effect))
        is_transaction = command.kind is CommandKind.TRANSACTION and isinstance(effect, Effect)
        replaced = keyspace.keyspace.replaced if is_transaction else None
        if command.kind is CommandKind.DELETE and revision == before:
            replaced = []
        return _new(
            WriteResult, (entry.index, revision, effect, replaced, command.value if command.keeps_result else None)
        )

    def _commit_batch(self, entries: Sequence[Entry], built: _BuiltBatch) -> list[Applied]:
        """Add the entries to the rolling hash, write their batch, and return their results."""
        for entry, effects in zip(entries, built.effects, strict=True):
            self._rolling_hash.take(entry, effects)
        self._write(built.batch, entries)
        return built.results

    def _apply_rare(self, command: Command, batch: Batch) -> Outcome:
        if command.kind is CommandKind.RAISE_LEVEL:
            self._raise_level(command.value, batch)
            return Outcome.APPLIED
        if command.kind is CommandKind.SET_ALARM:
            member, is_raised = decode_alarm_change(command.value)
            self.alarms = self.alarms | {member} if is_raised else self.alarms - {member}
            batch.put(ALARMS_KEY, encode_alarms(self.alarms))
            return Outcome.APPLIED
        if command.kind is CommandKind.MARK_TIME:
            self._mark_time(command.value, batch)
            return Outcome.APPLIED
        change = Change.decode(command.value)
        if self.level >= LEVEL_OF_RENEWALS:
            change = self.users.without_late_renewals(change)
        records = self.users.apply(change)
        _add_records(batch, records or ())
        return Outcome.REFUSED if records is None else Outcome.APPLIED

    def _mark_time(self, value: bytes, batch: Batch) -> None:
        revisions = self._store.revisions
        if revisions is None:
            raise Corruption("can't record the time of a revision in a state without revisions")
        _add_records(batch, self.timeline.add(decode_clocks(value), revisions, self.history_size.recorded_bytes))

    def _raise_level(self, value: bytes, batch: Batch) -> None:
        if len(value) != 1:
            raise Corruption(f"{value.hex()} is not a feature level: it was written by another release")
        ensure_supported(value[0], "the log")
        begins_timeline = self.level < LEVEL_OF_TIMELINE <= value[0]
        self.level = max(self.level, value[0])
        batch.put(LEVEL_KEY, encode_level(self.level))
        self._use(self._store.at_level(self.level, batch))
        revisions = self._store.revisions
        if begins_timeline and revisions is not None and revisions.latest > FIRST_REVISION:
            self.timeline.untimed = revisions.latest
            batch.put(UNTIMED_KEY, encode_revision(revisions.latest))

    def _commands_of(self, entries: Sequence[Entry]) -> list[list[Command]]:
        return [self._commands(entry) if entry.data else [] for entry in entries]

    def _commands(self, entry: Entry) -> list[Command]:
        try:
            return self.batches.decode(entry.data)
        except Corruption as error:
            raise Corruption(f"entry {entry.index}@{entry.term} can't be applied: {error}") from error

    def _write(self, batch: WriteBatch, entries: Sequence[Entry]) -> None:
        """Write the batch together with what goes with the last of its entries."""
        last = entries[-1]
        changes = self._sessions.take_changes()
        if changes.dropped:
            batch.put(SESSIONS_DROPPED_KEY, b"")
        for client_id in changes.dropped:
            batch.delete(session_key(client_id))
        for client_id, record in changes.records:
            batch.put(session_key(client_id), record)
        for key, kept in self._sessions.results.take_changes().items():
            if kept is None:
                batch.delete(key)
            else:
                batch.put(key, kept)
        rolling_hash = self._rolling_hash.record()
        if rolling_hash is not None:
            batch.put(ROLLING_HASH_KEY, rolling_hash)
        self._revisions = self.reader.revisions = self._store.revisions
        batch.put(APPLIED_KEY, encode_position(last.index, last.term, self.level, self._revisions))
        self.database.write(batch, last.index, entries_bytes(entries))
        self.applied_index, self.applied_term = last.index, last.term
        if isinstance(self._store, KeyspaceStore):
            self._store.report_changes(self.reader.ranges, self.on_changes)


def _is_long(keyspace: KeyspaceStore, commands: list[list[Command]]) -> bool:
    """Return whether the commands of one write, entry by entry, are work for a thread."""
    first = commands[0]
    return bool(first) and first[0][0] in ALONE and keyspace.is_long(first[0])


def _add_records(batch: Batch, records: Iterable[tuple[bytes, bytes | None]]) -> None:
    for key, record in records:
        if record is None:
            batch.delete(key)
        else:
            batch.put(key, record)


def _ignore(changes: Iterator[KeyChange] | Span, revision: int) -> None:
    """Nobody watches."""
