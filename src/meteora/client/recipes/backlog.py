"""Waiting for a free job in a queue.

Idle workers see a new job at about the same time, and even a failed claim costs writes. Waiting workers limit this
thundering herd without extra writes:

- A client's tasks on one event loop wait in FIFO order, and pick different jobs as their first candidates.
- A waiting client whose last claim succeeded tries immediately.
- Other waiting clients add a random delay, and skip the job if they see a claim. Short delays are exponentially rare,
  so typically only a few clients try before the first claim is visible.
"""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import islice
from math import inf, log1p
from typing import Final

from meteora.client.aio.calls import AsyncCalls
from meteora.client.core.prefixes import Prefix
from meteora.client.entries import Entry
from meteora.client.recipes.queue_follower import QueueFollower
from meteora.client.recipes.queue_state import Candidate, QueueState

REMEMBERED_QUEUES: Final = 64

CANDIDATES: Final = 8
"""Maximum free jobs to try in one transaction, because other clients also compete for the oldest job."""

MAX_IDLE_CLIENTS: Final = 1_000
"""Number of idle clients that the random delay is tuned for.

Before backoff, the delay is up to about ln(1000), or 7, times the estimated duration of a claim.
"""

MAX_BACKOFF: Final = 4
"""Maximum factor by which failed claims lengthen the random delay."""

MIN_CLAIM_SECONDS: Final = 0.03
MAX_CLAIM_SECONDS: Final = 0.25
"""Bounds on the estimated duration of a claim, in seconds."""


class Backlog:
    """The free jobs under a prefix, for the tasks of one client on one event loop."""

    def __init__(self, calls: AsyncCalls, prefix: Prefix) -> None:
        self._calls = calls
        self.follower = QueueFollower(calls, prefix, self._candidates)
        self._waiter_lock = asyncio.Lock()
        self._wanted: set[str] = set()
        """The keys of the jobs that tasks are currently trying to claim as their first candidate."""
        self._has_won = False
        self._claim_seconds = MIN_CLAIM_SECONDS

    def _candidates(self, state: QueueState) -> list[Candidate]:
        return list(islice((job for job in state.free() if job.key not in self._wanted), CANDIDATES))

    async def oldest(self, waits_until: float, losses: int) -> list[Candidate]:
        """Return the oldest free jobs. If there are none, wait, and raise `TimeoutError` at `waits_until`.

        `losses` counts the task's consecutive failed claims. After a failed claim, the task may wait for a longer
        random delay, even if jobs are free.
        """
        while True:
            free, seconds = self._candidates(self.follower.state), waits_until - self._calls.clock()
            if free and (not losses or seconds <= 0):
                return free
            if not (free or self.follower.state.is_whole):
                await self.follower.refresh()
            elif seconds <= 0:
                raise TimeoutError
            else:
                backoff, losses = min(2**losses, MAX_BACKOFF), 0
                try:
                    async with asyncio.timeout(None if seconds == inf else seconds), self._waiter_lock:
                        await self._wait(backoff)
                except TimeoutError:
                    # Rounding may leave the clock just short of the deadline.
                    waits_until = -inf

    async def _wait(self, backoff: int) -> None:
        """Watch the queue until this client should try to claim a job."""
        follower, clock, due_at = self.follower, self._calls.clock, inf
        while True:
            if not self._candidates(follower.state):
                due_at, backoff = inf, 1
                await (follower.follow(inf) if follower.state.is_whole else follower.refresh())
            elif self._has_won:
                return
            elif due_at == inf:
                due_at = clock() + backoff * self._claim_seconds * log1p(MAX_IDLE_CLIENTS * self._calls.chance())
            elif (seconds := due_at - clock()) > MIN_CLAIM_SECONDS / 100:
                await follower.follow(seconds)
            else:
                # The watch may lag behind the claim of another client.
                await follower.refresh()
                return

    @contextmanager
    def claiming(self, job: Candidate) -> Iterator[None]:
        """Hide a job from this client's other tasks while the block claims it."""
        began_at = self._calls.clock()
        self._wanted.add(job.key)
        try:
            yield
            self._claim_seconds = min(max(self._calls.clock() - began_at, MIN_CLAIM_SECONDS), MAX_CLAIM_SECONDS)
        finally:
            self._wanted.remove(job.key)
            self.follower.wake()

    def note_claim(self, claim: Entry) -> None:
        """Record a successful claim without waiting for the watch to deliver it."""
        self._has_won = True
        if claim.revision > self.follower.revision:
            self.follower.state.add(claim)

    def note_loss(self, job: Candidate) -> None:
        """Record that a task failed to claim this job and all its other candidates."""
        self._has_won = False
        self.follower.doubt(job)


class _Backlogs(dict[bytes, Backlog]):
    """The backlogs of one client and event loop, keyed by prefix, least recently used first."""


def backlog_of(calls: AsyncCalls, prefix: Prefix) -> Backlog:
    """Return the backlog that the tasks of this event loop share."""
    backlogs = calls.pool.loop_singleton(_Backlogs)
    backlog = backlogs[prefix] = backlogs.pop(prefix) if prefix in backlogs else Backlog(calls, prefix)
    if len(backlogs) > REMEMBERED_QUEUES:
        del backlogs[next(iter(backlogs))]
    return backlog
