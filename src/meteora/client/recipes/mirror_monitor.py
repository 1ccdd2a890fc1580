"""Notices that a mirror is not current: its cluster is unreachable, or its event loop has not run.

Rule: a client logs an outage once in each process, for all its mirrors, and then its end.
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
"""Seconds between checks. A loop that misses a whole check has rested."""

OUTAGE_CHECKS: Final = round(OUTAGE_SECONDS / CHECK_SECONDS)
"""Checks in a row without a watch that make an outage."""

PROBE_SECONDS: Final = 1.0
"""Seconds that a reader waits for the cluster during a known outage."""

KNOWN_SECONDS: Final = 30.0
"""Seconds for which an outage stays known. Then a reader waits the whole timeout again, which a slow link may need."""

STALLED_SECONDS: Final = 5.0
"""Seconds that the event loop rests, or `parse` runs, before a read of the settings logs it."""


class _Outage:
    """The outage of one client's cluster. It outlasts an event loop and a fork."""

    def __init__(self, calls: AsyncCalls) -> None:
        self.seen_at = -inf
        self.log = OutageLog(calls, "mirrors are not current", "mirrors are current again")
        self.affected: PerProcess[WeakSet[Monitor]] = PerProcess(WeakSet)


_outages: Final[WeakKeyDictionary[Routes, _Outage]] = WeakKeyDictionary()


class Monitor:
    """The checks of one open mirror."""

    def __init__(
        self,
        calls: AsyncCalls,
        prefix: str,
        parser: Parser,
        obstacle: Callable[[], str | None],
        catch_up: Callable[[], Awaitable[None]],
    ) -> None:
        """`obstacle` returns why the mirror has no watch. `catch_up` waits until the mirror has all writes so far."""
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
        self._rests = 0
        self._handled_rests = 0
        """The rests after which the mirror has tried to catch up."""
        self._catching_up: asyncio.Task[None] | None = None
        self._logged: set[str] = set()

    def start(self) -> None:
        """Begin the checks of a mirror that has just read its entries, or has failed to."""
        _monitors.get().add(self)
        self._upkeep.enter_context(upkeep_of(self._calls).use(is_mirror=True))
        self._checked_at = self._calls.lease_clock()
        self._timer = self._loop.call_later(CHECK_SECONDS, self._check)

    def stop(self) -> "asyncio.Task[None] | None":
        """End the checks. Return the task that catches up, which the caller must end."""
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
            self._catching_up.cancel()  # Its readers need not wait for the rest of a long timeout.

    @property
    def is_outage_known(self) -> bool:
        """Return whether the client has lately waited for its cluster in vain."""
        return self._calls.lease_clock() - self._outage.seen_at < KNOWN_SECONDS

    def note_outage(self, cause: object) -> None:
        """Log that the mirror can't follow the store, unless the client has done so."""
        outage = self._outage
        if not self.is_outage_known:
            outage.seen_at = self._calls.lease_clock()
        outage.affected.get().add(self)
        outage.log.begin(cause)

    def note_current(self) -> None:
        """Log the end of an outage, if this mirror was the last one that it affected."""
        outage = self._outage
        affected = outage.affected.get()
        affected.discard(self)
        if not affected:
            outage.seen_at = -inf
            outage.log.end()

    def note_read(self) -> None:
        """Log once that the program reads settings which it keeps from being updated. Safe for threads."""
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
            self._rests += 1
        self._checked_at = now

    async def refresh(self) -> None:
        """Let the mirror catch up if its loop has rested. All callers share one request."""
        self._note_running()
        rests = self._rests
        while self._handled_rests < rests and not self._calls.pool.is_closed:
            if self._catching_up is None or self._catching_up.done():
                self._catching_up = self._calls.pool.start(self._try_to_catch_up())
            await asyncio.wait([self._catching_up])

    async def _try_to_catch_up(self) -> None:
        rests, seconds = self._rests, self._calls.timeout_seconds
        try:
            async with asyncio.timeout(min(seconds, PROBE_SECONDS) if self.is_outage_known else seconds):
                await self._catch_up()
        except (TimeoutError, RequestError) as error:
            self.note_outage(str(error) or self._obstacle() or "no answer")
        finally:
            self._handled_rests = rests

    def refresh_from_outside(self, endpoint: str) -> None:
        """Let a mirror of an endpoint catch up: now if another thread runs its loop, else at its next `await`."""
        if endpoint not in self._calls.target.endpoints:
            return
        self._rests += 1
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
    """Let this process's mirrors and shared states of an endpoint catch up with all writes so far."""
    for monitor in list(_monitors.get()):
        monitor.refresh_from_outside(endpoint)
