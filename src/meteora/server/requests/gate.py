"""Authentication and authorization of callers against the users and roles that this node has applied.

Rules:

- While authentication is disabled, every caller is anonymous and has full access, and no token is looked up.
- A token is looked up by its digest, so that timing does not help to guess tokens. Known tokens are cached under
  Python's keyed hash. A change of the auth revision invalidates the cache.
- Another member may know a token or a renewal that this node has not applied. So before `admit` rejects such a token,
  the node catches up with all writes that were acknowledged before the call.
- With `--cert-users`, a client without a token can authenticate as the user that its certificate names. An invalid
  token never falls back to the certificate.
- Members authenticate with a proof derived from a secret in the replicated state. Only the Raft port accepts the proof:
  a former member also knows the secret, but may no longer be able to reach that port.
"""

import asyncio
import hmac
from collections.abc import Callable
from hashlib import sha256
from time import time
from typing import Final, NamedTuple

from meteora.errors import PermissionDenied, Unauthenticated
from meteora.node.node import Node
from meteora.observability.logs import OnceLog, get_logger
from meteora.server.requests.caller import ANONYMOUS, MEMBER, NOBODY, Caller, Kind, caller_of
from meteora.server.requests.token_renewals import SLACK, TokenRenewals, ttl_ms_of
from meteora.state.users import ROOT, Access, Users

AUTHORIZATION_KEY: Final = "authorization"
"""Metadata key for a caller's token or a member's proof."""

TOKEN_KEY: Final = "token"
"""Metadata key under which etcd clients send their token."""

LOG_REPEAT_SECONDS: Final = 60.0
"""Seconds after which a repeated rejection is logged again."""

MAX_REMEMBERED: Final = 10_000
"""Number of cached tokens above which the cache is cleared."""

MIN_USE_PAUSE_SECONDS: Final = 0.25
"""Minimum seconds between periodic refreshes of an open stream's token, whatever TTL the token claims."""

_log = get_logger("users")

_BEARER: Final = "bearer "

_NEEDS_LOGIN: Final = (
    "authentication is enabled, and the client is not logged in: give a user name and a password (--user)"
)
_NOT_VALID: Final = "the token is not valid or has expired: log in again"

_VERBS: Final = {Access.READ: "read", Access.WRITE: "write", Access.READWRITE: "read and write"}


class CertificateName(NamedTuple):
    """The common name in a client's verified certificate."""

    name: str


Credential = str | CertificateName | None
"""The proof of a caller's identity: a token or a member's proof from the metadata, a certificate, or nothing."""


class _CachedToken(NamedTuple):
    """A token that was issued. It may have expired."""

    caller: Caller
    digest: bytes
    ttl_ms: int
    """Sliding TTL in milliseconds, renewed on use; 0 if the token's expiry is fixed."""


class Gate:
    """Authenticates and authorizes the callers of one node."""

    def __init__(self, node: Node, clock: Callable[[], float] = time) -> None:
        """`clock` returns seconds since the epoch, for token expiry."""
        self._node = node
        self._renewals = TokenRenewals(node, clock)
        self.users = node.users
        self._known: dict[str, _CachedToken] = {}
        self._callers: dict[str, Caller] = {}
        """Cached callers by user name."""
        self._known_at_revision = 0
        self.unauthenticated = 0
        """Number of `Unauthenticated` errors that this gate has created."""
        self.denied = 0
        """Number of `PermissionDenied` errors that this gate has created."""
        self._refusals = OnceLog(_log, again_after_seconds=LOG_REPEAT_SECONDS)

    # Authentication

    def identify(self, credential: Credential, *, accepts_members: bool = False) -> Caller:
        """Return the caller according to the local state. `accepts_members`: whether to accept a member's proof."""
        if not self.users.is_enabled:
            return ANONYMOUS
        if isinstance(credential, CertificateName):
            return self._user_named(credential.name)
        if not credential:
            return NOBODY
        if accepts_members and self._is_member_proof(credential):
            return MEMBER
        known = self._look_up(credential)
        return known.caller if known is not None and self._renewals.use(known.digest, known.ttl_ms) else NOBODY

    def _user_named(self, name: str) -> Caller:
        self._forget_outdated()
        if name not in self._callers:
            if name not in self.users.users:
                return NOBODY
            self._callers[name] = caller_of(self.users, name)
        return self._callers[name]

    async def admit(
        self,
        credential: Credential,
        deadline: float,
        *,
        is_root_needed: bool = False,
        accepts_members: bool = False,
    ) -> Caller:
        """Return the caller. Catch up first if root is required, or the credential may be newer than the local state.

        Raises `Unauthenticated`, `PermissionDenied`, and the errors of `Node.catch_up`.
        """
        if is_root_needed or (credential and self.users.is_enabled and self._may_be_newer(credential)):
            # A new token must be accepted, and a revoked role must not count.
            await self._node.catch_up(deadline)
        caller = self.identify(credential, accepts_members=accepts_members)
        if is_root_needed:
            self.ensure_root(caller, credential)
        elif caller.kind is Kind.NOBODY:
            raise self._unknown(credential)
        return caller

    # Permissions

    def check(self, credential: Credential, access: Access, key: bytes, range_end: bytes = b"") -> None:
        """Raise `Unauthenticated` or `PermissionDenied` unless the caller has `access` to every key of a range.

        Without `range_end`, only `key` is checked; see `Ranges.hold`.
        """
        caller = self.identify(credential)
        if not caller.may(access, key, range_end):
            which = "these keys" if range_end else "this key"
            raise self.refusal(caller, credential, f"may not {_VERBS[access]} {which}: no role permits it")

    def ensure_root(self, caller: Caller, credential: Credential) -> None:
        """Raise `Unauthenticated` or `PermissionDenied` unless the caller may do everything."""
        if not caller.has_full_access:
            raise self.refusal(caller, credential, f"may not perform this operation: it needs the role {ROOT}")

    def refusal(self, caller: Caller, credential: Credential, why: str) -> Unauthenticated | PermissionDenied:
        """Count and log a rejection, and return its error. For a known user, the message is "user NAME" plus `why`."""
        if caller.kind is Kind.NOBODY:
            return self._unknown(credential)
        self.denied += 1
        self._refusals.warning("a request was refused", (caller.user, why), user=caller.user, cause=why)
        return PermissionDenied(f"user {caller.user!r} {why}")

    def _unknown(self, credential: Credential) -> Unauthenticated | PermissionDenied:
        if isinstance(credential, CertificateName):
            self.denied += 1
            why = "matches no user: add that user, or log in"
            self._refusals.warning(
                "a request was refused", (credential.name, why), certificate=credential.name, cause=why
            )
            return PermissionDenied(f"the certificate of {credential.name!r} {why}")
        why = _NOT_VALID if credential else _NEEDS_LOGIN
        self.unauthenticated += 1
        # Not a warning: clients routinely log in, or replace an expired token, only after this error.
        self._refusals.info("a request was refused", why, cause=why)
        return Unauthenticated(why)

    # Members

    @property
    def member_authorization(self) -> str:
        """The proof that this node is a member, for other members; empty if there is no secret yet."""
        return f"Member {_proof(self.users)}" if self.users.secret else ""

    def _is_member_proof(self, authorization: str) -> bool:
        proof = self.member_authorization
        return bool(proof) and hmac.compare_digest(authorization.encode(), proof.encode())

    # Tokens

    def _may_be_newer(self, credential: str | CertificateName) -> bool:
        """Return whether a credential is unknown here, or is an expired token that another node may have renewed."""
        if isinstance(credential, CertificateName):
            return credential.name not in self.users.users
        known = self._look_up(credential)
        return known is None or (known.ttl_ms > 0 and not self._renewals.use(known.digest, known.ttl_ms))

    def _forget_outdated(self) -> None:
        if self._known_at_revision != self.users.revision or len(self._known) > MAX_REMEMBERED:
            self._known.clear()
            self._callers.clear()
            self._known_at_revision = self.users.revision

    def _look_up(self, authorization: str) -> _CachedToken | None:
        self._forget_outdated()
        known = self._known.get(authorization)
        if known is None:
            known = self._find(authorization)
            if known is not None:
                self._known[authorization] = known
        return known

    def _find(self, authorization: str) -> _CachedToken | None:
        # etcd clients omit the "Bearer" prefix.
        has_bearer_prefix = authorization[: len(_BEARER)].lower() == _BEARER
        secret = authorization[len(_BEARER) :] if has_bearer_prefix else authorization
        digest = digest_of(secret)
        token = self.users.tokens.get(digest)
        if token is None or token.user not in self.users.users:
            return None
        return _CachedToken(self._user_named(token.user), digest, ttl_ms_of(secret))


class TokenUse:
    """Keeps a renewable token alive until `close`."""

    def __init__(self, gate: Gate, credential: Credential) -> None:
        self._gate = gate
        self._credential = credential
        # The unverified TTL in the token is good enough for the interval: this node may not know the token yet.
        ttl_ms = ttl_ms_of(credential) if isinstance(credential, str) else 0
        self._pause_seconds = max(ttl_ms / 1000 * SLACK, MIN_USE_PAUSE_SECONDS)
        self._timer = asyncio.get_running_loop().call_later(self._pause_seconds, self._use) if ttl_ms else None

    def _use(self) -> None:
        self._gate.identify(self._credential)
        self._timer = asyncio.get_running_loop().call_later(self._pause_seconds, self._use)

    def close(self) -> None:
        """If the token is renewable, stop the timer and refresh the token one last time."""
        if self._timer is not None:
            self._timer.cancel()
            self._gate.identify(self._credential)


def digest_of(token: str) -> bytes:
    """Return a token's SHA-256 digest, which the state stores instead of the token."""
    return sha256(token.encode()).digest()


def _proof(users: Users) -> str:
    return hmac.new(users.secret, b"member", sha256).hexdigest()
