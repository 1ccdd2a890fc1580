"""Validation and writing of logins and of changes to users and roles.

A change is validated again and retried if another change was applied first (see `meteora.state.users`).

Rules:

- While authentication is enabled, the root user must exist and have a password and the root role. A change that would
  violate this is rejected. With `--cert-users`, root needs no password.
- The caller must have permission when the change is validated. A permission revoked before that, even while a password
  was being hashed, does not count.
- The root role exists implicitly and needs no permissions. etcd clients may still add it.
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
from meteora.server.leader_connection import LeaderConnection
from meteora.server.requests.call import CallContext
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
"""Number of users, or of roles, at which `add_user` or `add_role` rejects more. All are held in memory."""

MAX_PERMISSIONS: Final = 1_000
"""Number of permissions in a role at which `grant_permission` rejects more."""

MAX_TOKENS: Final = 50_000
"""Soft limit on stored tokens. A sweep evicts even valid ones to return to it; see `_tokens_to_evict`.

A Go client with a lease and a watch gets three tokens at startup, and two more when it loses its node.
"""

SWEEP_SECONDS: Final = 1.0
"""Minimum seconds between one node's token sweeps."""

MAX_SWEPT: Final = 2_000
"""Maximum expired tokens removed per sweep, unless `MAX_TOKENS` requires more. A sweep blocks the event loop."""

EXPIRED_KEPT_MS: Final = 600_000
"""Milliseconds that an expired token normally stays stored: a partitioned node may have a pending renewal."""

TOKEN_BYTES: Final = 32

_HOW_TO_ENABLE: Final = "meteora user add root, then meteora user grant-role root root"

_log = get_logger("users")


@dataclass(frozen=True, slots=True)
class Login:
    """A token that was issued."""

    token: str
    ttl_seconds: float


class Administration:
    """The handler of logins and of changes to users and roles, on a leader or a follower."""

    def __init__(
        self,
        node: Node,
        passwords: Passwords,
        *,
        token_ttl_seconds: float,
        has_cert_users: bool = False,
        line: LeaderConnection | None = None,
    ) -> None:
        """Use `line` for `UsersTurn` requests to the leader. A single node needs none."""
        self._has_cert_users = has_cert_users
        self._node = node
        self._grouping = Grouping(node, OwnTurn(node, line))
        self._passwords = passwords
        self._token_ttl_seconds = token_ttl_seconds
        self.logins = Logins()
        self._next_sweep_at = -inf

    async def close(self) -> None:
        """Fail the pending changes to users and roles, and stop their writer task."""
        await self._grouping.close()

    # Logins

    async def log_in(
        self, name: str, password: str, address: str, deadline: float, *, is_renewable: bool = False
    ) -> Login:
        """Check the password of a client at `address`, and issue a token.

        `deadline` is in loop time and is extended by the duration of the password check, including its queueing in a
        reconnect storm. With `is_renewable`, using the token keeps it alive.

        Raises `InvalidRequest`, `Unauthenticated`, `Overloaded`, `ChangeRefused` if authentication is disabled, and the
        errors of `write_change`.
        """
        if len(name) > MAX_NAME_CHARACTERS:
            raise InvalidRequest(f"a name may have at most {MAX_NAME_CHARACTERS} characters")
        self.logins.check(name, address)
        await self._node.catch_up(deadline)
        _ensure_enabled(self._node.users)
        known = self._node.users.users.get(name)
        password_hash = known and known.password_hash
        # An overlong password is rejected below. Truncate it so that the fingerprint does not block the event loop.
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
        """Write a token without `Grouping`: logins keep the auth revision, so they don't conflict with each other."""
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
        """Return the tokens that this login deletes: long-expired ones, or those over the limit.

        The sweep scans all tokens, so it runs at most once per `SWEEP_SECONDS`.
        """
        now = asyncio.get_running_loop().time()
        if now < self._next_sweep_at:
            return {}
        self._next_sweep_at = now + SWEEP_SECONDS
        return dict.fromkeys(_tokens_to_evict(users.tokens))

    # Enabling and disabling

    async def enable(self, call: CallContext) -> None:
        """Enable authentication. See `_change` for the errors."""

        def change(users: Users) -> Change:
            root = users.users.get(ROOT)
            has_user = root is not None and (self._has_cert_users or bool(root.password_hash))
            if root is None or not has_user or ROOT not in root.roles:
                raise UsersChangeRefused(
                    Obstacle.ROOT_LACKS_ROLE if has_user else Obstacle.NO_ROOT_USER,
                    "user root must exist and have the root role, and also a password unless the nodes run with "
                    f"--cert-users: {_HOW_TO_ENABLE}",
                )
            return Change(users.revision, enabled=True, secret=secrets.token_bytes(SECRET_BYTES))

        await self._change(change, call)
        _log.info("authentication enabled")

    async def disable(self, call: CallContext) -> None:
        """Disable authentication and revoke all tokens. See `_change` for the errors."""
        await self._change(lambda users: Change(users.revision, enabled=False), call)
        _log.info("authentication disabled")

    # Users

    async def add_user(self, name: str, password: str, call: CallContext) -> None:
        """Add a user. An empty password disables password login.

        Raises `InvalidRequest` for an invalid name, and the errors of `Passwords.hash` and `_change`.
        """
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

    async def delete_user(self, name: str, call: CallContext) -> None:
        """Remove a user and its tokens. See `_change` for the errors."""

        def change(users: Users) -> Change:
            _user(users, name)
            _keep_root(users, name)
            return Change(users.revision, users={name: None})

        await self._change(change, call)

    async def change_password(self, name: str, password: str, call: CallContext) -> None:
        """Change a user's password and revoke its tokens. See `Passwords.hash` and `_change` for the errors."""
        if not password:
            raise InvalidRequest("a password can't be empty")
        await self._set_hash(name, await self._hash(password), call)

    async def change_hash(self, name: str, password_hash: str, call: CallContext) -> None:
        """Set a user's password from a bcrypt hash. See `_change` for the errors."""
        if not BCRYPT_HASH.fullmatch(password_hash):
            raise InvalidRequest("a hashed password must be a bcrypt hash")
        self._node.feature_level.ensure(LEVEL_OF_BCRYPT)
        await self._set_hash(name, password_hash, call)

    async def _set_hash(self, name: str, password_hash: str, call: CallContext) -> None:
        def change(users: Users) -> Change:
            user = _user(users, name)
            return Change(users.revision, users={name: user._replace(password_hash=password_hash)})

        await self._change(change, call)

    async def _hash(self, password: str) -> str:
        """Return a hash that every member can check."""
        return await self._passwords.hash(password, may_be_bcrypt=self._node.feature_level.current >= LEVEL_OF_BCRYPT)

    async def grant_role(self, name: str, role: str, call: CallContext) -> None:
        """Grant a role to a user. See `_change` for the errors."""

        def change(users: Users) -> Change:
            user = _user(users, name)
            if role != ROOT:
                _role(users, role)
            if role in user.roles:
                raise UsersChangeRefused(Obstacle.ROLE_IS_GRANTED, f"user {name!r} already has the role {role!r}")
            return Change(users.revision, users={name: user._replace(roles=(*user.roles, role))})

        await self._change(change, call)

    async def revoke_role(self, name: str, role: str, call: CallContext) -> None:
        """Revoke a role from a user. See `_change` for the errors."""

        def change(users: Users) -> Change:
            user = _user(users, name)
            if role not in user.roles:
                raise UsersChangeRefused(Obstacle.ROLE_IS_NOT_GRANTED, f"user {name!r} does not have the role {role!r}")
            if role == ROOT:
                _keep_root(users, name)
            return Change(users.revision, users={name: _without(user, role)})

        await self._change(change, call)

    # Roles

    async def add_role(self, role: str, call: CallContext, *, allows_root: bool = False) -> None:
        """Add a role without permissions. See `_change` for the errors.

        `allows_root` allows adding the root role, which etcd clients expect to have to do.
        """
        _check_name(role)

        def change(users: Users) -> Change:
            if (role == ROOT and not allows_root) or role in users.roles:
                raise UsersChangeRefused(Obstacle.ROLE_EXISTS, f"role {role!r} already exists")
            _check_count("roles", users.roles)
            return Change(users.revision, roles={role: Role()})

        await self._change(change, call)

    async def delete_role(self, role: str, call: CallContext) -> None:
        """Remove a role and revoke it from all users. See `_change` for the errors."""

        def change(users: Users) -> Change:
            if role == ROOT and users.is_enabled:
                raise _root_is_needed()
            _role(users, role)
            holders = {name: _without(user, role) for name, user in users.users.items() if role in user.roles}
            return Change(users.revision, users=holders, roles={role: None})

        await self._change(change, call)

    async def grant_permission(self, role: str, permission: Permission, call: CallContext) -> None:
        """Grant a permission to a role, replacing any on the same range. See `_change` for the errors."""
        _check_permission(permission)

        def change(users: Users) -> Change:
            others = [each for each in _role(users, role).permissions if each[1:] != permission[1:]]
            if len(others) >= MAX_PERMISSIONS:
                raise UsersChangeRefused(Obstacle.TOO_MANY, f"a role may have at most {MAX_PERMISSIONS} permissions")
            return Change(users.revision, roles={role: Role((*others, permission))})

        await self._change(change, call)

    async def revoke_permission(self, role: str, key: bytes, range_end: bytes, call: CallContext) -> None:
        """Revoke a role's permission on exactly this range. See `_change` for the errors."""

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

    async def _change(self, decide: Callable[[Users], Change], call: CallContext) -> None:
        """Apply the change that `decide` computes from the latest state.

        Raises the errors of `decide` (`ChangeRefused`, `InvalidRequest`) and of `Node.write`. Raises `Unauthenticated`
        or `PermissionDenied` if the caller may not make the change, and `ChangeRefused` if a member does not support
        users.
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
        raise UsersChangeRefused(Obstacle.ROLE_ROOT_IS_FIXED, "the root role has all permissions, and can't be changed")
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
        "the root user and its root role can't be removed while authentication is enabled: run meteora auth disable "
        "first",
    )


def _tokens_to_evict(tokens: Mapping[bytes, Token]) -> list[bytes]:
    """Return the digests of the tokens to remove.

    Choose long-expired tokens if that meets `MAX_TOKENS`. Otherwise choose those that expire first. In that case, if
    the user with the most tokens would keep at least half of `MAX_TOKENS`, choose only among that user's: logins are
    cheap.
    """
    oldest_ms = time() * 1000 - EXPIRED_KEPT_MS
    expired = [digest for digest, token in tokens.items() if token.expires_at_ms < oldest_ms]
    excess = len(tokens) + 1 - MAX_TOKENS
    if excess <= len(expired):
        return expired[: max(excess, MAX_SWEPT)]
    ((user, held),) = Counter(token.user for token in tokens.values()).most_common(1)
    has_dominant_user = held >= excess + MAX_TOKENS // 2
    digests = [digest for digest, token in tokens.items() if not has_dominant_user or token.user == user]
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
        raise InvalidRequest("the range is empty: its end must be greater than its start key")
