"""The delay for guessed passwords.

Rules:

- The wait grows with each failed attempt: with a name from an address, with that name from anywhere, and from that
  address with any name.
- Where a user has logged in before, only its own failures there count against it. So failures under its name elsewhere
  don't keep it out.
- A wrong password that comes again is no new guess: it delays only the attempts with that name and password. So a
  client with a stale password keeps out neither its user's other clients, nor those behind the same proxy.
- The tables are bounded. A name or an address that is evicted begins without failures.
"""

import hmac
import os
from collections import OrderedDict
from collections.abc import Callable, Iterable
from time import monotonic
from typing import Any, Final, NamedTuple

from meteora.errors import Overloaded

FREE_FAILURES: Final = 4
"""In a row, before the first wait."""

FIRST_WAIT_SECONDS: Final = 0.25
MAX_WAIT_SECONDS: Final = 30.0
"""After a failure: doubles with each. Not longer, because whoever fails on purpose keeps others waiting, too."""

MAX_REMEMBERED: Final = 10_000
"""Names, addresses and pairs of them; and as many wrong guesses, and pairs that have logged in."""

FORGOTTEN_SECONDS: Final = 600.0
"""After the last failure."""


class _Failed(NamedTuple):
    """Attempts in a row that have failed."""

    times: int
    last_at: float


class Logins:
    """Recent attempts to log in, and their results."""

    def __init__(self, clock: Callable[[], float] = monotonic) -> None:
        self._clock = clock
        self._failed: OrderedDict[tuple[str, str], _Failed] = OrderedDict()
        """By user and address, either of which may be empty: any."""
        self._welcome: OrderedDict[tuple[str, str], None] = OrderedDict()
        """Users, and addresses from which they have logged in."""
        self._guesses: OrderedDict[bytes, _Failed] = OrderedDict()
        """Failures by `fingerprint`, the oldest first."""
        self._key = os.urandom(32)
        self.succeeded = self.failed = 0
        """Since the start."""
        self.refused = 0
        """Without a look, because too many have failed."""

    def fingerprint(self, user: str, password_hash: str | None, password: str) -> bytes:
        """Return the identity of a guess. It changes with the stored hash, because the password may then be right."""
        return hmac.digest(self._key, repr((user, password_hash, password)).encode(), "sha256")

    def check(self, user: str, address: str, guess: bytes = b"") -> None:
        """Raise `Overloaded`, with the time to wait, if too much has failed just now for another attempt."""
        now = self._clock()
        while self._guesses and now - next(iter(self._guesses.values())).last_at > FORGOTTEN_SECONDS:
            self._guesses.popitem(last=False)
        wait = max(_may_try_at(self._failed.get(each)) for each in self._limited_by(user, address)) - now
        if wait <= 0:  # Otherwise the time would show, without a count, which passwords others have tried.
            wait = _may_try_at(self._guesses.get(guess)) - now
        if wait > 0:
            self.refused += 1
            raise Overloaded(f"too many failed logins: try again in {wait:.1f} s")

    def _limited_by(self, user: str, address: str) -> Iterable[tuple[str, str]]:
        pair = (user, address)
        return (pair,) if pair in self._welcome else (pair, (user, ""), ("", address))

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
        """Count a right password."""
        self.succeeded += 1
        self._failed.pop((user, address), None)
        self._welcome.pop((user, address), None)
        self._welcome[user, address] = None
        _trim(self._welcome)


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
