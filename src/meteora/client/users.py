"""Public types for permissions and the auth status."""

from dataclasses import dataclass
from typing import Final, Literal

from meteora.pb import auth_pb2

Access = Literal["read", "write", "readwrite"]

_TYPES: Final[dict[Access, auth_pb2.Permission.Type]] = {
    "read": auth_pb2.Permission.READ,
    "write": auth_pb2.Permission.WRITE,
    "readwrite": auth_pb2.Permission.READWRITE,
}
_ACCESSES: Final = {kind: access for access, kind in _TYPES.items()}


@dataclass(frozen=True, slots=True)
class Permission:
    """Access to the keys from `key` (inclusive) to `range_end` (exclusive).

    An empty `range_end` covers only `key`. A single zero byte covers `key` and all keys after it. For a prefix, see
    `end_of_prefix`.
    """

    access: Access
    key: bytes
    range_end: bytes = b""

    def to_message(self) -> auth_pb2.Permission:
        """Return the permission as a protobuf message."""
        return auth_pb2.Permission(type=_TYPES[self.access], key=self.key, range_end=self.range_end)


@dataclass(frozen=True, slots=True)
class UsersStatus:
    """The authentication status of a cluster."""

    enabled: bool
    revision: int
    """The auth revision, which versions the users and roles."""


def permissions_of(reply: auth_pb2.RoleGetReply) -> tuple[Permission, ...]:
    """Return the permissions in a reply."""
    return tuple(Permission(_ACCESSES[each.type], each.key, each.range_end) for each in reply.permissions)


def end_of_prefix(prefix: bytes) -> bytes:
    """Return the `range_end` of the keys that begin with `prefix`."""
    head = prefix.rstrip(b"\xff")
    return head[:-1] + bytes([head[-1] + 1]) if head else b"\x00"
