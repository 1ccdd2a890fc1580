"""Disk space: the quota of the state, and the space that has to stay free on the disk.

Each member measures its own disk once a second, and tells the others. While a voter is short of disk space, all members
refuse puts; everything else goes on.

Rules:

- The node that a client asks decides about a put, before it proposes it. All replicas apply all that is in the log,
  whatever space they have, so that they can't diverge.
- An alarm ends by itself. It ends at somewhat more space than it began at, so that it doesn't come and go.
- A disk that does not report its free space counts as unchanged: a write to it will show whether it has failed.
- The report of a member is forgotten after `FORGOTTEN_SECONDS`: a member that is down needs no space.
"""

import asyncio
import math
from collections.abc import Callable
from collections.abc import Set as AbstractSet
from enum import StrEnum
from typing import Final, NamedTuple

from meteora.node.lifecycle import Lifecycle
from meteora.observability.logs import get_logger
from meteora.observability.sizes import size_text
from meteora.state.database import StateDatabase
from meteora.storage.disk_space import DiskSpace
from meteora.transport.interface import DiskUsage

CHECK_SECONDS: Final = 1.0
"""Seconds between two measurements. A node writes less in that time than has to stay free."""

FORGOTTEN_SECONDS: Final = 10.0
"""Seconds after which a member's last report is forgotten: some reports may get lost."""

QUOTA_CLEARED_AT: Final = 0.95
"""Share of the quota at which its alarm ends."""

DISK_CLEARED_AT: Final = 1.25
"""Free space at which the disk's alarm ends, as a multiple of the space that has to stay free."""

LEAST_FREE_BYTES: Final = 256 << 20
MOST_FREE_BYTES: Final = 1 << 30
"""Bounds of the space that has to stay free by default, which is a twentieth of the disk. A node writes some 200 MiB at
once without new requests: accepted writes, a flush, the merging of tables. More than the upper bound is of no use to
it."""

SMALL_DISK_SHARE: Final = 4
"""On a disk of less than four times the lower bound, a quarter of the disk has to stay free."""

RESERVE_BYTES: Final = 256 << 20
"""Bytes beyond the quota for writes that serve to free space, such as the claim of a job. It exceeds a second's writes,
by which a store can pass its quota. On a disk, such writes get half of the space that has to stay free."""

_RAISED: Final = "a client has raised an alarm through etcd's API: clear it with etcdctl alarm disarm"

_log = get_logger("node")


class Shortage(StrEnum):
    """The kind of space that is short."""

    QUOTA = "quota"
    DISK_SPACE = "disk space"
    RAISED = "raised"
    """Space is there, and a program has raised the alarm of its own accord."""


class Alarm(NamedTuple):
    """A voter that is short of disk space."""

    node_id: int
    shortage: Shortage
    message: str
    """The cause, and what to do about it."""


class SpaceMonitor:
    """The disk space of one member as it was measured, and that of the others as they report it."""

    def __init__(self, node_id: int, quota_bytes: int, min_free_bytes: int | None) -> None:
        """0 stands for no bound. `min_free_bytes` is None if it depends on the disk."""
        self._node_id = node_id
        self._min_free_bytes = min_free_bytes
        self.own = DiskUsage(quota_bytes=quota_bytes, min_free_bytes=min_free_bytes or 0)
        self.alarms: tuple[Alarm, ...] = ()
        """The voters that are short of space: puts are refused while there are any."""
        self._others: dict[int, tuple[float, DiskUsage]] = {}
        """By member: the time of its last report, and the report."""
        self._due_at = 0.0
        self._is_disk_silent = False
        """Whether the disk has failed to report its free space lately."""

    @property
    def is_disk_bounded(self) -> bool:
        """Whether space on the disk has to stay free."""
        return self._min_free_bytes != 0

    def is_due(self, now: float) -> bool:
        """Return whether it is time to measure. If so, the next time is `CHECK_SECONDS` later. `now` in seconds."""
        if now < self._due_at or not (self.own.quota_bytes or self.is_disk_bounded):
            return False
        self._due_at = now + CHECK_SECONDS
        return True

    def measured(self, stored_bytes: int, space: DiskSpace | None) -> None:
        """Note a measurement. Without `space`, the disk counts as unchanged."""
        own = self.own._replace(stored_bytes=stored_bytes)
        if own.quota_bytes:
            bound = own.quota_bytes * (QUOTA_CLEARED_AT if own.is_over_quota else 1)
            own = own._replace(is_over_quota=stored_bytes > bound)
        if space is not None:
            self._note_report()
            least = _min_free_bytes(space) if self._min_free_bytes is None else self._min_free_bytes
            bound = least * (DISK_CLEARED_AT if own.is_disk_low else 1)
            own = own._replace(free_bytes=space.free_bytes, min_free_bytes=least, is_disk_low=space.free_bytes < bound)
        self.own = own

    def note_no_report(self, cause: str) -> None:
        """Log that the disk does not report its free space, once until it does again."""
        if not self._is_disk_silent:
            self._is_disk_silent = True
            _log.warning("can't measure free disk space: --min-free-bytes is not enforced", cause=cause)

    def _note_report(self) -> None:
        if self._is_disk_silent:
            self._is_disk_silent = False
            _log.info("free disk space can be measured again")

    @property
    def is_short(self) -> bool:
        """Whether this node is short of disk space."""
        return self.own.is_over_quota or self.own.is_disk_low

    @property
    def is_voter_short(self) -> bool:
        """Whether any voter has measured a shortage."""
        return any(alarm.shortage is not Shortage.RAISED for alarm in self.alarms)

    @property
    def free_bytes(self) -> float:
        """Free bytes on this node's disk; infinity if the disk is not measured."""
        return self.own.free_bytes if self.own.free_bytes or self.own.is_disk_low else math.inf

    def spare_bytes(self) -> float:
        """Return the free bytes beyond those that have to stay free; none while this node is short of space."""
        return 0 if self.is_short else self.free_bytes - self.own.min_free_bytes

    def fullest_disk(self) -> tuple[int, int] | None:
        """Return the least free bytes of a member that could not store its state twice more, and that member."""
        usages = {member: usage for member, (_, usage) in self._others.items()} | {self._node_id: self.own}
        tight = (
            (each.free_bytes, member) for member, each in usages.items() if 0 < each.free_bytes < 2 * each.stored_bytes
        )
        return min(tight, default=None)

    def heard(self, member: int, usage: DiskUsage, now: float) -> None:
        """Note the report of a member."""
        self._others[member] = (now, usage)

    def update_alarms(self, voters: AbstractSet[int], now: float, raised: AbstractSet[int] = frozenset()) -> bool:
        """Find the voters that are short of space. Return whether that has changed.

        `raised`: the members for which programs have raised an alarm.
        """
        self._others = {
            member: report
            for member, report in self._others.items()
            if member in voters and now - report[0] < FORGOTTEN_SECONDS
        }
        usages = {member: usage for member, (_, usage) in self._others.items()}
        if self._node_id in voters:
            usages[self._node_id] = self.own
        before = self.alarms
        measured = (alarm for each in sorted(usages) for alarm in _alarms(each, usages[each]))
        self.alarms = (*measured, *(Alarm(each, Shortage.RAISED, _RAISED) for each in sorted(raised)))
        self._log_changes(before)
        return self.alarms != before

    def _log_changes(self, before: tuple[Alarm, ...]) -> None:
        old = {alarm[:2] for alarm in before}
        new = {alarm[:2] for alarm in self.alarms}
        for alarm in self.alarms:
            if alarm[:2] not in old:
                _log.warning("puts are refused", member=alarm.node_id, reason=alarm.message)
        for node_id, shortage in sorted(old - new):
            _log.info("space alarm cleared", member=node_id, alarm=shortage.value)
        if old and not new:
            _log.info("puts are accepted again")

    @property
    def refusal(self) -> str:
        """The reason that clients get for a refused put; empty if puts are accepted."""
        if not self.alarms:
            return ""
        nodes = len({alarm.node_id for alarm in self.alarms})
        return self.alarms[0].message + (f" ({nodes} nodes have an alarm)" if nodes > 1 else "")

    @property
    def has_reserve(self) -> bool:
        """Whether all voters have space for writes that serve to free space. A program's alarm leaves none."""
        for node_id, shortage, _ in self.alarms:
            if shortage is Shortage.RAISED:
                return False
            usage = self.own if node_id == self._node_id else self._others[node_id][1]
            if usage.is_over_quota and usage.stored_bytes > usage.quota_bytes + RESERVE_BYTES:
                return False
            if usage.is_disk_low and usage.free_bytes < usage.min_free_bytes // 2:
                return False
        return True

    def has_disk_space(self, member: int) -> bool:
        """Return whether another member has reported that its disk has enough free space."""
        return member in self._others and not self._others[member][1].is_disk_low


class SpaceUpkeep:
    """Measures the disk space of one node, one measurement at a time, and tells the others."""

    def __init__(
        self,
        monitor: SpaceMonitor,
        database: StateDatabase,
        lifecycle: Lifecycle,
        measure_disk: Callable[[], DiskSpace] | None,
    ) -> None:
        """`measure_disk` runs on a thread; None: the disk is not measured."""
        self._monitor = monitor
        self._database = database
        database.spare_bytes = monitor.spare_bytes
        self._lifecycle = lifecycle
        self._measure_disk = measure_disk
        self._is_measuring = False

    @property
    def usage(self) -> DiskUsage:
        """The disk space of this node as of the last measurement, with the size of its state as it is."""
        return self._monitor.own._replace(stored_bytes=self._database.stored_bytes)

    @property
    def alarms(self) -> tuple[Alarm, ...]:
        """The voters that are short of space: puts are refused while there are any."""
        return self._monitor.alarms

    def measure_if_due(self, now: float, tell: Callable[[DiskUsage], None]) -> None:
        """Measure, if that is due, and `tell` the others."""
        if self._monitor.is_due(now) and not self._is_measuring:
            self._is_measuring = True
            self._lifecycle.own(self._measure(tell))

    async def _measure(self, tell: Callable[[DiskUsage], None]) -> None:
        self._monitor.measured(self._database.stored_bytes, await self._space_on_disk())
        self._is_measuring = False
        if not self._lifecycle.is_over:
            tell(self._monitor.own)

    async def _space_on_disk(self) -> DiskSpace | None:
        """Return None if the disk is not measured, or does not answer: unlike a failed write, that stops no node."""
        if self._measure_disk is None or not self._monitor.is_disk_bounded:
            return None
        try:
            space = await asyncio.to_thread(self._measure_disk)
        except OSError as error:
            self._monitor.note_no_report(str(error))
            return None
        return space


def _min_free_bytes(space: DiskSpace) -> int:
    usual = min(max(space.size_bytes // 20, LEAST_FREE_BYTES), MOST_FREE_BYTES)
    return min(usual, space.size_bytes // SMALL_DISK_SHARE)


def _alarms(node_id: int, usage: DiskUsage) -> list[Alarm]:
    alarms = []
    if usage.is_over_quota:
        message = (
            f"node {node_id} stores {size_text(usage.stored_bytes)}, and its quota is {size_text(usage.quota_bytes)}: "
            "check the usage with 'meteora du' and delete keys, or restart the nodes with a higher --quota-bytes"
        )
        alarms.append(Alarm(node_id, Shortage.QUOTA, message))
    if usage.is_disk_low:
        message = (
            f"the disk of node {node_id} has {size_text(usage.free_bytes)} free, and "
            f"{size_text(usage.min_free_bytes)} have to stay free (--min-free-bytes): free up disk space, or delete "
            "keys that are not needed"
        )
        alarms.append(Alarm(node_id, Shortage.DISK_SPACE, message))
    return alarms
