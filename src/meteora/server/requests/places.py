"""Concurrency limits for expensive methods.

Rule: no user can take all slots, and non-root users take none of root's.
"""

from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager

from meteora.errors import Overloaded
from meteora.server.requests.caller import Caller


class Places:
    """The concurrency slots of one method on one node."""

    def __init__(self, work: str, *, each: int, total: int) -> None:
        """`each` limits calls per user, and `total` those of all non-root users. `work` names the method in errors."""
        self._work = work
        self._each = each
        self._total = total
        self._of_users: Counter[str] = Counter()
        self._of_others = 0
        """Number of running calls by non-root users."""

    @contextmanager
    def taken_by(self, caller: Caller) -> Iterator[None]:
        """Hold a slot during a block. Raises `Overloaded`. With auth disabled, all callers count as one root user."""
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
