"""Hashes of passwords, made and checked on a thread of their own.

A hash is argon2id, or bcrypt where the data may go back to etcd, which checks nothing else. A node checks both kinds. A
user from etcd has a bcrypt hash, with the cost that etcd chose, until its password changes.

Rules:

- A wrong password costs a whole hash, whether or not there is such a user. A flood of logins takes one core at most.
- One check runs at a time, and its result is counted before the next begins, even if its caller has gone. So neither
  many guesses at once nor cancelled ones get around the delay of `meteora.server.access.logins`.
- A right password is remembered as an HMAC with its stored hash, under a random key. A check looks there only in its
  turn, after that delay. No password is kept or logged.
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
"""Passwords that wait for their turn. They leave three quarters of the default limit on requests to other calls."""

MAX_PASSWORD_BYTES: Final = 1024

BCRYPT_PASSWORD_BYTES: Final = 72
"""bcrypt, and so etcd, ignores the rest of a longer password."""

BCRYPT_HASH: Final = re.compile(r"\$2[abxy]\$(0[4-9]|[12][0-9]|3[01])\$[./A-Za-z0-9]{53}")
"""A bcrypt hash: the version, the cost, and the salt with the digest."""

REMEMBERED_SECONDS: Final = 60.0
"""Seconds for which a right password needs no further hash, at most. etcd's Go client logs in for each stream."""

IN_TURN: Final = 32
"""Checks that need no hash in one iteration of the event loop."""

T = TypeVar("T")


class Passwords:
    """Makes and checks hashes. Made and used on one event loop; to be closed."""

    def __init__(self, bcrypt_cost: int | None = None) -> None:
        """With `bcrypt_cost`, new hashes are those of etcd."""
        self._bcrypt_cost = bcrypt_cost
        # 19 MiB and two passes: what OWASP recommends as the least. One lane, so that a check takes one core.
        self._hasher = PasswordHasher(time_cost=2, memory_cost=19 * 1024, parallelism=1)
        self._thread = ThreadPoolExecutor(1, "passwords")
        self._waiting: OrderedDict[asyncio.Future[Any], Callable[[], Awaitable[Any]]] = OrderedDict()
        self._worker: asyncio.Task[None] | None = None
        self._key = os.urandom(32)
        self._right: set[bytes] = set()
        self._forgetting: asyncio.TimerHandle | None = None
        self._nobodys = ""
        """Checked in place of the hash of a user that there isn't. Made when it is needed first."""

    async def close(self) -> None:
        """Cancel the work that waits, finish the work that has begun, and end the thread."""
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
        # With bcrypt, any password that begins like a longer one would log in.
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
        """Return whether a password is that of a hash. Without a hash it is not, which takes as long.

        The check calls `begin` when it has its turn, and `end` with its result. Raises as `hash` and as `begin`.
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
        if hmac.digest(self._key, pair, "sha256") in self._right:
            return True
        if not (await self._on_thread(self._verify, password_hash, password) and password_hash):
            return False
        if not self._right:
            self._forgetting = asyncio.get_running_loop().call_later(REMEMBERED_SECONDS, self._forget)
        self._right.add(hmac.digest(self._key, pair, "sha256"))
        return True

    def _forget(self) -> None:
        self._key, self._right = os.urandom(32), set()

    def _verify(self, password_hash: str, password: str) -> bool:
        self._nobodys = self._nobodys or self._hash("")
        password_hash = password_hash or self._nobodys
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
            del result  # With its error's traceback, it would form a cycle.

    async def _work(self) -> None:
        while self._waiting:
            for _ in range(IN_TURN):
                if self._waiting:
                    await _settle(*self._waiting.popitem(last=False))
            await asyncio.sleep(0)


async def _settle(result: asyncio.Future[T], work: Callable[[], Awaitable[T]]) -> None:
    """Do the work, and pass its outcome to the caller, if that still waits."""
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
