"""Synchronization of a client's local copy of a job queue.

A client lists a short queue on every `take`. For a longer queue, it normally updates its last listing from a watch.

Rule: no background task runs between `take` calls. The tasks that are searching for a job update the shared copy one at
a time.
"""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from math import inf
from typing import Final

from meteora.client.aio.calls import AsyncCalls
from meteora.client.core.prefixes import Prefix
from meteora.client.errors import HistoryGone
from meteora.client.recipes.queue_listing import STEP_KEYS, list_queue
from meteora.client.recipes.queue_state import Candidate, QueueState
from meteora.client.recipes.watch import ChangeStream, read_revision
from meteora.errors import RequestError

SHORT_KEYS: Final = 64
"""Largest `QueueState` length at which a refresh prefers listing the whole queue to using a watch."""

REVISIONS_PER_KEY: Final = 10
"""Missed revisions per cached key above which a refresh lists the queue instead of replaying the changes."""

LINGER_SECONDS: Final = 5.0
"""Seconds for which the watch of a long queue stays open for the next `take` call."""

ASK_SECONDS: Final = 0.005
"""Initial seconds between watch progress requests, which repeat with backoff because etcd ignores some."""

SILENT_SECONDS: Final = 1.0
"""Seconds without watch progress before a refresh falls back to listing the queue."""


class QueueFollower:
    """The local copy of one queue, shared by the tasks of one event loop."""

    def __init__(self, calls: AsyncCalls, prefix: Prefix, has_job: Callable[[QueueState], object]) -> None:
        """Create an empty copy. `has_job` returns whether a state contains a job that can be claimed."""
        self._calls = calls
        self._prefix = prefix
        self._has_job = has_job
        self.state = QueueState(prefix)
        self._changes = self._changes_after(0)
        self._cluster_id = 0
        self._doubted: Candidate | None = None
        self._reading = asyncio.Lock()
        self._refreshes = 0
        """The number of refreshes that have begun."""
        self._outcome: tuple[int, RequestError | None] = 0, None
        """The sequence number and error of the last completed refresh."""
        self._wait: asyncio.Timeout | None = None
        self._is_woken = False
        self._users = 0
        self._closing: asyncio.TimerHandle | None = None

    @property
    def revision(self) -> int:
        """The revision of the copy."""
        return self._changes.revision

    @property
    def _is_short(self) -> bool:
        return self.state.is_whole and len(self.state) <= SHORT_KEYS

    @contextmanager
    def use(self) -> Iterator[None]:
        """Prevent the watch from being closed as idle while a block runs."""
        self._users += 1
        if self._closing is not None:
            self._closing.cancel()
        try:
            yield
        finally:
            self._users -= 1
            if not self._users and self._is_short:
                self._changes.close()
            elif not self._users:
                self._closing = asyncio.get_running_loop().call_later(LINGER_SECONDS, self._changes.close)

    async def refresh(self) -> None:
        """Update the copy with the changes made before this call. Concurrent callers may share a refresh.

        If watch progress is unreliable, as in old etcd releases, a copy that contains a free job may remain stale.
        """
        earlier = self._refreshes
        self.wake()
        async with self._reading:
            if self._outcome[0] <= earlier:
                self._refreshes += 1
                try:
                    await self._refresh()
                    self._outcome = self._refreshes, None
                except RequestError as error:
                    self._outcome = self._refreshes, error
                finally:
                    self.wake()
            if self._outcome[1] is not None:
                raise self._outcome[1]

    async def _refresh(self) -> None:
        is_current = len(self.state) and not self._is_short and await self._catch_up()
        if not (is_current and (self.state.is_whole or self._has_job(self.state))):
            self._replace(*await list_queue(self._calls, self._prefix, self._has_job))

    async def _catch_up(self) -> bool:
        """Try to read the changes up to the cluster's revision. Return False if a new listing is needed instead."""
        changes = self._changes
        revision = await read_revision(self._calls, self._prefix.first_key)
        is_near = 0 <= revision - changes.revision <= REVISIONS_PER_KEY * len(self.state)
        if not is_near or self._cluster_id != self._calls.routes.cluster_id:
            return False
        changes.on_progress = lambda _: self.wake()
        heard_at = self._calls.clock()
        with _repeating(changes.hurry):
            while self._changes is changes and (before := changes.revision) < revision:
                await self._read(SILENT_SECONDS if changes.trusts_progress else ASK_SECONDS)
                if changes.revision > before:
                    heard_at = self._calls.clock()
                elif not changes.trusts_progress:
                    # Old etcd releases report progress unreliably. The transaction that claims a job rechecks it, so a
                    # listing is needed only if the copy has no free job.
                    return bool(self._has_job(self.state))
                elif self._calls.clock() >= heard_at + SILENT_SECONDS:
                    return False
        return self._changes is changes

    def doubt(self, job: Candidate) -> None:
        """Record a failed claim. If watch progress is unreliable, make the next refresh list the queue.

        Two consecutive failures on the same job also force a listing, because a watch can miss an etcd restore.
        """
        if job == self._doubted or not self._changes.trusts_progress:
            self._cluster_id = 0
        self._doubted = job

    async def follow(self, seconds: float) -> None:
        """Wait up to `seconds` until the copy changes or `wake` is called."""
        with suppress(TimeoutError):
            async with asyncio.timeout(None if seconds == inf else seconds), self._reading:
                if not self._is_woken:
                    await self._read(None)
                self._is_woken = False

    def wake(self) -> None:
        """Wake the task that is waiting in `follow`."""
        self._is_woken = True
        if self._wait is not None and not self._wait.expired():
            self._wait.reschedule(0)

    async def _read(self, seconds: float | None) -> None:
        """Apply the next changes to the copy. Clear the copy if the history is no longer available."""
        try:
            async with asyncio.timeout(seconds) as self._wait:
                await self._changes.receive()
        except TimeoutError:
            pass
        except HistoryGone:
            self._replace(QueueState(self._prefix), 0)
        finally:
            self._wait = None
        for number, change in enumerate(iter(self._changes.pop, None), 1):
            self.state.change(change.key, change.entry)
            if number % STEP_KEYS == 0:
                await asyncio.sleep(0)

    def _replace(self, state: QueueState, revision: int) -> None:
        self._changes.close()
        self.state, self._changes = state, self._changes_after(revision)
        self._cluster_id = self._calls.routes.cluster_id

    def _changes_after(self, revision: int) -> ChangeStream:
        changes = ChangeStream(self._calls, self._prefix.first_key, self._prefix.end, revision)
        changes.pin_cluster()
        return changes


@contextmanager
def _repeating(ask: Callable[[], None]) -> Iterator[None]:
    """Call `ask` as soon as the block yields to the event loop, and repeat with capped exponential backoff."""
    timer: asyncio.TimerHandle

    def repeat(seconds: float) -> None:
        nonlocal timer
        ask()
        timer = loop.call_later(seconds, repeat, min(2 * seconds, SILENT_SECONDS / 4))

    loop = asyncio.get_running_loop()
    timer = loop.call_later(0, repeat, ASK_SECONDS)
    try:
        yield
    finally:
        timer.cancel()
