"""The requests in a Raft log, in the form of etcd's model. The model derives from them what watches must see."""

from collections.abc import Iterable, Iterator
from typing import Any

from meteora.raft.entry import Entry, EntryKind
from meteora.state.command import Command, CommandKind, decode_batch, transaction_in
from meteora.state.keyspace.lease_commands import decode_grant, decode_revocation
from meteora.state.keyspace.records import decode_revision
from meteora.state.keyspace.transaction import (
    Compare,
    Delete,
    Operation,
    Put,
    Read,
    Relation,
    Target,
    Transaction,
    alone,
)
from meteora.state.result import Outcome
from meteora.state.sessions import Sessions

OWN_KINDS = (CommandKind.RAISE_LEVEL, CommandKind.RECORD_REMAINING, CommandKind.MARK_TIME)
"""The leader's commands that change no key."""

EXPECTED = {
    (Target.MOD_REVISION, Relation.EQUAL): "ExpectedRevision",
    (Target.VERSION, Relation.EQUAL): "ExpectedVersion",
}


def requests_in(entries: Iterable[Entry]) -> Iterator[dict[str, Any]]:
    """Yield each request once: the log may have several attempts of a node to forward it."""
    sessions = Sessions()
    for entry in entries:
        if entry.kind is EntryKind.COMMAND and entry.data:
            for command in decode_batch(entry.data):
                is_applied = not command.client_id or sessions.judge(command) is Outcome.APPLIED
                if is_applied and command.kind not in OWN_KINDS:
                    yield _request(command)


def _request(command: Command) -> dict[str, Any]:
    match command.kind:
        case CommandKind.PUT:
            return _transaction(alone(Put(command.key, command.value)))
        case CommandKind.DELETE:
            return _transaction(alone(Delete(command.key)))
        case CommandKind.TRANSACTION | CommandKind.RANGE_TRANSACTION:
            return _transaction(transaction_in(command))
        case CommandKind.COMPACT:
            return {"Type": "compact", "Compact": {"Revision": decode_revision(command.value)}}
        case CommandKind.GRANT_LEASE:
            return {"Type": "leaseGrant", "LeaseGrant": {"LeaseID": decode_grant(command.value).lease}}
        case CommandKind.REVOKE_LEASE:
            return {"Type": "leaseRevoke", "LeaseRevoke": {"LeaseID": decode_revocation(command.value)}}
    raise AssertionError(f"no client has sent {command}")


def _transaction(transaction: Transaction) -> dict[str, Any]:
    parts = {
        "Conditions": [_condition(each) for each in transaction.compares],
        "OperationsOnSuccess": [_operation(each) for each in transaction.success],
        "OperationsOnFailure": [_operation(each) for each in transaction.failure],
    }
    return {"Type": "txn", "Txn": parts}


def _condition(compare: Compare) -> dict[str, Any]:
    return {"Key": compare.key.decode(), EXPECTED[compare.target, compare.relation]: compare.number}


def _operation(operation: Operation) -> dict[str, Any]:
    match operation:
        case Put(key, value, lease):
            put = {"Key": key.decode(), "Value": {"Value": value.decode()}, "LeaseID": lease}
            return {"Type": "put-operation", "Put": put}
        case Delete(key, b""):
            return {"Type": "delete-operation", "Delete": {"Key": key.decode()}}
        case Read():
            return {"Type": "range-operation"}
    raise AssertionError(f"no client has sent {operation}")
