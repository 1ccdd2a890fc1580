"""Replay of the committed log on the reference model, whose results the nodes must match.

The log gives the order of all writes, so no search is needed. Responses and watch events are compared with the model at
their revisions (`meteora.testing.answers`, `meteora.testing.watchers`).
"""

from collections.abc import Callable, Sequence
from typing import NoReturn

from meteora.features import LEVEL_OF_REVISIONS
from meteora.raft.entry import Entry, EntryKind
from meteora.state.command import Command, CommandKind, decode_batch
from meteora.state.keyspace.effects import Refusal
from meteora.state.keyspace.lease_commands import decode_decision, decode_grant, decode_revocation
from meteora.state.keyspace.records import decode_revision
from meteora.state.keyspace.store import Result
from meteora.state.keyspace.transaction import Delete, Put, Transaction, decode
from meteora.state.result import Applied, Outcome, WriteResult
from meteora.testing.keyspace import Done, Model


class Replay:
    """The keyspace that results from the committed log."""

    def __init__(self, fail: Callable[[str, str], NoReturn]) -> None:
        """Start with an empty keyspace. `fail` raises `Violation`, given an invariant's name and details."""
        self.fail = fail
        self.model: Model | None = None
        """The reference model; None until the feature level supports revisions."""
        self.undos = 0
        """Number of acknowledged undos that created a revision and were checked against the model."""
        self._index = 0
        """The index of the last applied entry."""
        self._values: dict[bytes, bytes] = {}
        """The keyspace until the feature level supports revisions."""
        self._granted_at: dict[int, int] = {}
        """The log index at which each lease was granted."""
        self._applied: list[tuple[Entry, Sequence[Applied]]] = []

    def until(self, index: int, fail: Callable[[str, str], NoReturn]) -> "Replay":
        """Return a new replay up to `index`, from which a restored or recovered cluster continues."""
        earlier = Replay(fail)
        for entry, results in self._applied:
            if entry.index <= index:
                earlier.follow([entry], results)
        return earlier

    @property
    def revision(self) -> int:
        """The latest revision; 0 until the feature level supports revisions."""
        return 0 if self.model is None else self.model.revision

    def follow(self, entries: Sequence[Entry], results: Sequence[Applied]) -> None:
        """Apply new entries to the model, and compare its results with the node's."""
        of_commands = iter(results)
        for entry in entries:
            if entry.kind is EntryKind.COMMAND and entry.data:
                commands = decode_batch(entry.data)
                found = [next(of_commands) for _ in commands]
                if entry.index > self._index:
                    self._apply(entry, commands, found)
                    self._applied.append((entry, found))
            self._index = max(self._index, entry.index)

    def _apply(self, entry: Entry, commands: Sequence[Command], results: Sequence[Applied]) -> None:
        model = self.model
        for command, (_, _, outcome, result) in zip(commands, results, strict=True):
            if outcome is not Outcome.APPLIED:
                continue
            if model is None:
                self._do_without_revisions(command)
                expected = WriteResult(entry.index)
            else:
                effect = self._transact(model, command) or self._do_to_leases(model, command, entry)
                expected = WriteResult(entry.index, model.revision, effect)
            if result is None or result._replace(replaced=None, command_value=None) != expected:
                what = f"{command.kind.name} at {entry.index} returned {result}, but the model returned {expected}"
                self.fail("command results match the model", what)

    def _do_without_revisions(self, command: Command) -> None:
        match command.kind:
            case CommandKind.PUT:
                self._values[command.key] = command.value
            case CommandKind.DELETE:
                self._values.pop(command.key, None)
            case CommandKind.RAISE_LEVEL if command.value[0] >= LEVEL_OF_REVISIONS:
                self.model = Model(old=self._values)

    def _transact(self, model: Model, command: Command) -> Result:
        match command.kind:
            case CommandKind.PUT:
                model.transact(Transaction((), (Put(command.key, command.value),), ()))
            case CommandKind.DELETE:
                model.transact(Transaction((), (Delete(command.key),), ()))
            case CommandKind.TRANSACTION | CommandKind.RANGE_TRANSACTION:
                done = model.transact(decode(command.value))
                return done.effect if isinstance(done, Done) else done
            case CommandKind.RAISE_REVISION:
                model.skip_to(decode_revision(command.value))
            case CommandKind.COMPACT:
                return model.compact(decode_revision(command.value))
        return None

    def _do_to_leases(self, model: Model, command: Command, entry: Entry) -> Result:
        match command.kind:
            case CommandKind.GRANT_LEASE:
                grant = decode_grant(command.value)
                if grant.lease in model.leases:
                    return Refusal.LEASE_EXISTS
                model.leases.add(grant.lease)
                self._granted_at[grant.lease] = entry.index
                return grant
            case CommandKind.REVOKE_LEASE:
                lease = decode_revocation(command.value)
                return model.end_lease(lease) if lease in model.leases else Refusal.NO_LEASE
            case CommandKind.EXPIRE_LEASES | CommandKind.RECORD_REMAINING:
                term, leases = decode_decision(command.value)
                if term != entry.term:
                    return Refusal.OTHER_TERM
                for lease, granted_at, _ in leases if command.kind is CommandKind.EXPIRE_LEASES else ():
                    if lease in model.leases and self._granted_at[lease] == granted_at:
                        model.end_lease(lease)
        return None
