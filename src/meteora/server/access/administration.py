"""Changes of users and roles, and logins: they are checked here, on the current state.

Each change is decided anew until none came in between (see `meteora.state.users`). The rules, all of them here:

- While users are enabled there is a user root with a password and the role root: what would end that is refused.
  With `--cert-users` root needs no password.
- The user must have the permission in the same state in which the change is checked: a permission that was revoked
  before, even while a password was hashed, does not count.
- The role root is there without being made, and has no permissions: it needs none. etcd's clients can make it.
"""

import asyncio
import heapq
import secrets
from collections import Counter
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import partial
from math import inf
from time import time
from typing import Final

from meteora.config import MAX_KEY_BYTES
from meteora.errors import InvalidRequest, NotApplied, Unauthenticated
from meteora.features import LEVEL_OF_BCRYPT
from meteora.node.node import Node
from meteora.observability.logs import get_logger
from meteora.server.access.grouping import Grouping, write_change
from meteora.server.access.logins import Logins
from meteora.server.access.own_turn import OwnTurn
from meteora.server.access.passwords import BCRYPT_HASH, MAX_PASSWORD_BYTES, Passwords
from meteora.server.access.refusals import Obstacle, UsersChangeRefused
from meteora.server.leader_line import LeaderLine
from meteora.server.requests.call import Asked
from meteora.server.requests.gate import digest_of
from meteora.server.requests.token_renewals import SLACK, renewable
from meteora.state.users import (
    FROM_KEY,
    MAX_NAME_CHARACTERS,
    ROOT,
    SECRET_BYTES,
    Change,
    Permission,
    Role,
    Token,
    User,
    Users,
)

MAX_NAMES: Final = 10_000
"""Users, and roles: all are in memory."""

MAX_PERMISSIONS: Final = 1_000
"""Of one role."""

MAX_TOKENS: Final = 50_000
"""Stored tokens; beyond, those that expire first end. A Go client with a lease and a watch takes three when it
starts, and two more when it loses its node."""

SWEEP_SECONDS: Final = 1.0
"""Seconds between two searches for tokens to remove."""

MAX_SWEPT: Final = 2_000
"""Expired tokens that one login removes: applying it holds up the event loop."""

EXPIRED_KEPT_MS: Final = 600_000
"""Milliseconds that an expired token stays stored: a node that was cut off may have yet to write its renewal."""

TOKEN_BYTES: Final = 32

_HOW_TO_ENABLE: Final = "meteora user add root, then meteora user grant-role root root"

_log = get_logger("users")


@dataclass(frozen=True, slots=True)
class Login:
    """A token that was issued."""

    token: str
    ttl_seconds: float


class Administration:
    """Users and roles as something that can be changed from any node."""

    def __init__(
        self,
        node: Node,
        passwords: Passwords,
        *,
        token_ttl_seconds: float,
        has_cert_users: bool = False,
        line: LeaderLine | None = None,
    ) -> None:
        """`line` carries the requests for a turn to the leader. A single node needs none."""
        self._has_cert_users = has_cert_users
        self._node = node
        self._grouping = Grouping(node, OwnTurn(node, line))
        self._passwords = passwords
        self._token_ttl_seconds = token_ttl_seconds
        self.logins = Logins()
        self._next_sweep_at = -inf

    async def close(self) -> None:
        """Stop writing changes."""
        await self._grouping.close()

    # Logins

    async def log_in(
        self, name: str, password: str, address: str, deadline: float, *, is_renewable: bool = False
    ) -> Login:
        """A token for a name and a password, asked for from `address`. `deadline` is in the loop's time.

        The time for the password's check does not count: in a crowd, a login waits for as long as its caller does.
        `is_renewable`: the token lives while it is used.

        Raises `Unauthenticated`; `ChangeRefused` if users are not enabled; `Overloaded`; else as `_change`.
        """
        if len(name) > MAX_NAME_CHARACTERS:
            raise InvalidRequest(f"a name may have at most {MAX_NAME_CHARACTERS} characters")
        self.logins.check(name, address)
        await self._node.catch_up(deadline)
        _ensure_enabled(self._node.users)
        known = self._node.users.users.get(name)
        password_hash = known and known.password_hash
        # A password that is too long fails below. It must not take the loop's time here.
        who = (name, address, self.logins.fingerprint(name, password_hash, password[:MAX_PASSWORD_BYTES]))
        loop = asyncio.get_running_loop()
        left_seconds = deadline - loop.time()
        begin, end = partial(self.logins.check, *who), partial(self._count, *who)
        if not await self._passwords.is_right(password_hash, password, begin, end):
            raise Unauthenticated("wrong user name or password")
        token, life_seconds = secrets.token_urlsafe(TOKEN_BYTES), self._token_ttl_seconds
        if is_renewable:
            token, life_seconds = renewable(token, life_seconds), life_seconds * (1 + SLACK)
        record = Token(name, int((time() + life_seconds) * 1000))

        def issue(users: Users) -> Change:
            _ensure_enabled(users)
            now = users.users.get(name)
            if known is None or now is None or now.password_hash != known.password_hash:
                raise Unauthenticated("wrong user name or password")
            return Change(users.revision, tokens={**self._surplus(users), digest_of(token): record})

        await self._store_token(issue, loop.time() + left_seconds)
        return Login(token, self._token_ttl_seconds)

    async def _store_token(self, issue: Callable[[Users], Change], deadline: float) -> None:
        """Write a login without a turn: it does not raise the revision, so logins never conflict with each other."""
        while True:
            await self._node.catch_up(deadline)
            try:
                return await write_change(self._node, issue(self._node.users), deadline)
            except NotApplied:
                if asyncio.get_running_loop().time() >= deadline:
                    raise

    def _count(self, name: str, address: str, guess: bytes, is_right: bool) -> None:
        if is_right:
            self.logins.note_success(name, address)
        else:
            self.logins.note_failure(name, address, guess)
            _log.warning("a login failed", user=name, address=address)

    def _surplus(self, users: Users) -> dict[bytes, Token | None]:
        """Return the tokens that go when another one comes: those that expired long ago, or else too many.

        The search passes all tokens, so only one login in `SWEEP_SECONDS` makes it.
        """
        now = asyncio.get_running_loop().time()
        if now < self._next_sweep_at:
            return {}
        self._next_sweep_at = now + SWEEP_SECONDS
        return dict.fromkeys(_spare_tokens(users.tokens))

    # On and off

    async def enable(self, call: Asked) -> None:
        """Let only those in who have logged in. Raises as `_change`."""

        def change(users: Users) -> Change:
            root = users.users.get(ROOT)
            has_user = root is not None and (self._has_cert_users or bool(root.password_hash))
            if root is None or not has_user or ROOT not in root.roles:
                raise UsersChangeRefused(
                    Obstacle.ROOT_LACKS_ROLE if has_user else Obstacle.NO_ROOT_USER,
                    "there must be a user root with the role root, and with a password unless the nodes run with "
                    f"--cert-users: {_HOW_TO_ENABLE}",
                )
            return Change(users.revision, enabled=True, secret=secrets.token_bytes(SECRET_BYTES))

        await self._change(change, call)
        _log.info("authentication enabled")

    async def disable(self, call: Asked) -> None:
        """Let everybody in again. All tokens end. Raises as `_change`."""
        await self._change(lambda users: Change(users.revision, enabled=False), call)
        _log.info("authentication disabled")

    # Users

    async def add_user(self, name: str, password: str, call: Asked) -> None:
        """Add a user; without a password it can't log in. Raises as `_change`."""
        _check_name(name)
        if ":" in name:
            raise InvalidRequest(
                "a user name can't contain a colon: commands would read the text after it as a password"
            )
        password_hash = await self._hash(password) if password else ""

        def change(users: Users) -> Change:
            if name in users.users:
                raise UsersChangeRefused(Obstacle.USER_EXISTS, f"user {name!r} already exists")
            _check_count("users", users.users)
            return Change(users.revision, users={name: User(password_hash)})

        await self._change(change, call)

    async def delete_user(self, name: str, call: Asked) -> None:
        """Remove a user, and its tokens. Raises as `_change`."""

        def change(users: Users) -> Change:
            _user(users, name)
            _keep_root(users, name)
            return Change(users.revision, users={name: None})

        await self._change(change, call)

    async def change_password(self, name: str, password: str, call: Asked) -> None:
        """Give a user another password: its tokens end. Raises as `_change`."""
        if not password:
            raise InvalidRequest("a password can't be empty")
        await self._set_hash(name, await self._hash(password), call)

    async def change_hash(self, name: str, password_hash: str, call: Asked) -> None:
        """Give a user the password of a bcrypt hash. Raises as `_change`."""
        if not BCRYPT_HASH.fullmatch(password_hash):
            raise InvalidRequest("a hashed password must be a bcrypt hash")
        self._node.feature_level.ensure(LEVEL_OF_BCRYPT)
        await self._set_hash(name, password_hash, call)

    async def _set_hash(self, name: str, password_hash: str, call: Asked) -> None:
        def change(users: Users) -> Change:
            user = _user(users, name)
            return Change(users.revision, users={name: user._replace(password_hash=password_hash)})

        await self._change(change, call)

    async def _hash(self, password: str) -> str:
        """Return a hash that every member can check."""
        return await self._passwords.hash(password, may_be_bcrypt=self._node.feature_level.current >= LEVEL_OF_BCRYPT)

    async def grant_role(self, name: str, role: str, call: Asked) -> None:
        """Give a user a role. Raises as `_change`."""

        def change(users: Users) -> Change:
            user = _user(users, name)
            if role != ROOT:
                _role(users, role)
            if role in user.roles:
                raise UsersChangeRefused(Obstacle.ROLE_IS_GRANTED, f"user {name!r} has the role {role!r} already")
            return Change(users.revision, users={name: user._replace(roles=(*user.roles, role))})

        await self._change(change, call)

    async def revoke_role(self, name: str, role: str, call: Asked) -> None:
        """Take a role from a user. Raises as `_change`."""

        def change(users: Users) -> Change:
            user = _user(users, name)
            if role not in user.roles:
                raise UsersChangeRefused(Obstacle.ROLE_IS_NOT_GRANTED, f"user {name!r} does not have the role {role!r}")
            if role == ROOT:
                _keep_root(users, name)
            return Change(users.revision, users={name: _without(user, role)})

        await self._change(change, call)

    # Roles

    async def add_role(self, role: str, call: Asked, *, takes_root: bool = False) -> None:
        """Add a role without permissions. Raises as `_change`.

        `takes_root`: the role root can be added, for callers who expect that it has to be.
        """
        _check_name(role)

        def change(users: Users) -> Change:
            if (role == ROOT and not takes_root) or role in users.roles:
                raise UsersChangeRefused(Obstacle.ROLE_EXISTS, f"role {role!r} already exists")
            _check_count("roles", users.roles)
            return Change(users.revision, roles={role: Role()})

        await self._change(change, call)

    async def delete_role(self, role: str, call: Asked) -> None:
        """Remove a role, from all who have it, too. Raises as `_change`."""

        def change(users: Users) -> Change:
            if role == ROOT and users.is_enabled:
                raise _root_is_needed()
            _role(users, role)
            holders = {name: _without(user, role) for name, user in users.users.items() if role in user.roles}
            return Change(users.revision, users=holders, roles={role: None})

        await self._change(change, call)

    async def grant_permission(self, role: str, permission: Permission, call: Asked) -> None:
        """Give a role access to keys, in place of what it had to the same range. Raises as `_change`."""
        _check_permission(permission)

        def change(users: Users) -> Change:
            others = [each for each in _role(users, role).permissions if each[1:] != permission[1:]]
            if len(others) >= MAX_PERMISSIONS:
                raise UsersChangeRefused(Obstacle.TOO_MANY, f"a role may have at most {MAX_PERMISSIONS} permissions")
            return Change(users.revision, roles={role: Role((*others, permission))})

        await self._change(change, call)

    async def revoke_permission(self, role: str, key: bytes, range_end: bytes, call: Asked) -> None:
        """Take from a role what it was granted on exactly this range. Raises as `_change`."""

        def change(users: Users) -> Change:
            present = _role(users, role).permissions
            others = tuple(each for each in present if each[1:] != (key, range_end))
            if len(others) == len(present):
                raise UsersChangeRefused(
                    Obstacle.NO_PERMISSION,
                    f"role {role!r} has no permission for exactly this range: meteora role get {role}",
                )
            return Change(users.revision, roles={role: Role(others)})

        await self._change(change, call)

    async def _change(self, decide: Callable[[Users], Change], call: Asked) -> None:
        """Make the change that `decide` names, on the state as it is by then.

        Raises what `decide` does, `ChangeRefused` or `InvalidRequest`; `Unauthenticated` or `PermissionDenied` if the
        caller may not make it; `ChangeRefused` if not all members know of users; as `Node.write`.
        """
        await self._grouping.change(decide, call)


def _ensure_enabled(users: Users) -> None:
    if not users.is_enabled:
        raise UsersChangeRefused(
            Obstacle.DISABLED,
            "authentication is not enabled, so no login is needed (to enable it: meteora auth enable)",
        )


def _user(users: Users, name: str) -> User:
    if name not in users.users:
        raise UsersChangeRefused(Obstacle.NO_USER, f"there is no user {name!r}")
    return users.users[name]


def _role(users: Users, role: str) -> Role:
    if role == ROOT and role not in users.roles:
        raise UsersChangeRefused(Obstacle.ROLE_ROOT_IS_FIXED, "the role root may do everything, and can't be changed")
    if role not in users.roles:
        raise UsersChangeRefused(Obstacle.NO_ROLE, f"there is no role {role!r}")
    return users.roles[role]


def _without(user: User, role: str) -> User:
    return user._replace(roles=tuple(each for each in user.roles if each != role))


def _keep_root(users: Users, name: str) -> None:
    if name == ROOT and users.is_enabled:
        raise _root_is_needed()


def _root_is_needed() -> UsersChangeRefused:
    return UsersChangeRefused(
        Obstacle.ROOT_IS_NEEDED,
        "user root is needed, with the role root, while authentication is enabled: run meteora auth disable first",
    )


def _spare_tokens(tokens: Mapping[bytes, Token]) -> list[bytes]:
    """Return the digests of tokens to remove. Logins are cheap, so a user with most tokens loses its own first."""
    oldest_ms = time() * 1000 - EXPIRED_KEPT_MS
    expired = [digest for digest, token in tokens.items() if token.expires_at_ms < oldest_ms]
    excess = len(tokens) + 1 - MAX_TOKENS
    if excess <= len(expired):
        return expired[: max(excess, MAX_SWEPT)]
    ((user, held),) = Counter(token.user for token in tokens.values()).most_common(1)
    is_flood = held >= excess + MAX_TOKENS // 2
    digests = [digest for digest, token in tokens.items() if not is_flood or token.user == user]
    return heapq.nsmallest(excess, digests, key=lambda digest: tokens[digest].expires_at_ms)


def _check_name(name: str) -> None:
    if not 1 <= len(name) <= MAX_NAME_CHARACTERS or not name.isprintable():
        raise InvalidRequest(f"a name must have 1 to {MAX_NAME_CHARACTERS} printable characters")


def _check_count(what: str, present: Mapping[str, object]) -> None:
    if len(present) >= MAX_NAMES:
        raise UsersChangeRefused(Obstacle.TOO_MANY, f"the cluster has reached the limit of {MAX_NAMES} {what}")


def _check_permission(permission: Permission) -> None:
    _, key, end = permission
    if max(len(key), len(end)) > MAX_KEY_BYTES:
        raise InvalidRequest(f"a key or a range end may have at most {MAX_KEY_BYTES} bytes")
    if not key and not end:
        raise InvalidRequest("a permission needs a key: for all keys, use --prefix with an empty key")
    if end and end != FROM_KEY and end <= key:
        raise InvalidRequest("the range is empty: its end comes at or before its key")
