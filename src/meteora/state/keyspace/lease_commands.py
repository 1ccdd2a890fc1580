"""The log encoding of lease commands. Numbers are big-endian. Ids are signed, because clients choose them.

Clients grant and revoke leases. The leader expires leases, and checkpoints remaining TTLs for future leaders. Such a
decision carries the leader's term and is valid only in an entry of that term, because a later leader may have received
a renewal.
"""

import struct
from typing import Final, NamedTuple

from meteora.errors import Corruption

MAX_TTL_SECONDS: Final = 9_000_000_000
"""Maximum TTL in seconds, the same as in etcd."""

_LEASE: Final = struct.Struct(">q")
_TIMES: Final = struct.Struct(">qq")
_TERM: Final = struct.Struct(">Q")
_GRANTED: Final = struct.Struct(">qQq")


class Grant(NamedTuple):
    """A lease grant."""

    lease: int
    ttl_seconds: int

    def encode(self) -> bytes:
        """Return the command's value."""
        return _TIMES.pack(*self)


def decode_grant(value: bytes) -> Grant:
    """Decode a lease grant. Raises `Corruption`."""
    if len(value) != _TIMES.size:
        raise Corruption(f"{value[:50].hex()} is not a valid lease grant")
    grant = Grant(*_TIMES.unpack(value))
    if not grant.lease or not 1 <= grant.ttl_seconds <= MAX_TTL_SECONDS:
        raise Corruption(f"invalid lease grant: id {grant.lease}, TTL {grant.ttl_seconds} s")
    return grant


def encode_revocation(lease: int) -> bytes:
    """Return the value of a command that revokes a lease."""
    return _LEASE.pack(lease)


def decode_revocation(value: bytes) -> int:
    """Return the id of the lease that a command revokes. Raises `Corruption`."""
    if len(value) != _LEASE.size:
        raise Corruption(f"{value[:50].hex()} is not a valid lease revocation")
    lease: int = _LEASE.unpack(value)[0]
    return lease


class Granted(NamedTuple):
    """A lease to expire or checkpoint. Its id may have been reused by the time the command is applied."""

    lease: int
    granted_at: int
    """The index of the entry that granted it."""
    remaining_seconds: int = 0
    """Remaining TTL to record, in seconds. 0 resets it to the full TTL."""


class Decision(NamedTuple):
    """A leader's decision to expire leases or to record their remaining TTLs."""

    term: int
    leases: tuple[Granted, ...]

    def encode(self) -> bytes:
        """Return the command's value."""
        return _TERM.pack(self.term) + b"".join(_GRANTED.pack(*each) for each in self.leases)


def decode_decision(value: bytes) -> Decision:
    """Decode a lease expiry or TTL checkpoint. Raises `Corruption`."""
    body = value[_TERM.size :]
    if len(value) < _TERM.size or len(body) % _GRANTED.size:
        raise Corruption(f"{value[:50].hex()} is not a valid lease expiry or TTL checkpoint")
    return Decision(_TERM.unpack_from(value)[0], tuple(Granted(*each) for each in _GRANTED.iter_unpack(body)))
