"""Stale reads, and the upper bound on the age of a node's state.

A completed linearizable read proves that the state has all writes acknowledged anywhere before the read started
(`meteora.node.requests.reads`). So a node periodically sends a probe: a linearizable read without a key. Heartbeats
prove less: their sender may have been deposed unknowingly, and their commit index is capped at the follower's log.

The reported age is never too low, even if messages are lost or delayed. While probes succeed promptly, it can be too
high by about `PROBE_SECONDS`.
"""

import asyncio
import math
from collections.abc import Callable
from contextlib import suppress

from meteora.errors import Overloaded
from meteora.fairness import Client
from meteora.node.lifecycle import Lifecycle
from meteora.node.requests.reads import ReadRounds
from meteora.state.machine import StateMachine

PROBE_SECONDS, BUSY_PROBE_SECONDS = 1.0, 0.02
"""Minimum seconds between periodic probes, and between probes that stale reads trigger. A probe is a linearizable read
without a key.
"""

BEHIND_SECONDS = 3.0
"""State age in seconds above which a node counts as behind. This allows for one lost and one late probe."""


class AppliedState:
    """The applied index and freshness of a node's state at one point in time."""

    __slots__ = ("applied_index", "current_until")

    def __init__(self, applied_index: int, current_until: float | None) -> None:
        self.applied_index = applied_index
        self.current_until = current_until
        """The state has all writes that were acknowledged before this time. None: not known."""


class Staleness:
    """The time up to which a node's state is known to be current, in seconds of `NodeSettings.clock`."""

    def __init__(self) -> None:
        self.current_until: float | None = None
        """The state has all writes that were acknowledged before this time. None: not known."""
        self.is_behind = True
        """Whether the state may lack writes acknowledged more than `BEHIND_SECONDS` ago, for example after startup. The
        flag can be outdated after a process pause, so False does not prove that permissions are current.
        """
        self._probed_at = float("-inf")
        self._probe: asyncio.Future[bytes | None] | None = None

    def note_time(self, now: float) -> None:
        """Update `is_behind`. Call this periodically, because a missing response triggers no event."""
        self.is_behind = self.current_until is None or now - self.current_until > BEHIND_SECONDS

    def is_probe_due(self, now: float) -> bool:
        """Return whether it is time for another probe."""
        return not self.is_probing and now - self._probed_at >= PROBE_SECONDS

    @property
    def is_probing(self) -> bool:
        """Whether a probe is in flight."""
        return self._probe is not None and not self._probe.done()

    def begin(self, now: float, probe: asyncio.Future[bytes | None]) -> None:
        """Note a linearizable read that began at `now`."""
        self._probed_at = now
        self._probe = probe
        probe.add_done_callback(lambda done: self._end(now, done))

    def _end(self, began_at: float, probe: asyncio.Future[bytes | None]) -> None:
        # A probe that failed proves nothing.
        if not probe.cancelled() and probe.exception() is None:
            self.current_until = began_at


class StaleReads:
    """Reads of the local state, which never wait for another node."""

    def __init__(
        self,
        reads: ReadRounds,
        state_machine: StateMachine,
        lifecycle: Lifecycle,
        *,
        clock: Callable[[], float],
    ) -> None:
        """Measure ages with `clock` (see `NodeSettings.clock`)."""
        self.staleness = Staleness()
        self._reads = reads
        self._state_machine = state_machine
        self._lifecycle = lifecycle
        self._clock = clock
        self._loop = asyncio.get_running_loop()
        self._probe_at = 0.0

    def queue(self, key: bytes, deadline: float, client: Client = None) -> asyncio.Future[bytes | None]:
        """Queue a stale read. `deadline` is an event loop time.

        To get the age, the caller calls `state` before the read and `age_milliseconds` after it. Raises `Overloaded`,
        or `NotApplied` if this node has stopped.
        """
        self._lifecycle.ensure_running()
        if self._loop.time() >= self._probe_at and not self.staleness.is_probing:
            self._probe_at = self._loop.time() + BUSY_PROBE_SECONDS
            self._probe()
        value = self._reads.add(key, deadline, serializable=True, client=client)
        self._lifecycle.wake()
        return value

    def state(self) -> AppliedState:
        """Return the current applied index and freshness. Reads queued later see at least this state."""
        return AppliedState(self._state_machine.applied_index, self.staleness.current_until)

    def age_milliseconds(self, state: AppliedState) -> int | None:
        """Return the maximum age of a value that was just read, or None if unknown.

        `state` must be from before the read. The value reflects all writes acknowledged longer ago than the age, which
        includes the duration of the read.
        """
        current_until = state.current_until
        return None if current_until is None else max(math.ceil((self._clock() - current_until) * 1000), 0)

    def check(self, *, has_leader: bool) -> None:
        """Update `Staleness.is_behind`, and send a probe if one is due and there is a leader."""
        now = self._clock()
        self.staleness.note_time(now)
        if has_leader and self.staleness.is_probe_due(now):
            self._probe()

    def _probe(self) -> None:
        with suppress(Overloaded):
            # A later response would be too old to clear `is_behind`.
            probe = self._reads.add(b"", self._loop.time() + BEHIND_SECONDS)
            self.staleness.begin(self._clock(), probe)
            probe.add_done_callback(lambda _: self.staleness.note_time(self._clock()))
