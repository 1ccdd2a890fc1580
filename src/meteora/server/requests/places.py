"""The places for the costly calls of one method.

Rule: no user can take all places, and users without the role root take none of root's.
"""

from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager

from meteora.errors import Overloaded
from meteora.server.requests.caller import Caller


class Places:
    """The places of one method at one node."""

    def __init__(self, work: str, *, each: int, total: int) -> None:
        """`each`: calls of one user; `total`: calls of all users without the role root. `work` names it in errors."""
        self._work = work
        self._each = each
        self._total = total
        self._of_users: Counter[str] = Counter()
        self._of_others = 0
        """Calls of users without the role root."""

    @contextmanager
    def taken_by(self, caller: Caller) -> Iterator[None]:
        """Hold a place while a block runs. Raises `Overloaded`. Without auth, all callers count as one root."""
        user, is_other = caller.user, int(not caller.may_everything)
        if self._of_users[user] >= self._each or (is_other and self._of_others >= self._total):
            raise Overloaded(
                f"this node is already running {self._work} for too many callers: cancel one call, or wait"
            )
        self._of_users[user] += 1
        self._of_others += is_other
        try:
            yield
        finally:
            self._of_others -= is_other
            self._of_users[user] -= 1
            if not self._of_users[user]:
                del self._of_users[user]
