"""Callers, and the keys that they may read or write."""

from bisect import bisect_right
from collections.abc import Callable, Iterable
from enum import Enum
from typing import Final

from meteora.state.users import FROM_KEY, ROOT, Access, Permission, Users


class Ranges:
    """A set of keys, stored as sorted, disjoint ranges."""

    def __init__(self, permissions: Iterable[Permission]) -> None:
        self._starts: list[bytes] = []
        self._ends: list[bytes | None] = []
        """The exclusive end of each range, or None if it is unbounded."""
        for start, end in sorted((_bounds(key, end) for _, key, end in permissions), key=lambda bounds: bounds[0]):
            if self._ends and (self._ends[-1] is None or start <= self._ends[-1]):
                self._ends[-1] = None if None in (end, self._ends[-1]) else max(end or b"", self._ends[-1] or b"")
            else:
                self._starts.append(start)
                self._ends.append(end)

    def hold(self, key: bytes, range_end: bytes = b"") -> bool:
        """Return whether the set contains the range from `key` to `range_end`, or `key` if `range_end` is empty."""
        position = bisect_right(self._starts, key) - 1
        if position < 0:
            return False
        end = self._ends[position]
        if end is None or not range_end:
            return end is None or key < end
        return key < end and range_end != FROM_KEY and range_end <= end

    def contains_prefix(self, prefix: bytes) -> bool:
        """Return whether the set contains all keys with a prefix."""
        position = bisect_right(self._starts, prefix) - 1
        if position < 0:
            return False
        end = self._ends[position]
        return end is None or (prefix < end and not end.startswith(prefix))

    def contains_all(self, first_from: Callable[[bytes], bytes | None]) -> bool:
        """Return whether the set contains every key of another set.

        `first_from(key)` returns the other set's first key at or after `key`, or None. It is called at most once per
        range plus once, regardless of that set's size.
        """
        start: bytes | None = b""
        while start is not None and (key := first_from(start)) is not None:
            if not self.hold(key):
                return False
            start = self._ends[bisect_right(self._starts, key) - 1]
        return True


def _bounds(key: bytes, range_end: bytes) -> tuple[bytes, bytes | None]:
    if not range_end:
        return key, key + b"\x00"
    return key, None if range_end == FROM_KEY else range_end


_NO_KEYS: Final = Ranges(())


class Kind(Enum):
    """A caller's authentication status."""

    ANONYMOUS = "anonymous, while auth is disabled"
    NOBODY = "not logged in, although auth is enabled"
    MEMBER = "another member of the cluster"
    USER = "a user with a valid token or certificate"


class Caller:
    """A caller's identity and permissions at one auth revision."""

    __slots__ = ("has_full_access", "kind", "readable", "roles", "user", "writable")

    def __init__(
        self,
        kind: Kind,
        *,
        has_full_access: bool = False,
        user: str = "",
        roles: frozenset[str] = frozenset(),
        readable: Ranges = _NO_KEYS,
        writable: Ranges = _NO_KEYS,
    ) -> None:
        self.kind = kind
        self.has_full_access = has_full_access
        self.user = user
        self.roles = roles
        self.readable = readable
        self.writable = writable

    def may(self, access: Access, key: bytes, range_end: bytes = b"") -> bool:
        """Return whether the caller has `access` to every key of a range; see `Ranges.hold`."""
        if self.has_full_access:
            return True
        # Compare `access` instead of masking it: flag operators are slow, and this is on the hot path.
        if access is Access.READ:
            return self.readable.hold(key, range_end)
        if access is Access.WRITE:
            return self.writable.hold(key, range_end)
        return self.readable.hold(key, range_end) and self.writable.hold(key, range_end)


ANONYMOUS: Final = Caller(Kind.ANONYMOUS, has_full_access=True)
NOBODY: Final = Caller(Kind.NOBODY)
MEMBER: Final = Caller(Kind.MEMBER, has_full_access=True)


def caller_of(users: Users, name: str) -> Caller:
    """Return the `Caller` for a user, with the permissions of all its roles."""
    roles = users.users[name].roles
    permissions = [each for role in roles if role in users.roles for each in users.roles[role].permissions]
    return Caller(
        Kind.USER,
        has_full_access=ROOT in roles,
        user=name,
        roles=frozenset(roles),
        readable=Ranges([each for each in permissions if each.access & Access.READ]),
        writable=Ranges([each for each in permissions if each.access & Access.WRITE]),
    )
