"""Stored write results, so that a retry gets the original response.

Most of a response can be rebuilt from the keys and their history. A result record adds the revision and the command's
effect. Its key is `t`, the client id and the sequence number (u64 each). Its value is big-endian: the revision (u64), a
checksum of the command's value (u32), a type (u8), and then by type:

    0   nothing: the command succeeded
    1   the reason for the rejection (u8)
    2   the id of the granted lease and its TTL in seconds (i64 each)
    3   the number of changed keys (u32), the number of operations (u32), the number of changes before each operation
        (u32 each), and for the transaction and each nested one that ran whether it took `success` (u8 each)

Like sessions, the stored results depend only on the sequence of commands.
"""

import struct
from bisect import bisect_left, insort
from collections.abc import Iterable
from functools import lru_cache
from typing import Final, NamedTuple

from zlib_ng.zlib_ng import crc32

from meteora.errors import Corruption, OutcomeUnknown
from meteora.state.command import Command, CommandKind
from meteora.state.keyspace.effects import Effect, Refusal
from meteora.state.keyspace.lease_commands import Grant
from meteora.state.keyspace.reads import View
from meteora.state.keyspace.store import Result, Revisions
from meteora.state.result import WriteResult

KEPT_RESULTS: Final = b"t"

MAX_RESULTS_PER_CLIENT: Final = 1_000
"""Maximum results per client. Beyond it, the lowest sequence number is evicted. All replicas must agree, so a change
requires a new feature level.
"""

REQUEST_ID_REUSED: Final = (
    "the request id was already used for a different write: give each write a new sequence number"
)

MAX_RESULTS: Final = 500_000
"""Maximum results across all clients, at about 80 bytes of memory each. A change requires a new feature level."""

CACHED_OPERATIONS: Final = 128
"""Maximum operations in a transaction whose encoded effect is cached."""

_KEY: Final = struct.Struct(">cQQ")
_HEADER: Final = struct.Struct(">QI")
_COUNTS: Final = struct.Struct(">II")
_LEASE: Final = struct.Struct(">qq")
_DONE, _REFUSED, _GRANTED, _TRANSACTED = range(4)


class Kept(NamedTuple):
    """A decoded result record."""

    revision: int
    checksum: int
    effect: Result


def result_key(client_id: int, sequence: int) -> bytes:
    """Return the key of a result's record."""
    return _KEY.pack(KEPT_RESULTS, client_id, sequence)


def decode_result_key(record_key: bytes) -> tuple[int, int]:
    """Return client id and sequence. Raises `Corruption`."""
    if len(record_key) != _KEY.size:
        raise Corruption(f"{record_key[:50].hex()} is not a valid result key")
    _, client_id, sequence = _KEY.unpack(record_key)
    return client_id, sequence


def encode_effect(effect: Result) -> bytes:
    """Encode an effect without its revision."""
    if isinstance(effect, Effect):
        encode = _encode_done if len(effect.changes_before) > CACHED_OPERATIONS else _cached_done
        return encode(effect.branches, effect.changes, effect.changes_before)
    match effect:
        case None:
            return bytes([_DONE])
        case Refusal():
            return bytes([_REFUSED, effect])
        case Grant():
            return bytes([_GRANTED]) + _LEASE.pack(*effect)


def _encode_done(branches: tuple[bool, ...], changes: int, changes_before: tuple[int, ...]) -> bytes:
    """Encode the effect of a transaction."""
    count = len(changes_before)
    return struct.pack(f">B{count + 2}I", _TRANSACTED, changes, count, *changes_before) + bytes(branches)


_cached_done: Final = lru_cache(1_000)(_encode_done)
"""Cached `_encode_done`, because most transactions have one of a few effects."""


def encode_result(command: Command, revision: int, effect: Result) -> bytes:
    """Return the record for a command's result."""
    return _HEADER.pack(revision, crc32(command.value)) + encode_effect(effect)


def decode_result(record: bytes) -> Kept:
    """Decode a result record. Raises `Corruption`."""
    try:
        revision, checksum = _HEADER.unpack_from(record)
        return Kept(revision, checksum, _decode_effect(revision, record[_HEADER.size :]))
    except (struct.error, ValueError, IndexError) as error:
        raise Corruption(f"{record[:50].hex()} is not a result: {error}") from error


def _decode_effect(revision: int, encoded: bytes) -> Result:
    """Decode an effect. Raises `ValueError`, `IndexError` or `struct.error`."""
    form, rest = encoded[0], encoded[1:]
    if form == _DONE and not rest:
        return None
    if form == _REFUSED and len(rest) == 1:
        return Refusal(rest[0])
    if form == _GRANTED:
        return Grant(*_LEASE.unpack(rest))
    if form == _TRANSACTED:
        changes, count = _COUNTS.unpack_from(rest)
        changes_before = struct.unpack_from(f">{count}I", rest, _COUNTS.size)
        branches = rest[_COUNTS.size + 4 * count :]
        if max(branches, default=0) <= 1:
            return Effect(revision, tuple(map(bool, branches)), changes, changes_before)
    raise ValueError("this release does not know its format")


def read_result(view: View, _: Revisions, command: Command) -> WriteResult:
    """Return a command's original result.

    Raises `OutcomeUnknown` if no result is stored, or if its checksum shows that the request id was reused. The
    checksum of a lease grant is not compared.
    """
    record = view.get(result_key(command.client_id, command.sequence))
    if record is None:
        raise OutcomeUnknown("the write was already applied, but its result is no longer stored: read the keys")
    kept = decode_result(record)
    # A retried grant can differ, because another node may have chosen another lease id or a longer TTL.
    if command.kind is not CommandKind.GRANT_LEASE and kept.checksum != crc32(command.value):
        raise OutcomeUnknown(REQUEST_ID_REUSED)
    return WriteResult(0, kept.revision, kept.effect)


def read_revisions(view: View, _: Revisions, names: Iterable[tuple[int, int]]) -> list[int]:
    """Return the original revision of each write, given as (client id, sequence), or 0 if it is not stored."""
    records = [view.get(result_key(*name)) for name in names]
    return [0 if record is None else decode_result(record).revision for record in records]


class KeptResults:
    """An in-memory index of the stored results, by client id and sequence number."""

    def __init__(self, stored: Iterable[tuple[int, int]] = ()) -> None:
        """Index the `stored` results, which must be in ascending order."""
        self._sequences: dict[int, list[int]] = {}
        self._changes: dict[bytes, bytes | None] = {}
        self.count = 0
        for client_id, sequence in stored:
            self._sequences.setdefault(client_id, []).append(sequence)
            self.count += 1

    def keep(self, client_id: int, sequence: int, record: bytes) -> None:
        """Store a result. If the client has too many, evict the one with the lowest sequence number."""
        sequences = self._sequences.setdefault(client_id, [])
        insort(sequences, sequence)
        self.count += 1
        self._changes[result_key(client_id, sequence)] = record
        self._forget(client_id, len(sequences) - MAX_RESULTS_PER_CLIENT)

    def forget_below(self, client_id: int, sequence: int) -> None:
        """Drop a client's results with sequence numbers below `sequence`."""
        if client_id in self._sequences:
            self._forget(client_id, bisect_left(self._sequences[client_id], sequence))

    def forget_client(self, client_id: int) -> None:
        """Forget all results of a client."""
        self._forget(client_id, len(self._sequences.get(client_id, ())))

    def _forget(self, client_id: int, count: int) -> None:
        if count <= 0:
            return
        sequences = self._sequences[client_id]
        for sequence in sequences[:count]:
            self._changes[result_key(client_id, sequence)] = None
        del sequences[:count]
        self.count -= count
        if not sequences:
            del self._sequences[client_id]

    def take_changes(self) -> dict[bytes, bytes | None]:
        """Return the records that changed since the last call. None marks a deletion."""
        changes, self._changes = self._changes, {}
        return changes
