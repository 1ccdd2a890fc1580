"""Concurrency limits for expensive methods.

Each user has its own limit. Non-root users also share a total limit, which does not apply to root users.
"""

from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager

from meteora.errors import Overloaded
from meteora.server.requests.caller import Caller


class CallLimiter:
    """The concurrency slots of one method on one node."""

    def __init__(self, work: str, *, each: int, total: int) -> None:
        """`each` limits calls per user, and `total` those of all non-root users. `work` names the method in errors."""
        self._work = work
        self._each = each
        self._total = total
        self._calls_by_user: Counter[str] = Counter()
        self._non_root_calls = 0
        """Number of running calls by non-root users."""

    @contextmanager
    def taken_by(self, caller: Caller) -> Iterator[None]:
        """Hold a slot during a block. Raises `Overloaded`. With auth disabled, all callers count as one root user."""
        user, is_other = caller.user, int(not caller.has_full_access)
        if self._calls_by_user[user] >= self._each or (is_other and self._non_root_calls >= self._total):
            raise Overloaded(
                f"this node has reached its limit of concurrent calls for {self._work}: cancel one call, or wait"
            )
        self._calls_by_user[user] += 1
        self._non_root_calls += is_other
        try:
            yield
        finally:
            self._non_root_calls -= is_other
            self._calls_by_user[user] -= 1
            if not self._calls_by_user[user]:
                del self._calls_by_user[user]
