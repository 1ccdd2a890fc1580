"""Mistakes about undo."""

from collections.abc import Iterable
from typing import Any

from meteora.node.requests.keyspace_changes import KeyspaceChanges
from meteora.server.services.meteora import history_service
from meteora.state.command import CommandKind
from meteora.state.keyspace import undo
from meteora.state.keyspace.reads import View
from meteora.state.keyspace.transaction import Transaction, decode, encode
from meteora.state.result import WriteResult
from tests.simulation.patches import Mutant, instead


def _without_compares(steps: Iterable[undo.Step], planned_at: int, view: View) -> Transaction:
    return undo.transaction_of(steps, planned_at, view)._replace(compares=())


async def _in_two_writes(
    changes: KeyspaceChanges, kind: CommandKind, value: bytes, deadline: float, *rest: Any, **options: Any
) -> WriteResult:
    if kind is CommandKind.RANGE_TRANSACTION and len((whole := decode(value)).success) > 1:
        await _write(changes, kind, encode(Transaction(whole.compares[:1], whole.success[:1], ())), deadline, None)
        value = encode(Transaction(whole.compares[1:], whole.success[1:], ()))
    return await _write(changes, kind, value, deadline, *rest, **options)


_write = KeyspaceChanges.write

UNDO_MUTANTS: dict[str, Mutant] = {
    "looks for the conflicts of an undo only before it proposes": instead(
        history_service, "transaction_of", _without_compares
    ),
    "makes an undo in two writes": instead(KeyspaceChanges, "write", _in_two_writes),
    "brings back keys that had a lease": instead(undo, "lease_of", lambda record: 0),
}
"""Each by what it does wrong."""
