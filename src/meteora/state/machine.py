"""The state machine, which applies committed entries to the state database in order.

Rule: one `WriteBatch` holds everything that its entries change: data, sessions, membership, the rolling hash, and the
applied index and term. All records are in one column family. After a crash, the database is therefore exactly at its
applied index, and replaying the log from there gives the same state as without the crash.

The exception is a long-running command, which may affect any number of keys. Its history is written in advance (see
`meteora.state.keyspace.staging`). `apply_long` does this on a thread, while the event loop keeps running but applies
nothing else.

See `meteora.state.database` for the threads, and `meteora.state.installation` for how a snapshot replaces the state.

An error raised during apply is not a client error. It indicates a storage problem, an outdated release or a bug, so the
node stops. After a storage error or `ReleaseTooOld`, every later `apply` raises the same error.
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
"""Soft limit on the bytes of entries per write. A write holds the GIL for about 3 ms per MiB."""

RARE: Final = frozenset(
    {CommandKind.RAISE_LEVEL, CommandKind.CHANGE_USERS, CommandKind.SET_ALARM, CommandKind.MARK_TIME}
)
"""Command kinds that the state machine applies itself, outside the keyspace."""

# Twice as fast as the class constructor (see `meteora.state.command`).
_new = tuple.__new__


class _BuiltBatch(NamedTuple):
    """An unwritten batch with the results of its entries."""

    batch: WriteBatch
    effects: list[bytes]
    """The result of each entry, for the rolling hash."""
    results: list[Applied]


class StateMachine:
    """The state at `applied_index`. Not thread-safe: once the event loop runs, call it only from the loop."""

    _store: KeyspaceStore | LegacyStore
    """The key store for the current feature level."""
    _revisions: Revisions | None
    _sessions: Sessions
    _rolling_hash: RollingHash
    applied_index: int
    applied_term: int
    membership: bytes
    """The encoded membership at `applied_index`, or empty if the state has none."""
    level: int
    """The feature level of the cluster."""
    alarms: frozenset[int]
    """Ids of the members for which a client has raised an alarm."""
    timeline: Timeline

    def __init__(self, database: StateDatabase) -> None:
        """Load the state from `database`. Raises `Corruption`, `DiskFailure`, or `ReleaseTooOld`."""
        self.database = database
        self.reader = Reader(database)
        self.batches = Batches()
        """The encoder for the commands that this node proposes."""
        self.users = Users()
        """The authentication state. It is updated in place, so references to it stay valid."""
        self.on_lease: Callable[[int, Lease | None], None] = ignore_lease
        """Callback for each lease that a command changes. It receives None if the lease was revoked or expired."""
        self.on_changes: Callable[[Iterator[KeyChange] | Span, int], None] = _ignore
        """Callback after each batch of entries is written, at feature level 2 or later. It receives the key changes (or
        their `Span`, for a long-running command) and the latest revision.
        """
        self.on_replaced: Callable[[], None] = lambda: None
        """Called when `adopt` has replaced the state."""
        state = load_state(database.path, database.rocks)
        if state.keyspace is not None:
            remove_staged(database.rocks, database.new_batch, state.keyspace.revisions.latest)
        self._begin_with(state)
        database.begin_at(self.applied_index)

    @classmethod
    def open(cls, path: Path) -> Self:
        """Open or create the state in the directory `path`. This call blocks.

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
        """Switch to the newer `state` immediately, then remove the old state.

        The log must already refer to `state` (see `meteora.state.installation`). Raises `InvariantViolation` if `state`
        is older, or `DiskFailure` if the old state can't be removed.
        """
        ensure(
            state.index >= self.applied_index, f"a state at {state.index} can't replace the one at {self.applied_index}"
        )
        old = self.database.replace(state)
        self._begin_with(state)
        self.on_replaced()
        await self.database.discard(*old)

    def close(self) -> None:
        """Flush and close the database. This call blocks."""
        self.database.close()

    def checkpoints(self) -> list[Checkpoint]:
        """Return checksums of this state at some indexes, for comparison with other replicas."""
        return self._rolling_hash.checkpoints()

    # Applying

    def apply(self, entries: Sequence[Entry], *, defer_long: bool = False, max_seconds: float = inf) -> list[Applied]:
        """Apply consecutive command entries, starting at `applied_index + 1`. Return each command's result in order.

        With `defer_long`, stop before an entry that would block the event loop, which the caller then passes to
        `apply_long`. Except for the first, no write starts after `max_seconds`. `applied_index` shows how far the call
        got.

        Raises `InvariantViolation` for an unexpected entry. Raises `Corruption` for an unreadable batch,
        `ReleaseTooOld`, `DiskFull` or `DiskFailure`, and these four errors are permanent.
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
                elif defer_long:
                    self.reader.revisions = None
                    self.database.begin_long_write()
                    break
                else:
                    results += self._commit_batch(run, self._build_long_batch(store, run, Unthrottled()))
        return results

    async def apply_long(self, entry: Entry) -> list[Applied] | None:
        """Apply the entry that `apply` deferred, on a thread. Nothing else may be applied until this returns.

        Return None if `abandon_long` was called. Otherwise the result and errors are the same as for `apply`.
        """
        assert isinstance(self._store, KeyspaceStore)
        with self.database.failure:
            built = await self.database.run_long_write(partial(self._build_long_batch, self._store, (entry,)))
            if built is None:
                return None
            return self._commit_batch((entry,), built)

    @property
    def is_applying_long(self) -> bool:
        """Whether an entry deferred to `apply_long` is pending or being applied."""
        return self.database.has_long_write

    def abandon_long(self) -> None:
        """Cancel `apply_long`, if pending. After a cancellation, the state can only be closed or replaced."""
        self.database.abandon_long_write()

    def _next_run(self, entries: Sequence[Entry], position: int) -> Sequence[Entry]:
        """Return the entries from `position` on that go into one write: at least one, and only whole entries."""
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
        """Whether legacy key conversion or cleanup after a compaction is pending. Each command entry advances it."""
        return self._store.has_work

    def revisions(self) -> Revisions | None:
        """Return the latest revision and the compacted revision, or None below feature level 2."""
        return self._revisions

    @property
    def history_size(self) -> HistorySize:
        """The size of the key history, which is zero below feature level 2."""
        return self._store.history_size

    @property
    def puts(self) -> int:
        """See `Keyspace.puts`. Installing a snapshot resets the count."""
        return self._store.keyspace.puts if isinstance(self._store, KeyspaceStore) else 0

    @property
    def deletions(self) -> int:
        """See `Keyspace.deletions`. Installing a snapshot resets the count."""
        return self._store.keyspace.deletions if isinstance(self._store, KeyspaceStore) else 0

    @property
    def leases(self) -> Mapping[int, Lease]:
        """The leases by id. Empty below feature level 2."""
        return self._store.leases.times

    def leases_in(self, view: QueryView) -> Leases | None:
        """Return the in-memory leases for a cache view, or None for a disk view, which may be older."""
        return self._store.leases if isinstance(view, CachedView) else None

    def apply_membership(self, entry: Entry, membership: bytes) -> None:
        """Apply the next entry, a membership change, by storing `membership`. For errors, see `apply`."""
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
        """Stage a long-running entry's history, and return the batch with its other changes. This call blocks."""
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
        # Nearly all commands are plain puts. An enum member lookup costs as much as a function call.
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
        """Add the sessions, rolling hash and applied index to the batch, write it, and report its changes."""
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
    """Return whether the commands of one write, grouped by entry, should be applied on a thread."""
    first = commands[0]
    return bool(first) and first[0][0] in ALONE and keyspace.is_long(first[0])


def _add_records(batch: Batch, records: Iterable[tuple[bytes, bytes | None]]) -> None:
    for key, record in records:
        if record is None:
            batch.delete(key)
        else:
            batch.put(key, record)


def _ignore(changes: Iterator[KeyChange] | Span, revision: int) -> None:
    """Ignore the changes. This is the default `on_changes` callback."""
