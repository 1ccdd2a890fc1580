"""Commands and their encoding in a log entry.

An entry with commands holds a batch: a version (u8), then consecutive commands. A command is big-endian: kind (u8),
flags (u8: 1 for `retry`, 2 for `keeps_result`), client id, sequence, first outstanding (u64 each), key length, value
length (u32 each), key, value. The enclosing entry carries the checksum.

Rule: a replica that cannot decode a committed batch stops. Skipping a command would make it diverge from the other
replicas.
"""

import struct
from collections.abc import Container, Iterable
from enum import IntEnum
from typing import Final, NamedTuple

from meteora.errors import Corruption
from meteora.state.keyspace.transaction import Transaction, decode

BATCH_VERSION: Final = 1


class CommandKind(IntEnum):
    """The kinds of commands. The numbers are on disk, and never reused."""

    PUT = 1
    DELETE = 2
    RAISE_LEVEL = 3
    """Raises the cluster's feature level to the one-byte value, if that is higher. Since level 1."""
    CHANGE_USERS = 4
    """The value is a `meteora.state.users.Change`. Since level 1."""
    TRANSACTION = 5
    """The value is a `meteora.state.keyspace.transaction` on single keys. Since level 2."""
    RANGE_TRANSACTION = 6
    """A transaction with ranges or other expensive work. Needs its own entry. Since level 2."""
    COMPACT = 7
    """The value is the new oldest readable revision. Needs its own entry. Since level 2."""
    GRANT_LEASE = 8
    """The value is a `meteora.state.keyspace.lease_commands.Grant`. Since level 2."""
    REVOKE_LEASE = 9
    """The value is the id of a lease to revoke along with its keys. Needs its own entry. Since level 2."""
    EXPIRE_LEASES = 10
    """The value is a `lease_commands.Decision` that lists expired leases. Needs its own entry. Since level 2."""
    RECORD_REMAINING = 11
    """The value is a `lease_commands.Decision` with remaining lease TTLs. Since level 2."""
    SET_ALARM = 12
    """The value is a `meteora.state.alarms.AlarmChange`. Since level 2."""
    COPY_KEYS = 13
    """The value is a `meteora.state.keyspace.copying.CopiedKeys`. Since level 2."""
    COPY_REVISIONS = 14
    """The value is a `CopiedRevisions` from the same module. Since level 2."""
    RAISE_REVISION = 15
    """Raises the latest revision to the value, if that is higher. No key changes. Since level 3."""
    MARK_TIME = 16
    """The value is a `meteora.state.timeline.Clocks`. Since level 3."""


class RequestId(NamedTuple):
    """The id of a client's write, which makes a retry safe: see `Command`."""

    client_id: int
    sequence: int
    first_outstanding: int
    retry: bool


class Command(NamedTuple):
    """One write, with the request id that makes a retry safe (see `meteora.state.sessions`)."""

    kind: CommandKind
    client_id: int
    """A client's unique id, normally random. 0 disables deduplication."""
    sequence: int
    """Sequence number among this client's writes, starting at 1."""
    first_outstanding: int
    """The lowest sequence number that the client may still retry."""
    retry: bool
    """True when this write may have been sent before."""
    key: bytes
    value: bytes = b""
    keeps_result: bool = False
    """Whether the state keeps the result for a retry (see `meteora.state.kept_results`). Since level 2."""
    transaction: Transaction | None = None
    """The decoded form of `value`, if available. This field is not serialized."""


_HEADER: Final = struct.Struct(">BBQQQII")
_VERSION: Final = bytes([BATCH_VERSION])

COMMAND_OVERHEAD_BYTES: Final = _HEADER.size
"""Bytes of an encoded command, excluding its key and value."""

SHORT_TRANSACTION_BYTES: Final = 64 << 10
"""Maximum bytes of a range transaction that is decoded with its batch. A larger one may be decoded on a thread."""

# Hot path for every write on every replica. Enums are looked up instead of constructed, and a Command is built with
# `tuple.__new__`, which takes half the time of the class constructor.
_KINDS: Final = {int(kind): kind for kind in CommandKind}
_RETRY: Final = {0: False, 1: True, 2: False, 3: True}
_KEEPS_RESULT: Final = 2
_pack = _HEADER.pack
_unpack_from = _HEADER.unpack_from
_new = tuple.__new__


def named(
    kind: CommandKind,
    request_id: tuple[int, int, int, bool],
    key: bytes,
    value: bytes,
    transaction: Transaction | None,
    *,
    keeps_result: bool = True,
) -> Command:
    """Return a command that carries a client's request id."""
    client_id, sequence, first_outstanding, retry = request_id
    return _new(Command, (kind, client_id, sequence, first_outstanding, retry, key, value, keeps_result, transaction))


def raise_level(level: int) -> Command:
    """Return the command that raises the cluster's feature level."""
    return Command(CommandKind.RAISE_LEVEL, 0, 0, 0, False, b"", bytes([level]))


def raise_revision(revision: int) -> Command:
    """Return the command that advances the latest revision to `revision`."""
    return Command(CommandKind.RAISE_REVISION, 0, 0, 0, False, b"", revision.to_bytes(8))


def mark_time(clocks: bytes) -> Command:
    """Return the command that timestamps the latest revision."""
    return Command(CommandKind.MARK_TIME, 0, 0, 0, False, b"", clocks)


def compact(revision: int) -> Command:
    """Return the command that makes `revision` the oldest readable revision."""
    return Command(CommandKind.COMPACT, 0, 0, 0, False, b"", revision.to_bytes(8))


def transaction_in(command: Command) -> Transaction:
    """Return the transaction of a `TRANSACTION` or `RANGE_TRANSACTION` command. Raises `Corruption`."""
    return command.transaction or decode(command.value)


def with_transactions(commands: list[Command]) -> list[Command]:
    """Decode the commands' transactions in place, except large range transactions. Raises `Corruption`."""
    transaction, of_ranges = CommandKind.TRANSACTION, CommandKind.RANGE_TRANSACTION
    for place, command in enumerate(commands):
        if command[0] is transaction or (command[0] is of_ranges and len(command[6]) <= SHORT_TRANSACTION_BYTES):
            commands[place] = _new(Command, (*command[:-1], decode(command.value)))
    return commands


def encode_batch(commands: Iterable[Command]) -> bytes:
    """Encode commands, in order, as the data of one entry."""
    parts = [_VERSION]
    for kind, client_id, sequence, first_outstanding, retry, key, value, keeps_result, _ in commands:
        flags = retry | _KEEPS_RESULT if keeps_result else retry
        parts += (
            _pack(kind, flags, client_id, sequence, first_outstanding, len(key), len(value)),
            key,
            value,
        )
    return b"".join(parts)


def begins_with_any(data: bytes, kinds: Container[int]) -> bool:
    """Return whether the first command in an entry's data has one of these kinds."""
    return len(data) > len(_VERSION) and data[len(_VERSION)] in kinds


def has_kind(data: bytes, kind: int) -> bool:
    """Return whether an entry's data has a command of this kind. Reads only the headers, and checks nothing."""
    at, last = len(_VERSION), len(data) - COMMAND_OVERHEAD_BYTES
    while at <= last:
        if data[at] == kind:
            return True
        at += COMMAND_OVERHEAD_BYTES
        key_bytes = data[at - 8] << 24 | data[at - 7] << 16 | data[at - 6] << 8 | data[at - 5]
        value_bytes = data[at - 4] << 24 | data[at - 3] << 16 | data[at - 2] << 8 | data[at - 1]
        at += key_bytes + value_bytes
    return False


def decode_batch(data: bytes) -> list[Command]:
    """Decode the commands in an entry's data. Raises `Corruption` for a bad header or a truncated command."""
    if data[:1] != _VERSION:
        raise Corruption(
            f"a command batch has unknown version {data[:1]!r}: it is corrupt or was written by another release"
        )
    commands: list[Command] = []
    offset, end = 1, len(data)
    header_bytes = _HEADER.size
    kind = flags = 0
    try:
        while offset < end:
            kind, flags, client_id, sequence, first_outstanding, key_bytes, value_bytes = _unpack_from(data, offset)
            key_offset = offset + header_bytes
            value_offset = key_offset + key_bytes
            offset = value_offset + value_bytes
            commands.append(
                _new(
                    Command,
                    (
                        _KINDS[kind],
                        client_id,
                        sequence,
                        first_outstanding,
                        _RETRY[flags],
                        data[key_offset:value_offset],
                        data[value_offset:offset],
                        flags >= _KEEPS_RESULT,
                        None,
                    ),
                )
            )
    except struct.error as error:
        raise Corruption(f"command {len(commands)} of a batch can't be read: {error}") from error
    except KeyError:
        what = f"command {len(commands)} of a batch is of kind {kind} with flags {flags}"
        raise Corruption(
            f"{what}, which this release does not know: it is corrupt or was written by another release"
        ) from None
    if offset != end:
        raise Corruption(f"a command batch of {end} bytes is truncated in command {len(commands) - 1}")
    return commands
