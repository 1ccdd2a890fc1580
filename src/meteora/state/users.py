"""The replicated authentication state: users, roles and login tokens.

A change carries the auth revision that it was based on, and has no effect at any other revision. The proposing node
validates the change (`meteora.server.access.administration`) and retries if a concurrent change wins. Applying is
deterministic, because it involves no validation rules, clocks or randomness.

"um"            ->  whether authentication is enabled, the auth revision, the members' secret
"uu" name       ->  a user: password hash, roles
"ur" name       ->  a role: permissions
"ut" SHA-256    ->  the token with this digest: user, expiry time

Invariants:

- Every applied change increments the revision, unless it affects only tokens.
- Tokens are stored as digests, so neither the database nor the log contains one.
- Deleting a user or changing their password revokes their tokens, and disabling authentication revokes all tokens. This
  happens at apply time, because a token may be issued after the change was proposed.
"""

import json
from collections.abc import Iterable, Iterator, Mapping
from enum import IntFlag
from typing import Any, Final, NamedTuple, Self

from meteora.errors import Corruption
from meteora.state.json_records import flag, number, parsed, text

USERS_VERSION: Final = 1

USERS_PREFIX: Final = b"u"

ROOT: Final = "root"
"""The name of the superuser and of the role with all permissions."""

MAX_NAME_CHARACTERS: Final = 128
"""Maximum characters in a login name, and in the name of a user or role added through the API."""

SECRET_BYTES: Final = 32
"""Bytes of the secret that members use to authenticate each other."""

FROM_KEY: Final = b"\x00"
"""The range end that means no upper bound."""

META_KEY: Final = b"um"
"""Key of the record with the enabled flag, the auth revision and the members' secret."""

BCRYPT_PREFIX: Final = "$2"
"""The prefix of bcrypt hashes, the only kind that etcd can verify."""

_USER_PREFIX: Final = b"uu"
_ROLE_PREFIX: Final = b"ur"
TOKEN_PREFIX: Final = b"ut"


class Access(IntFlag):
    """Access to keys."""

    READ = 1
    WRITE = 2
    READWRITE = 3


_ACCESSES: Final = {access.value: access for access in (Access.READ, Access.WRITE, Access.READWRITE)}


class Permission(NamedTuple):
    """Access to the keys from `key` up to but excluding `range_end`.

    An empty `range_end` covers only `key`, and `FROM_KEY` covers all keys from `key` on.
    """

    access: Access
    key: bytes
    range_end: bytes = b""


class Role(NamedTuple):
    """A set of permissions. The role named `ROOT` has all permissions."""

    permissions: tuple[Permission, ...] = ()


class User(NamedTuple):
    """A user account."""

    password_hash: str
    """The password hash with its salt and parameters. Empty if the user cannot log in with a password."""
    roles: tuple[str, ...] = ()


class Token(NamedTuple):
    """The owner and expiry time of a login token."""

    user: str
    expires_at_ms: int
    """Expiry time in milliseconds since the Unix epoch."""


class Change(NamedTuple):
    """New values of users, roles and tokens; None removes one."""

    revision: int
    """The expected auth revision. The change applies only if it still matches."""
    users: Mapping[str, User | None] = {}
    roles: Mapping[str, Role | None] = {}
    tokens: Mapping[bytes, Token | None] = {}
    """Tokens by SHA-256 digest."""
    enabled: bool | None = None
    """Whether to enable or disable authentication. None leaves it unchanged."""
    secret: bytes = b""
    """The new secret that members use to authenticate each other. Empty leaves it unchanged."""

    @property
    def is_token_only(self) -> bool:
        """Whether the change affects only tokens."""
        return not (self.users or self.roles or self.secret) and self.enabled is None

    def encode(self) -> bytes:
        """Encode the change as a command value."""
        fields = {
            "version": USERS_VERSION,
            "revision": self.revision,
            "users": {name: None if user is None else _encode_user(user) for name, user in self.users.items()},
            "roles": {name: None if role is None else _encode_role(role) for name, role in self.roles.items()},
            "tokens": {digest.hex(): None if token is None else list(token) for digest, token in self.tokens.items()},
            "enabled": self.enabled,
            "secret": self.secret.hex(),
        }
        return json.dumps(fields).encode()

    @classmethod
    def decode(cls, data: bytes) -> Self:
        """Decode a command value. Raises `Corruption`."""
        try:
            fields = _checked(parsed(data))
            enabled = fields["enabled"]
            return cls(
                number(fields["revision"]),
                {text(name): None if user is None else _decode_user(user) for name, user in fields["users"].items()},
                {text(name): None if role is None else _decode_role(role) for name, role in fields["roles"].items()},
                {
                    bytes.fromhex(digest): None if token is None else _decode_token(token)
                    for digest, token in fields["tokens"].items()
                },
                None if enabled is None else flag(enabled),
                bytes.fromhex(fields["secret"]),
            )
        except (KeyError, TypeError, ValueError, AttributeError) as error:
            raise Corruption(f"an authentication change can't be read: {error!r}") from error


class Users:
    """The in-memory authentication state. A node keeps one instance for its lifetime and updates it in place."""

    def __init__(self) -> None:
        self.is_enabled = False
        """Whether authentication is enabled."""
        self.revision = 0
        self.secret = b""
        """The secret that members use to authenticate each other. It is generated when authentication is enabled, and
        may be empty while it is disabled.
        """
        self.users: dict[str, User] = {}
        self.roles: dict[str, Role] = {}
        self.tokens: dict[bytes, Token] = {}

    def become(self, other: "Users") -> None:
        """Replace this object's content with that of `other`."""
        self.is_enabled, self.revision, self.secret = other.is_enabled, other.revision, other.secret
        self.users, self.roles, self.tokens = other.users, other.roles, other.tokens

    def load(self, pairs: Iterable[tuple[bytes, bytes]]) -> Self:
        """Load stored records. Raises `Corruption`."""
        for key, record in pairs:
            load_auth_record(self, key, record)
        return self

    def apply(self, change: Change) -> list[tuple[bytes, bytes | None]] | None:
        """Apply a change and return the records to write, where a None value means deletion.

        Return None if the change's revision does not match.
        """
        if change.revision != self.revision:
            return None
        change = change._replace(tokens={**self._revoked_tokens(change), **change.tokens})
        _update(self.users, change.users)
        _update(self.roles, change.roles)
        _update(self.tokens, change.tokens)
        if change.enabled is not None:
            self.is_enabled = change.enabled
        self.secret = change.secret or self.secret
        self.revision += not change.is_token_only
        return list(self._records(change))

    def without_late_renewals(self, change: Change) -> Change:
        """Drop renewals that would shorten a token's life. A partitioned node may have missed newer renewals."""
        tokens = {
            digest: token
            for digest, token in change.tokens.items()
            if token is None or token.expires_at_ms >= self.tokens.get(digest, token).expires_at_ms
        }
        return change._replace(tokens=tokens)

    def _revoked_tokens(self, change: Change) -> dict[bytes, Token | None]:
        """Return the tokens that a change implicitly revokes."""
        if change.enabled is False:
            return dict.fromkeys(self.tokens)
        losing = {name for name, user in change.users.items() if self._loses_password(name, user)}
        return {digest: None for digest, token in self.tokens.items() if token.user in losing} if losing else {}

    def _loses_password(self, name: str, user: User | None) -> bool:
        known = self.users.get(name)
        return known is not None and (user is None or user.password_hash != known.password_hash)

    def has(self, change: Change) -> bool:
        """Return whether the state already reflects a change, ignoring its secret."""
        return (
            all(self.users.get(name) == user for name, user in change.users.items())
            and all(self.roles.get(name) == role for name, role in change.roles.items())
            and all(self.tokens.get(digest) == token for digest, token in change.tokens.items())
            and change.enabled in (None, self.is_enabled)
        )

    def _records(self, change: Change) -> Iterator[tuple[bytes, bytes | None]]:
        for name, user in change.users.items():
            yield _USER_PREFIX + name.encode(), None if user is None else _record(_encode_user(user))
        for name, role in change.roles.items():
            yield _ROLE_PREFIX + name.encode(), None if role is None else _record(_encode_role(role))
        for digest, token in change.tokens.items():
            yield TOKEN_PREFIX + digest, None if token is None else _record(list(token))
        if not change.is_token_only:
            yield META_KEY, _meta_record(self, self.secret)


def load_auth_record(users: Users, key: bytes, record: bytes) -> None:
    """Add one stored record. Raises `Corruption`."""
    kind, name = key[:2], key[2:]
    try:
        content = _checked(parsed(record))["content"]
        if kind == _USER_PREFIX:
            users.users[name.decode()] = _decode_user(content)
        elif kind == _ROLE_PREFIX:
            users.roles[name.decode()] = _decode_role(content)
        elif kind == TOKEN_PREFIX:
            users.tokens[name] = _decode_token(content)
        elif key == META_KEY:
            users.is_enabled, users.revision = flag(content["enabled"]), number(content["revision"])
            users.secret = bytes.fromhex(content["secret"])
        else:
            raise Corruption("unknown record key")
    except (KeyError, TypeError, ValueError, AttributeError) as error:
        raise Corruption(f"an authentication record can't be read: {error!r}") from error


def unknown_to_etcd(users: Mapping[str, User]) -> list[str]:
    """Return the names of the users whose passwords etcd can't check."""
    hashes = {name: user.password_hash for name, user in users.items()}
    return sorted(name for name, each in hashes.items() if each and not each.startswith(BCRYPT_PREFIX))


def with_secret(record: bytes, secret: bytes) -> bytes:
    """Return the `META_KEY` record with a new secret, or unchanged if auth is disabled. Raises `Corruption`."""
    users = Users()
    load_auth_record(users, META_KEY, record)
    return _meta_record(users, secret) if users.is_enabled else record


def enables_users(record: bytes | None) -> bool:
    """Return whether this `META_KEY` record, if any, has authentication enabled. Raises `Corruption`."""
    users = Users()
    if record is not None:
        load_auth_record(users, META_KEY, record)
    return users.is_enabled


def _meta_record(users: Users, secret: bytes) -> bytes:
    return _record({"enabled": users.is_enabled, "revision": users.revision, "secret": secret.hex()})


def _record(content: Any) -> bytes:
    return json.dumps({"version": USERS_VERSION, "content": content}).encode()


def _checked(fields: dict[str, Any]) -> dict[str, Any]:
    if fields["version"] != USERS_VERSION:
        raise ValueError(f"version {fields['version']} was written by another release")
    return fields


def _update(present: dict[Any, Any], changes: Mapping[Any, Any]) -> None:
    for name, value in changes.items():
        if value is None:
            present.pop(name, None)
        else:
            present[name] = value


def _encode_user(user: User) -> list[Any]:
    return [user.password_hash, list(user.roles)]


def _decode_user(fields: list[Any]) -> User:
    password_hash, roles = fields
    return User(text(password_hash), tuple(map(text, _items(roles))))


def _encode_role(role: Role) -> list[Any]:
    return [[each.access.value, each.key.hex(), each.range_end.hex()] for each in role.permissions]


def _decode_role(fields: list[Any]) -> Role:
    permissions = [
        Permission(_ACCESSES[number(access)], bytes.fromhex(key), bytes.fromhex(end))
        for access, key, end in _items(fields)
    ]
    return Role(tuple(permissions))


def _decode_token(fields: list[Any]) -> Token:
    user, expires_at_ms = fields
    return Token(text(user), number(expires_at_ms))


def _items(fields: Any) -> list[Any]:
    if type(fields) is not list:
        raise ValueError(f"expected a list, got {fields!r}")
    return fields
