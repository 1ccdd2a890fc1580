"""The keys of a state machine at feature levels 0 and 1: plain values, without revisions, leases or caches.

Rule: the behavior at these levels is frozen. Members that run earlier releases must compute the same records and the
same rolling hash.
"""

from collections.abc import Callable, Sequence

from meteora.features import LEVEL_OF_REVISIONS
from meteora.raft.entry import Entry
from meteora.state.command import Command, CommandKind
from meteora.state.keyspace.database import Batch, Database
from meteora.state.keyspace.leases import Leases
from meteora.state.keyspace.store import HistorySize, KeyspaceStore
from meteora.state.records import USER_PREFIX
from meteora.state.result import Applied, Outcome, WriteResult, encode_outcome


class LegacyStore:
    """The substitute for `KeyspaceStore` below feature level 2. It never has leases."""

    def __init__(self, records: Database) -> None:
        self._records = records
        self.revisions: None = None
        self.history_size = HistorySize(0, 0)
        self.has_work = False
        self.leases = Leases({}, ())

    def at_level(self, level: int, batch: Batch) -> "LegacyStore | KeyspaceStore":
        """Return the store for a higher feature level."""
        return KeyspaceStore.create(self._records, batch, level) if level >= LEVEL_OF_REVISIONS else self


def build_legacy_batch(
    batch: Batch,
    entries: Sequence[Entry],
    commands_of: Callable[[Entry], list[Command]],
    judge: Callable[[Command], Outcome],
    apply_rare: Callable[[Command, Batch], Outcome],
) -> tuple[list[bytes], list[Applied]]:
    """Add the entries' changes to the write batch. Return each entry's effects, and each command's result."""
    effects: list[bytes] = []
    results: list[Applied] = []
    for entry in entries:
        not_done, result = b"", WriteResult(entry.index)
        # The no-op entry at the start of a leader's term has no data.
        for number, command in enumerate(commands_of(entry) if entry.data else []):
            outcome = judge(command) if command.client_id else Outcome.APPLIED
            if outcome is Outcome.APPLIED:
                if command.kind is CommandKind.PUT:
                    batch.put(USER_PREFIX + command.key, command.value)
                elif command.kind is CommandKind.DELETE:
                    batch.delete(USER_PREFIX + command.key)
                else:
                    outcome = apply_rare(command, batch)
            is_applied = outcome is Outcome.APPLIED
            if not is_applied:
                not_done += encode_outcome(number, outcome)
            results.append(Applied(command.client_id, command.sequence, outcome, result if is_applied else None))
        effects.append(not_done)
    return effects, results
