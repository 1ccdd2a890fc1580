"""Password hashing and verification on a dedicated thread.

Hashes use argon2id, or bcrypt to allow a rollback to etcd, which supports only bcrypt. A node verifies both kinds. A
user migrated from etcd keeps its bcrypt hash, with etcd's cost, until its password changes.

Rules:

- A check for an unknown user verifies a dummy hash, so that it is slow too. Hashing uses at most one core.
- One check runs at a time, and its result is counted before the next starts, even if its caller has cancelled. So
  neither concurrent nor cancelled guesses bypass the throttling in `meteora.server.access.logins`.
- A correct password is cached as an HMAC of itself and its stored hash, under a random key. A check consults the cache
  only after queueing and throttling. No plaintext password is cached or logged.
"""

import asyncio
import hmac
import os
import re
from collections import OrderedDict
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any, Final, TypeVar

import bcrypt
from argon2 import PasswordHasher
from argon2.exceptions import VerificationError

from meteora.errors import InvalidRequest, Overloaded
from meteora.state.users import BCRYPT_PREFIX

MAX_WAITING: Final = 4_096
"""Maximum queued password operations. This leaves three quarters of the default request limit to other calls."""

MAX_PASSWORD_BYTES: Final = 1024

BCRYPT_PASSWORD_BYTES: Final = 72
"""Bytes of a password that bcrypt uses. Verification ignores the rest."""

BCRYPT_HASH: Final = re.compile(r"\$2[abxy]\$(0[4-9]|[12][0-9]|3[01])\$[./A-Za-z0-9]{53}")
"""A bcrypt hash: the version, the cost, and the salt with the digest."""

REMEMBERED_SECONDS: Final = 60.0
"""Maximum seconds that a correct password stays cached. etcd's Go client logs in for each stream."""

IN_TURN: Final = 32
"""Maximum checks per event loop iteration, when they need no hashing."""

T = TypeVar("T")


class Passwords:
    """A password hasher and verifier. The caller must use it on one event loop, and `close` it."""

    def __init__(self, bcrypt_cost: int | None = None) -> None:
        """With `bcrypt_cost`, new hashes use etcd's bcrypt format where possible."""
        self._bcrypt_cost = bcrypt_cost
        # 19 MiB and two passes are OWASP's recommended minimum. One lane, so that a check uses one core.
        self._hasher = PasswordHasher(time_cost=2, memory_cost=19 * 1024, parallelism=1)
        self._thread = ThreadPoolExecutor(1, "passwords")
        self._waiting: OrderedDict[asyncio.Future[Any], Callable[[], Awaitable[Any]]] = OrderedDict()
        self._worker: asyncio.Task[None] | None = None
        self._key = os.urandom(32)
        self._verified: set[bytes] = set()
        self._forgetting: asyncio.TimerHandle | None = None
        self._dummy_hash = ""
        """Dummy hash that is verified for a user that is unknown or has no password. Created on first use."""

    async def close(self) -> None:
        """Cancel queued work, finish running work, and stop the thread."""
        while self._waiting:
            self._waiting.popitem()[0].cancel()
        if self._worker is not None:
            await self._worker
        if self._forgetting is not None:
            self._forgetting.cancel()
        await asyncio.to_thread(self._thread.shutdown, cancel_futures=True)

    async def hash(self, password: str, *, may_be_bcrypt: bool = True) -> str:
        """Return the hash of a password. Raise `InvalidRequest` if it is too long, or `Overloaded`."""
        _check_length(password)
        make = self._hash if may_be_bcrypt else self._hasher.hash
        return await self._in_turn(partial(self._on_thread, make, password))

    def _hash(self, password: str) -> str:
        # bcrypt truncates long passwords, so it would accept any password with the same first 72 bytes.
        if self._bcrypt_cost is None or len(password.encode()) > BCRYPT_PASSWORD_BYTES:
            return self._hasher.hash(password)
        return bcrypt.hashpw(password.encode(), bcrypt.gensalt(self._bcrypt_cost, prefix=b"2a")).decode()

    async def is_right(
        self,
        password_hash: str | None,
        password: str,
        begin: Callable[[], None] = lambda: None,
        end: Callable[[bool], None] = lambda _: None,
    ) -> bool:
        """Return whether a password matches a hash. Without a hash, verify a dummy hash and return False.

        Calls `begin` when the check starts, and `end` with its result. Raises the errors of `hash` and `begin`.
        """
        _check_length(password)

        async def check() -> bool:
            begin()
            is_right = await self._check(password_hash or "", password)
            end(is_right)
            return is_right

        return await self._in_turn(check)

    async def _check(self, password_hash: str, password: str) -> bool:
        pair = f"{len(password_hash)}:{password_hash}{password}".encode()
        if hmac.digest(self._key, pair, "sha256") in self._verified:
            return True
        if not (await self._on_thread(self._verify, password_hash, password) and password_hash):
            return False
        if not self._verified:
            self._forgetting = asyncio.get_running_loop().call_later(REMEMBERED_SECONDS, self._forget)
        self._verified.add(hmac.digest(self._key, pair, "sha256"))
        return True

    def _forget(self) -> None:
        self._key, self._verified = os.urandom(32), set()

    def _verify(self, password_hash: str, password: str) -> bool:
        self._dummy_hash = self._dummy_hash or self._hash("")
        password_hash = password_hash or self._dummy_hash
        try:
            if password_hash.startswith(BCRYPT_PREFIX):
                return bcrypt.checkpw(password.encode()[:BCRYPT_PASSWORD_BYTES], password_hash.encode())
            return self._hasher.verify(password_hash, password)
        except (VerificationError, ValueError):  # Both libraries raise `ValueError` for a malformed hash.
            return False

    def _on_thread(self, work: Callable[..., T], *arguments: str) -> Awaitable[T]:
        return asyncio.get_running_loop().run_in_executor(self._thread, work, *arguments)

    async def _in_turn(self, work: Callable[[], Awaitable[T]]) -> T:
        if len(self._waiting) >= MAX_WAITING:
            raise Overloaded(f"{MAX_WAITING} passwords are already waiting to be checked: try again later")
        result: asyncio.Future[T] = asyncio.get_running_loop().create_future()
        self._waiting[result] = work
        if self._worker is None or self._worker.done():
            self._worker = asyncio.create_task(self._work())
        try:
            return await result
        finally:
            self._waiting.pop(result, None)
            del result  # Avoid a reference cycle through the error's traceback.

    async def _work(self) -> None:
        while self._waiting:
            for _ in range(IN_TURN):
                if self._waiting:
                    await _settle(*self._waiting.popitem(last=False))
            await asyncio.sleep(0)


async def _settle(result: asyncio.Future[T], work: Callable[[], Awaitable[T]]) -> None:
    """Run `work`. Set its outcome on `result` unless the caller has cancelled that future."""
    try:
        value = await work()
    except Exception as error:  # noqa: BLE001  the caller gets it
        if not result.done():
            result.set_exception(error.with_traceback(None))
    else:
        if not result.done():
            result.set_result(value)


def _check_length(password: str) -> None:
    if len(password.encode()) > MAX_PASSWORD_BYTES:
        raise InvalidRequest(f"a password may have at most {MAX_PASSWORD_BYTES} bytes")
