"""Validation of forwarded proposals before the leader appends them.

A replica stops if it cannot apply an entry. Without validation, one faulty or malicious member could stop all replicas.

Rule: accepted proposals can be applied by every release that the cluster's feature level allows.
"""

from collections.abc import Callable, Mapping
from typing import Final

from meteora.config import HIGHEST_MAX_REQUEST_BYTES, MAX_KEY_BYTES
from meteora.errors import Corruption
from meteora.features import LEVEL_OF_COUNTS, LEVEL_OF_REVISIONS, LEVEL_OF_UNDO, LEVEL_OF_USERS
from meteora.state.alarms import decode_alarm_change
from meteora.state.command import COMMAND_OVERHEAD_BYTES, Command, CommandKind, decode_batch
from meteora.state.keyspace.copying import decode_copied_keys, decode_copied_revisions
from meteora.state.keyspace.lease_commands import decode_grant, decode_revocation
from meteora.state.keyspace.records import decode_revision
from meteora.state.keyspace.store import ALONE
from meteora.state.keyspace.transaction import Reach, Transaction, decode, may_change_twice
from meteora.state.users import Change

MAX_PROPOSAL_BYTES: Final = 1 + COMMAND_OVERHEAD_BYTES + MAX_KEY_BYTES + HIGHEST_MAX_REQUEST_BYTES
"""Maximum bytes in a forwarded batch. A much larger entry could not be replicated."""


_VALUE_DECODERS: Final[Mapping[CommandKind, Callable[[bytes], object]]] = {
    CommandKind.TRANSACTION: decode,
    CommandKind.RANGE_TRANSACTION: decode,
    CommandKind.COMPACT: decode_revision,
    CommandKind.GRANT_LEASE: decode_grant,
    CommandKind.REVOKE_LEASE: decode_revocation,
    CommandKind.SET_ALARM: decode_alarm_change,
    CommandKind.COPY_KEYS: decode_copied_keys,
    CommandKind.COPY_REVISIONS: decode_copied_revisions,
}
"""Value decoders for the level 2 commands that followers may propose. Each raises `Corruption` for an invalid value."""


def refusal_of(batch: bytes, level: int) -> str:
    """Return why a forwarded batch must be rejected at this feature level, or an empty string if it is valid."""
    if len(batch) > MAX_PROPOSAL_BYTES:
        return f"a batch of {len(batch)} bytes exceeds the limit of {MAX_PROPOSAL_BYTES}"
    try:
        commands = decode_batch(batch)
        for command in commands:
            if command.keeps_result and level < LEVEL_OF_REVISIONS:
                raise Corruption(f"storing a command's result is not supported at feature level {level}")
            # Puts and deletes are valid with any content.
            if command[0] is not CommandKind.PUT and command[0] is not CommandKind.DELETE:
                _ensure_applicable(command, level)
                if command.kind in ALONE and len(commands) > 1:
                    raise Corruption(f"{command.kind.name} must be the only command in its entry")
    except Corruption as error:
        return str(error)
    return "" if commands else "the batch has no commands"


def _ensure_applicable(command: Command, level: int) -> None:
    """Raise `Corruption` unless a follower may propose this command at this level. Not for puts or deletes."""
    if command.kind in _VALUE_DECODERS and level >= LEVEL_OF_REVISIONS:
        decoded = _VALUE_DECODERS[command.kind](command.value)
        if isinstance(decoded, Transaction):
            _ensure_transaction(decoded, command.kind, level)
        return
    if command.kind is not CommandKind.CHANGE_USERS:
        raise Corruption(f"a follower can't propose {command.kind.name}")
    if level < LEVEL_OF_USERS:
        raise Corruption(f"{command.kind.name} is not supported at feature level {level}")
    # Require the canonical encoding. Unknown or duplicate fields could be nested so deeply that they parse here but
    # exceed the recursion limit on a deeper stack.
    if Change.decode(command.value).encode() != command.value:
        raise Corruption("an authentication change has extra fields or is not canonically encoded")


def _ensure_transaction(transaction: Transaction, kind: CommandKind, level: int) -> None:
    """Raise `Corruption` unless the transaction is valid for its command kind and this feature level."""
    if kind is CommandKind.TRANSACTION and Reach(transaction).ranges:
        raise Corruption("a transaction with ranges is not marked as a range transaction")
    if level < LEVEL_OF_COUNTS and Reach(transaction).has_counts:
        raise Corruption(f"a count compare is not supported at feature level {level}")
    if level < LEVEL_OF_UNDO and Reach(transaction).has_last_changes:
        raise Corruption(f"a last-change compare is not supported at feature level {level}")
    if may_change_twice(transaction):
        raise Corruption("a transaction changes a key twice")
