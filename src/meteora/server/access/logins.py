"""Per-node login throttling against password guessing.

Rules:

- After `FREE_FAILURES`, the delay doubles with each failure, up to a maximum. Failures are counted per name, per
  address, and per pair of both.
- At an address from which a user is known to have logged in, the per-name and per-address counts don't apply. So
  failures under the same name elsewhere don't lock the user out.
- Repeating a recent wrong password is not a new guess: it delays only attempts with that name and password. So a client
  that retries a stale password locks out neither its user's other clients nor those behind the same proxy.
- The tables are bounded. An evicted count starts again at zero.
"""

import hmac
import os
from collections import OrderedDict
from collections.abc import Callable, Iterable
from time import monotonic
from typing import Any, Final, NamedTuple

from meteora.errors import Overloaded

FREE_FAILURES: Final = 4
"""Number of failures allowed before the first delay."""

FIRST_WAIT_SECONDS: Final = 0.25
MAX_WAIT_SECONDS: Final = 30.0
"""Maximum seconds of delay, which doubles with each failure. Kept low, as deliberate failures also delay others."""

MAX_REMEMBERED: Final = 10_000
"""Maximum entries in each table: failure counts, wrong guesses, and successful logins."""

FORGOTTEN_SECONDS: Final = 600.0
"""Seconds without a failure after which a failure count resets."""


class _Failed(NamedTuple):
    """A count of failed attempts and the time of the last one."""

    times: int
    last_at: float


class Logins:
    """Recent attempts to log in, and their results."""

    def __init__(self, clock: Callable[[], float] = monotonic) -> None:
        self._clock = clock
        self._failed: OrderedDict[tuple[str, str], _Failed] = OrderedDict()
        """Failures by user and address. An empty user or address matches any."""
        self._trusted: OrderedDict[tuple[str, str], None] = OrderedDict()
        """The (user, address) pairs of the most recent successful logins."""
        self._guesses: OrderedDict[bytes, _Failed] = OrderedDict()
        """Failures by `fingerprint`, the oldest first."""
        self._key = os.urandom(32)
        self.succeeded = self.failed = 0
        """Numbers of successful and failed password checks since the node started."""
        self.refused = 0
        """Number of logins throttled without a password check."""

    def fingerprint(self, user: str, password_hash: str | None, password: str) -> bytes:
        """Return a keyed hash of a guess. It covers the stored hash: a password change may make the guess right."""
        return hmac.digest(self._key, repr((user, password_hash, password)).encode(), "sha256")

    def check(self, user: str, address: str, guess: bytes = b"") -> None:
        """Raise `Overloaded`, with the remaining delay, if this attempt is throttled."""
        now = self._clock()
        while self._guesses and now - next(iter(self._guesses.values())).last_at > FORGOTTEN_SECONDS:
            self._guesses.popitem(last=False)
        wait = max(_may_try_at(self._failed.get(each)) for each in self._limited_by(user, address)) - now
        if wait <= 0:  # Otherwise the delay would let an uncounted attempt reveal which passwords were tried.
            wait = _may_try_at(self._guesses.get(guess)) - now
        if wait > 0:
            self.refused += 1
            raise Overloaded(f"too many failed logins: try again in {wait:.1f} s")

    def _limited_by(self, user: str, address: str) -> Iterable[tuple[str, str]]:
        pair = (user, address)
        return (pair,) if pair in self._trusted else (pair, (user, ""), ("", address))

    def note_failure(self, user: str, address: str, guess: bytes = b"") -> None:
        """Count a wrong name or password. `guess` is its `fingerprint`; without one, it counts as new."""
        self.failed += 1
        now = self._clock()
        if guess not in self._guesses:
            for each in ((user, address), (user, ""), ("", address)):
                _count(self._failed, each, now)
        if guess:
            _count(self._guesses, guess, now)

    def note_success(self, user: str, address: str) -> None:
        """Record a successful login."""
        self.succeeded += 1
        self._failed.pop((user, address), None)
        self._trusted.pop((user, address), None)
        self._trusted[user, address] = None
        _trim(self._trusted)


def _may_try_at(failed: _Failed | None) -> float:
    if failed is None or failed.times <= FREE_FAILURES:
        return 0.0
    doublings = min(failed.times - FREE_FAILURES - 1, 20)
    return failed.last_at + min(FIRST_WAIT_SECONDS * 2.0**doublings, MAX_WAIT_SECONDS)


def _count(table: OrderedDict[Any, _Failed], key: object, now: float) -> None:
    times, last_at = table.pop(key, _Failed(0, now))
    table[key] = _Failed(1 if now - last_at > FORGOTTEN_SECONDS else times + 1, now)
    _trim(table)


def _trim(table: OrderedDict[Any, Any]) -> None:
    while len(table) > MAX_REMEMBERED:
        table.popitem(last=False)
