"""Commands about leases as the log has them. Numbers are big-endian; ids are signed, because clients choose them.

Clients grant and revoke. The rest is the leader's: it ends leases whose time is over, and records the remaining time of
others for its successors. Such a decision names the term of its leader and counts in entries of that term only: a
successor may have heard from a lease's owner.
"""

import struct
from typing import Final, NamedTuple

from meteora.errors import Corruption

MAX_TTL_SECONDS: Final = 9_000_000_000
"""The longest time to live, which is etcd's."""

_LEASE: Final = struct.Struct(">q")
_TIMES: Final = struct.Struct(">qq")
_TERM: Final = struct.Struct(">Q")
_GRANTED: Final = struct.Struct(">qQq")


class Grant(NamedTuple):
    """Begins a lease."""

    lease: int
    ttl_seconds: int

    def encode(self) -> bytes:
        """Return the command's value."""
        return _TIMES.pack(*self)


def decode_grant(value: bytes) -> Grant:
    """Return the lease that a command begins. Raises `Corruption`."""
    if len(value) != _TIMES.size:
        raise Corruption(f"{value[:50].hex()} is not a valid lease grant")
    grant = Grant(*_TIMES.unpack(value))
    if not grant.lease or not 1 <= grant.ttl_seconds <= MAX_TTL_SECONDS:
        raise Corruption(f"invalid lease grant: id {grant.lease}, TTL {grant.ttl_seconds} s")
    return grant


def encode_revocation(lease: int) -> bytes:
    """Return the value of a command that ends a lease."""
    return _LEASE.pack(lease)


def decode_revocation(value: bytes) -> int:
    """Return the lease that a command ends. Raises `Corruption`."""
    if len(value) != _LEASE.size:
        raise Corruption(f"{value[:50].hex()} is not a valid lease revocation")
    lease: int = _LEASE.unpack(value)[0]
    return lease


class Granted(NamedTuple):
    """A lease that a leader decides about. Its id may belong to another lease once the command is applied."""

    lease: int
    granted_at: int
    """The index of the entry that granted it."""
    remaining_seconds: int = 0
    """The time to be recorded; 0: its whole time again."""


class Decision(NamedTuple):
    """A leader's decision about leases: to end them, or to record their remaining time."""

    term: int
    leases: tuple[Granted, ...]

    def encode(self) -> bytes:
        """Return the command's value."""
        return _TERM.pack(self.term) + b"".join(_GRANTED.pack(*each) for each in self.leases)


def decode_decision(value: bytes) -> Decision:
    """Return what a leader decides. Raises `Corruption`."""
    body = value[_TERM.size :]
    if len(value) < _TERM.size or len(body) % _GRANTED.size:
        raise Corruption(f"{value[:50].hex()} is not a valid lease expiry or TTL checkpoint")
    return Decision(_TERM.unpack_from(value)[0], tuple(Granted(*each) for each in _GRANTED.iter_unpack(body)))
