"""Periodic member list refresh and outage logging for open recipes, which may otherwise send no requests.

Rules:

- A client has one `Upkeep` per event loop, shared by its recipes there. It starts no check while no recipe is open.
- A check prefers an endpoint that is already responding, so the members can be behind a load balancer.
- An `Upkeep` logs the start and the end of an outage at most once each. Open mirrors log their own messages instead.
"""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from meteora.client.aio.calls import AsyncCalls
from meteora.client.core.etcd_methods import READ_TRANSACTION
from meteora.client.core.processes import this_process
from meteora.client.core.retry import TRANSIENT
from meteora.client.recipes.client_loop import log_warning
from meteora.errors import RequestError
from meteora.pb.etcd import rpc_pb2

CHECK_SECONDS: Final = 5.0
"""Seconds between checks of the cluster."""

REFUSED_SECONDS: Final = 60.0
"""Seconds until the next check after a non-transient error. A rejected login can cost the node a password hash."""

OUTAGE_SECONDS: Final = 4.0
"""Approximate minimum seconds of unavailability that count as an outage. A leader election normally takes less."""

TICK_SECONDS: Final = 1.0
"""Seconds between timer ticks. The timer keeps running briefly when unused, so that short-lived recipes share it."""


class OutageLog:
    """A logger for the start and the end of an outage, which logs each once per process."""

    def __init__(self, calls: AsyncCalls, beginning: str, end: str) -> None:
        self._endpoints = ",".join(calls.target.endpoints)
        self._beginning, self._end = beginning, end
        self._logged_by: tuple[int, int] | None = None
        """The process that logged the start of the outage, or None."""

    def begin(self, cause: object) -> None:
        """Log the start of the outage, unless this process already has."""
        if self._logged_by != this_process():
            self._logged_by = this_process()
            log_warning(self._beginning, endpoints=self._endpoints, cause=cause)

    def end(self) -> None:
        """Log the end of the outage, if this process has logged its beginning."""
        logged_in, self._logged_by = self._logged_by, None
        if logged_in == this_process():
            log_warning(self._end, endpoints=self._endpoints)


class Upkeep:
    """The periodic cluster checks of one client on one event loop."""

    def __init__(self, calls: AsyncCalls) -> None:
        self._calls = calls
        self._log = OutageLog(calls, "cluster is unavailable", "cluster is available again")
        self._recipes = 0
        self._mirrors = 0
        self._was_used = False
        """Whether a recipe was opened since the last tick."""
        self._is_ticking = False
        self._due_at = calls.clock() + CHECK_SECONDS
        self._checking: asyncio.Task[None] | None = None

    @contextmanager
    def use(self, *, is_mirror: bool = False) -> Iterator[None]:
        """Check the cluster periodically while the block runs."""
        if not self._is_ticking:
            asyncio.get_running_loop().call_later(TICK_SECONDS, self._tick)
        self._is_ticking = self._was_used = True
        self._recipes += 1
        self._mirrors += is_mirror
        try:
            yield
        finally:
            self._recipes -= 1
            self._mirrors -= is_mirror

    def _tick(self) -> None:
        calls = self._calls
        self._is_ticking = (self._recipes > 0 or self._was_used) and not calls.pool.is_closed
        self._was_used = False
        if self._is_ticking:
            asyncio.get_running_loop().call_later(TICK_SECONDS, self._tick)
            if self._recipes and calls.clock() >= self._due_at and (self._checking is None or self._checking.done()):
                self._due_at = calls.clock() + CHECK_SECONDS
                self._checking = calls.pool.start(self._check())

    async def _check(self) -> None:
        calls, routes = self._calls, self._calls.routes
        seconds = max(calls.timeout_seconds, OUTAGE_SECONDS)
        endpoint = next(filter(routes.is_answering, routes.order(calls.clock(), is_read=True)), None)
        if endpoint is None or not await calls.refresh_members(endpoint, seconds):
            deadline = calls.clock() + seconds
            try:
                # This needs a leader and a login, but no permission.
                await calls.ask(READ_TRANSACTION, rpc_pb2.TxnRequest(), seconds)
            except RequestError as error:
                if not isinstance(error, TRANSIENT):
                    self._due_at = calls.clock() + REFUSED_SECONDS
                was_paused = calls.clock() > deadline + TICK_SECONDS
                if not (self._mirrors or was_paused):
                    self._log.begin(str(error))  # Pass a string, so that the log record can't keep the client alive.
                return
        self._log.end()


def upkeep_of(calls: AsyncCalls) -> Upkeep:
    """Return the client's `Upkeep` for the current event loop."""
    return calls.pool.loop_singleton(Upkeep, calls)
