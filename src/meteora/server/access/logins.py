"""The delay for guessed passwords.

Rules:

- The wait grows with each failed attempt: with a name from an address, with that name from anywhere, and from that
  address with any name.
- Where a user has logged in before, only its own failures there count against it. So failures under its name elsewhere
  don't keep it out.
- The tables are bounded. A name or an address that is evicted begins without failures.
"""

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
"""Names, addresses and pairs of them; and as many pairs that have logged in."""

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
        self.succeeded = self.failed = 0
        """Since the start."""
        self.refused = 0
        """Without a look, because too many have failed."""

    def check(self, user: str, address: str) -> None:
        """Raise `Overloaded`, with the time to wait, if too much has failed just now for another attempt."""
        wait = max(self._may_try_at(each) for each in self._limited_by(user, address)) - self._clock()
        if wait > 0:
            self.refused += 1
            raise Overloaded(f"too many failed logins: try again in {wait:.1f} s")

    def _limited_by(self, user: str, address: str) -> Iterable[tuple[str, str]]:
        pair = (user, address)
        return (pair,) if pair in self._welcome else (pair, (user, ""), ("", address))

    def _may_try_at(self, who: tuple[str, str]) -> float:
        failed = self._failed.get(who)
        if failed is None or failed.times <= FREE_FAILURES:
            return 0.0
        doublings = min(failed.times - FREE_FAILURES - 1, 20)
        return failed.last_at + min(FIRST_WAIT_SECONDS * 2.0**doublings, MAX_WAIT_SECONDS)

    def note_failure(self, user: str, address: str) -> None:
        """Count a wrong name or password."""
        self.failed += 1
        now = self._clock()
        for each in ((user, address), (user, ""), ("", address)):
            times, last_at = self._failed.pop(each, _Failed(0, now))
            self._failed[each] = _Failed(1 if now - last_at > FORGOTTEN_SECONDS else times + 1, now)
        _trim(self._failed)

    def note_success(self, user: str, address: str) -> None:
        """Count a right password."""
        self.succeeded += 1
        self._failed.pop((user, address), None)
        self._welcome.pop((user, address), None)
        self._welcome[user, address] = None
        _trim(self._welcome)


def _trim(table: OrderedDict[tuple[str, str], Any]) -> None:
    while len(table) > MAX_REMEMBERED:
        table.popitem(last=False)
