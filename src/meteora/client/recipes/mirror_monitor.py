"""Detection of stale mirrors, caused by an unreachable cluster or a stalled event loop.

Rule: a client logs the start and the end of an outage once per process, not once per mirror.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import ExitStack, suppress
from math import inf
from typing import Final
from weakref import WeakKeyDictionary, WeakSet

from meteora.client.aio.calls import AsyncCalls
from meteora.client.core.processes import PerProcess
from meteora.client.core.routing import Routes
from meteora.client.core.threads import Flag
from meteora.client.recipes.client_loop import log_warning
from meteora.client.recipes.settings import Parser
from meteora.client.recipes.upkeep import OUTAGE_SECONDS, OutageLog, upkeep_of
from meteora.errors import RequestError

CHECK_SECONDS: Final = 0.25
"""Seconds between checks. An event loop that misses a whole check counts as stalled."""

OUTAGE_CHECKS: Final = round(OUTAGE_SECONDS / CHECK_SECONDS)
"""Consecutive checks without a working watch that count as an outage."""

PROBE_SECONDS: Final = 1.0
"""Timeout in seconds for a mirror to probe the cluster during a known outage, capped at the client's timeout."""

KNOWN_SECONDS: Final = 30.0
"""Seconds to remember an outage. Afterwards a mirror waits for the full timeout again, which a slow link may need."""

STALLED_SECONDS: Final = 5.0
"""Seconds that the event loop may stall, or `parse` may run, before reading the settings logs a warning."""


class _Outage:
    """One client's outage state, which persists across event loops and forks."""

    def __init__(self, calls: AsyncCalls) -> None:
        self.seen_at = -inf
        self.log = OutageLog(calls, "mirrors are not current", "mirrors are current again")
        self.affected: PerProcess[WeakSet[Monitor]] = PerProcess(WeakSet)


_outages: Final[WeakKeyDictionary[Routes, _Outage]] = WeakKeyDictionary()


class Monitor:
    """The periodic health check for one open mirror."""

    def __init__(
        self,
        calls: AsyncCalls,
        prefix: str,
        parser: Parser,
        obstacle: Callable[[], str | None],
        catch_up: Callable[[], Awaitable[None]],
    ) -> None:
        """Create a monitor.

        `obstacle` returns why the mirror has no watch, or None. `catch_up` waits until the mirror includes all
        acknowledged writes.
        """
        self._calls = calls
        self._prefix = prefix
        self._parser = parser
        self._obstacle = obstacle
        self._catch_up = catch_up
        self._loop = asyncio.get_running_loop()
        self._outage = _outages.setdefault(calls.routes, _Outage(calls))
        self._checked_at = calls.lease_clock()
        self._timer: asyncio.TimerHandle
        self._upkeep = ExitStack()
        self._failed_checks = 0
        self._stalls = 0
        self._handled_stalls = 0
        """The value of `_stalls` at the start of the last finished attempt to catch up."""
        self._catching_up: asyncio.Task[None] | None = None
        self._logged: set[str] = set()

    def start(self) -> None:
        """Start checking a mirror that has just loaded or inherited its entries."""
        _monitors.get().add(self)
        self._upkeep.enter_context(upkeep_of(self._calls).use(is_mirror=True))
        self._checked_at = self._calls.lease_clock()
        self._timer = self._loop.call_later(CHECK_SECONDS, self._check)

    def stop(self) -> "asyncio.Task[None] | None":
        """Stop the checks. Return the catch-up task, if any, for the caller to cancel."""
        _monitors.get().discard(self)
        self._outage.affected.get().discard(self)
        self._timer.cancel()
        self._upkeep.close()
        return self._catching_up

    def _check(self) -> None:
        self._timer = self._loop.call_later(CHECK_SECONDS, self._check)
        self._note_running()
        obstacle = self._obstacle()
        self._failed_checks = 0 if obstacle is None else self._failed_checks + 1
        if self._failed_checks >= OUTAGE_CHECKS:
            self._outage.seen_at = self._checked_at
            self.note_outage(obstacle)
        if self._failed_checks == OUTAGE_CHECKS and self._catching_up is not None:
            self._catching_up.cancel()  # Don't make readers wait out a long timeout.

    @property
    def is_outage_known(self) -> bool:
        """Whether a mirror of this client detected an outage within `KNOWN_SECONDS`, and the outage has not ended."""
        return self._calls.lease_clock() - self._outage.seen_at < KNOWN_SECONDS

    def note_outage(self, cause: object) -> None:
        """Record that an outage affects this mirror, and log the outage unless it is already logged."""
        outage = self._outage
        if not self.is_outage_known:
            outage.seen_at = self._calls.lease_clock()
        outage.affected.get().add(self)
        outage.log.begin(cause)

    def note_current(self) -> None:
        """Mark this mirror as current, and log the end of the outage if no other mirror is still affected."""
        outage = self._outage
        affected = outage.affected.get()
        affected.discard(self)
        if not affected:
            outage.seen_at = -inf
            outage.log.end()

    def note_read(self) -> None:
        """Warn once per cause if the event loop or `parse` is stalled. Any thread that reads settings may call this."""
        if self._calls.lease_clock() - self._checked_at > STALLED_SECONDS:
            cause = "the event loop has not run: with AsyncClient, await the mirror at each use"
        elif self._parser.busy_seconds > STALLED_SECONDS:
            cause = "`parse` has not returned: it must be fast"
        else:
            return
        if cause not in self._logged:
            self._logged.add(cause)
            log_warning("settings may be stale", prefix=self._prefix, cause=cause)

    def _note_running(self) -> None:
        now = self._calls.lease_clock()
        if now - self._checked_at > 2 * CHECK_SECONDS:
            self._stalls += 1
        self._checked_at = now

    async def refresh(self) -> None:
        """Try to catch up if the event loop has stalled. Concurrent callers share one request."""
        self._note_running()
        rests = self._stalls
        while self._handled_stalls < rests and not self._calls.pool.is_closed:
            if self._catching_up is None or self._catching_up.done():
                self._catching_up = self._calls.pool.start(self._try_to_catch_up())
            await asyncio.wait([self._catching_up])

    async def _try_to_catch_up(self) -> None:
        rests, seconds = self._stalls, self._calls.timeout_seconds
        try:
            async with asyncio.timeout(min(seconds, PROBE_SECONDS) if self.is_outage_known else seconds):
                await self._catch_up()
        except (TimeoutError, RequestError) as error:
            self.note_outage(str(error) or self._obstacle() or "no answer")
        finally:
            self._handled_stalls = rests

    def refresh_from_outside(self, endpoint: str) -> None:
        """Refresh the mirror if it uses `endpoint`: now if another thread runs its loop, else on the next `refresh`."""
        if endpoint not in self._calls.target.endpoints:
            return
        self._stalls += 1
        self._outage.seen_at = -inf
        with suppress(RuntimeError):
            if asyncio.get_running_loop() is self._loop:
                return
        if self._loop.is_running():
            done = Flag()
            asyncio.run_coroutine_threadsafe(self.refresh(), self._loop).add_done_callback(lambda _: done.set())
            done.wait(self._calls.timeout_seconds)
            self._parser.finish()


_monitors: Final[PerProcess[WeakSet[Monitor]]] = PerProcess(WeakSet)


def refresh_mirrors(endpoint: str) -> None:
    """Request that this process's mirrors and shared states that use `endpoint` catch up with acknowledged writes."""
    for monitor in list(_monitors.get()):
        monitor.refresh_from_outside(endpoint)
