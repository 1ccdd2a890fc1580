"""Stale reads, and how old a node's state may be.

A linearizable read that is answered proves that the state has all writes that were acknowledged anywhere before the
read began (`meteora.node.requests.reads`). So a node regularly makes a linearizable read of no key: a probe. Heartbeats
prove less: their sender may have been deposed without knowing it, and they commit no more than the follower has.

Rule: the stated age is never too low, whatever is lost or late on the way. It is too high by about `PROBE_SECONDS`.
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
"""Seconds between two probes, without and with stale reads. Each costs the leader a round of heartbeats."""

BEHIND_SECONDS = 3.0
"""The age from which a node catches up before it refuses a caller: it allows for one lost probe, and a late one."""


class AppliedState:
    """The state of a node at one moment."""

    __slots__ = ("applied_index", "whole_until")

    def __init__(self, applied_index: int, whole_until: float | None) -> None:
        self.applied_index = applied_index
        self.whole_until = whole_until
        """The state has all writes that were acknowledged before this time. None: not known."""


class Staleness:
    """The time up to which a node's state is known to be whole. Times are those of `NodeSettings.clock`, in seconds."""

    def __init__(self) -> None:
        self.whole_until: float | None = None
        """The state has all writes that were acknowledged before this time. None: not known."""
        self.is_behind = True
        """Whether the state may lack writes that were acknowledged longer than `BEHIND_SECONDS` ago: after a start, and
        while the node has no contact with the leader, or catches up. After a pause it is false for a moment, so nothing
        may be granted because of it."""
        self._probed_at = float("-inf")
        self._probe: asyncio.Future[bytes | None] | None = None

    def note_time(self, now: float) -> None:
        """Update `is_behind`. Call this regularly: no event marks the absence of an answer."""
        self.is_behind = self.whole_until is None or now - self.whole_until > BEHIND_SECONDS

    def is_probe_due(self, now: float) -> bool:
        """Return whether it is time for another probe."""
        return not self.is_probing and now - self._probed_at >= PROBE_SECONDS

    @property
    def is_probing(self) -> bool:
        """Whether a probe is under way."""
        return self._probe is not None and not self._probe.done()

    def begin(self, now: float, probe: asyncio.Future[bytes | None]) -> None:
        """Note a linearizable read that began at `now`."""
        self._probed_at = now
        self._probe = probe
        probe.add_done_callback(lambda done: self._end(now, done))

    def _end(self, began_at: float, probe: asyncio.Future[bytes | None]) -> None:
        # A probe that failed proves nothing.
        if not probe.cancelled() and probe.exception() is None:
            self.whole_until = began_at


class StaleReads:
    """Reads of the state as this node has it. They wait for no other node."""

    def __init__(
        self,
        reads: ReadRounds,
        state_machine: StateMachine,
        lifecycle: Lifecycle,
        *,
        clock: Callable[[], float],
    ) -> None:
        """`clock`: see `NodeSettings.clock`."""
        self.staleness = Staleness()
        self._reads = reads
        self._state_machine = state_machine
        self._lifecycle = lifecycle
        self._clock = clock
        self._loop = asyncio.get_running_loop()
        self._probe_at = 0.0

    def queue(self, key: bytes, deadline: float, client: Client = None) -> asyncio.Future[bytes | None]:
        """Return the future of a value. Call `state` before the first of some reads, and `age_milliseconds` after each.

        `deadline` is in the event loop's time. Raises `Overloaded`, or `NotApplied` if this node has stopped.
        """
        self._lifecycle.ensure_running()
        if self._loop.time() >= self._probe_at and not self.staleness.is_probing:
            self._probe_at = self._loop.time() + BUSY_PROBE_SECONDS
            self._probe()
        value = self._reads.add(key, deadline, serializable=True, client=client)
        self._lifecycle.wake()
        return value

    def state(self) -> AppliedState:
        """Return the state at this moment. A stale read that is queued later reads none that is older."""
        return AppliedState(self._state_machine.applied_index, self.staleness.whole_until)

    def age_milliseconds(self, state: AppliedState) -> int | None:
        """Return how old a value that was just read may be; None if that is not known. `state` is from before the read.

        The value's state had all writes that were acknowledged longer ago than this, the time of the read included.
        """
        whole_until = state.whole_until
        return None if whole_until is None else max(math.ceil((self._clock() - whole_until) * 1000), 0)

    def check(self, *, has_leader: bool) -> None:
        """Find out how old the state may be, if that is due."""
        now = self._clock()
        self.staleness.note_time(now)
        if has_leader and self.staleness.is_probe_due(now):
            self._probe()

    def _probe(self) -> None:
        with suppress(Overloaded):
            # An answer that comes later would not bring the node in touch.
            probe = self._reads.add(b"", self._loop.time() + BEHIND_SECONDS)
            self.staleness.begin(self._clock(), probe)
            probe.add_done_callback(lambda _: self.staleness.note_time(self._clock()))
