"""Renewal of the etcd API's tokens while they are in use, because many etcd clients log in only once.

Such a token is `SECRET.TTL`, with the TTL in milliseconds. The stored digest covers both, so a caller can't change the
TTL. A node renews a token by writing a later expiry to the replicated state.

Rules:

- Each use keeps a valid token alive on this node for at least its TTL. The renewal is written in the background.
- A renewal is conditional on an auth revision at which the token existed. So it never revives a token that was revoked
  by a user deletion or a password change.
"""

import asyncio
from collections.abc import Callable
from itertools import islice
from typing import Final

from meteora.errors import RequestError
from meteora.node.node import Node
from meteora.state.result import WriteResult
from meteora.state.users import Change, Token

SLACK: Final = 0.25
"""Fraction of the TTL that is added to a token's stored expiry. Uses within that time need no write."""

MAX_AT_ONCE: Final = 500
"""Maximum tokens per write. Applying them takes a few milliseconds."""

ATTEMPT_SECONDS: Final = 2.0
PAUSE_SECONDS: Final = 0.1
"""Seconds between a failed write and the next one."""

_MAX_TTL_DIGITS: Final = 12
"""Maximum digits of a renewable TTL in milliseconds: about thirty years. A longer-lived token is not renewed."""


def renewable(secret: str, ttl_seconds: float) -> str:
    """Return a token that is renewed on use."""
    return f"{secret}.{round(ttl_seconds * 1000)}"


def ttl_ms_of(token: str) -> int:
    """Return the unverified TTL in a token, in milliseconds; 0 if its expiry is fixed."""
    ttl_ms = token.partition(".")[2]
    return int(ttl_ms) if len(ttl_ms) <= _MAX_TTL_DIGITS and ttl_ms.isdecimal() else 0


class TokenRenewals:
    """One node's pending token renewals, written one batch at a time."""

    def __init__(self, node: Node, clock: Callable[[], float]) -> None:
        """`clock`: seconds since the epoch."""
        self._node = node
        self._clock = clock
        self._due: dict[bytes, int] = {}
        """Pending expiries by digest. They apply on this node immediately, even without a leader."""
        self._is_writing = False

    def use(self, digest: bytes, ttl_ms: int) -> bool:
        """Return whether a token is valid. If so, renew it unless it has more than `ttl_ms` left."""
        token = self._node.users.tokens.get(digest)
        if token is None:
            return False
        now_ms = self._clock() * 1000
        if token.expires_at_ms > now_ms + ttl_ms:
            return True
        left_ms = max(token.expires_at_ms, self._due.get(digest, 0)) - now_ms
        if left_ms <= 0:
            return False
        if left_ms <= ttl_ms:
            self._due[digest] = int(now_ms + ttl_ms * (1 + SLACK))
        if not self._is_writing:
            self._write()
        return True

    def _write(self) -> None:
        users, now_ms = self._node.users, self._clock() * 1000
        self._is_writing = False
        self._due = {
            digest: expiry
            for digest, expiry in self._due.items()
            if digest in users.tokens and expiry > max(now_ms, users.tokens[digest].expires_at_ms)
        }
        if not self._due:
            return
        first = islice(self._due.items(), MAX_AT_ONCE)
        tokens = {digest: Token(users.tokens[digest].user, expiry) for digest, expiry in first}
        deadline = asyncio.get_running_loop().time() + ATTEMPT_SECONDS
        try:
            self._node.change_users(Change(users.revision, tokens=tokens), deadline).add_done_callback(self._written)
        except RequestError:
            return  # The node is stopping or overloaded. The next use retries.
        self._is_writing = True

    def _written(self, result: asyncio.Future[WriteResult | None]) -> None:
        if result.cancelled() or result.exception() is not None:
            result.get_loop().call_later(PAUSE_SECONDS, self._write)
        else:
            self._write()
