"""Disk space alarms: the storage quota and the minimum free space.

A member with either limit measures its usage about once a second and reports the result to its peers. A member that
knows of a voter's alarm rejects puts, except those that may use the reserve (`RESERVE_BYTES`). An alarm does not block
reads or deletes.

Rules:

- The node that receives a put accepts or rejects it before proposing it. Replicas apply committed entries regardless of
  alarms, so an alarm can't make them diverge.
- A measured alarm clears automatically, with hysteresis to prevent flapping.
- If free space can't be measured, the last value stays in effect. The next write shows whether the disk has failed.
- A member's report expires after `FORGOTTEN_SECONDS`, because a member that is down needs no space.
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
"""Seconds between measurements. The minimum free space must cover a node's writes during this time."""

FORGOTTEN_SECONDS: Final = 10.0
"""Seconds after which a member's last report expires. This tolerates several lost reports."""

QUOTA_CLEARED_AT: Final = 0.95
"""Fraction of the quota at which the quota alarm clears."""

DISK_CLEARED_AT: Final = 1.25
"""Multiple of the minimum free space at which the disk alarm clears."""

LEAST_FREE_BYTES: Final = 256 << 20
MOST_FREE_BYTES: Final = 1 << 30
"""Bounds of the default minimum free space, which is 5% of the disk, before the `SMALL_DISK_SHARE` cap. Even without
new requests, a node can write about 200 MiB for accepted writes, a flush and RocksDB compaction.
"""

SMALL_DISK_SHARE: Final = 4
"""Divisor of the disk size that caps the default minimum free space on small disks."""

RESERVE_BYTES: Final = 256 << 20
"""Bytes above the quota for writes that help to free space, such as claiming a job. This should exceed one second of
writes, by which a store can overshoot its quota. Such writes may also use half of the minimum free space.
"""

_RAISED: Final = "a client has raised an alarm through etcd's API: clear it with etcdctl alarm disarm"

_log = get_logger("node")


class Shortage(StrEnum):
    """The cause of a space alarm."""

    QUOTA = "quota"
    DISK_SPACE = "disk space"
    RAISED = "raised"
    """A client raised the alarm through the API, regardless of actual space."""


class Alarm(NamedTuple):
    """A space alarm for one member."""

    node_id: int
    shortage: Shortage
    message: str
    """The cause, and what to do about it."""


class SpaceMonitor:
    """This node's measured disk usage and its peers' reported usage."""

    def __init__(self, node_id: int, quota_bytes: int, min_free_bytes: int | None) -> None:
        """Set the limits. 0 disables a limit, and `min_free_bytes=None` derives it from the disk size."""
        self._node_id = node_id
        self._min_free_bytes = min_free_bytes
        self.own = DiskUsage(quota_bytes=quota_bytes, min_free_bytes=min_free_bytes or 0)
        self.alarms: tuple[Alarm, ...] = ()
        """The active space alarms. Ordinary puts are rejected while there are any."""
        self._others: dict[int, tuple[float, DiskUsage]] = {}
        """The arrival time and content of each peer's last report."""
        self._due_at = 0.0
        self._has_measurement_failed = False
        """Whether the last attempt to measure free space failed."""

    @property
    def is_disk_bounded(self) -> bool:
        """Whether the minimum free space check is enabled."""
        return self._min_free_bytes != 0

    def is_due(self, now: float) -> bool:
        """Return whether a measurement is due, and if so schedule the next one. `now` is in seconds."""
        if now < self._due_at or not (self.own.quota_bytes or self.is_disk_bounded):
            return False
        self._due_at = now + CHECK_SECONDS
        return True

    def measured(self, stored_bytes: int, space: DiskSpace | None) -> None:
        """Record a measurement. If `space` is None, keep the previous free space."""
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
        """Log a failure to measure free space, once until a measurement succeeds."""
        if not self._has_measurement_failed:
            self._has_measurement_failed = True
            _log.warning("can't measure free disk space: --min-free-bytes may not be enforced", cause=cause)

    def _note_report(self) -> None:
        if self._has_measurement_failed:
            self._has_measurement_failed = False
            _log.info("free disk space can be measured again")

    @property
    def is_short(self) -> bool:
        """Whether this node has crossed its quota or minimum free space, and has not yet recovered."""
        return self.own.is_over_quota or self.own.is_disk_low

    @property
    def is_voter_short(self) -> bool:
        """Whether any voter is known to have a quota or disk space alarm."""
        return any(alarm.shortage is not Shortage.RAISED for alarm in self.alarms)

    @property
    def free_bytes(self) -> float:
        """Free bytes on this node's disk; infinity if the disk is not measured."""
        return self.own.free_bytes if self.own.free_bytes or self.own.is_disk_low else math.inf

    def spare_bytes(self) -> float:
        """Return the free bytes above the required minimum, or 0 while this node is short of space."""
        return 0 if self.is_short else self.free_bytes - self.own.min_free_bytes

    def fullest_disk(self) -> tuple[int, int] | None:
        """Return (free bytes, node id) of the known disk with the least free space, or None.

        Only disks whose free space is under twice their state size count.
        """
        usages = {member: usage for member, (_, usage) in self._others.items()} | {self._node_id: self.own}
        tight = (
            (each.free_bytes, member)
            for member, each in usages.items()
            if (each.free_bytes or each.is_disk_low) and each.free_bytes < 2 * each.stored_bytes
        )
        return min(tight, default=None)

    def heard(self, member: int, usage: DiskUsage, now: float) -> None:
        """Record a member's disk usage report."""
        self._others[member] = (now, usage)

    def update_alarms(self, voters: AbstractSet[int], now: float, raised: AbstractSet[int] = frozenset()) -> bool:
        """Recompute the alarms and return whether they changed.

        `raised` has the members for which clients have raised an alarm.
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
        """Whether every voter with an alarm has reserve space left. False during a client-raised alarm."""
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
        """Return whether another member has a current usage report that shows no low disk space."""
        return member in self._others and not self._others[member][1].is_disk_low


class SpaceUpkeep:
    """The background task that measures this node's disk usage and reports it to the peers."""

    def __init__(
        self,
        monitor: SpaceMonitor,
        database: StateDatabase,
        lifecycle: Lifecycle,
        measure_disk: Callable[[], DiskSpace] | None,
    ) -> None:
        """Use `measure_disk`, which runs on a thread, to measure free space. None disables that."""
        self._monitor = monitor
        self._database = database
        database.spare_bytes = monitor.spare_bytes
        self._lifecycle = lifecycle
        self._measure_disk = measure_disk
        self._is_measuring = False

    @property
    def usage(self) -> DiskUsage:
        """This node's last measured disk usage, with the current state size."""
        return self._monitor.own._replace(stored_bytes=self._database.stored_bytes)

    @property
    def alarms(self) -> tuple[Alarm, ...]:
        """The active space alarms. Ordinary puts are rejected while there are any."""
        return self._monitor.alarms

    def measure_if_due(self, now: float, send_report: Callable[[DiskUsage], None]) -> None:
        """Start a measurement if one is due, and pass its result to the callback."""
        if self._monitor.is_due(now) and not self._is_measuring:
            self._is_measuring = True
            self._lifecycle.own(self._measure(send_report))

    async def _measure(self, send_report: Callable[[DiskUsage], None]) -> None:
        self._monitor.measured(self._database.stored_bytes, await self._space_on_disk())
        self._is_measuring = False
        if not self._lifecycle.is_over:
            send_report(self._monitor.own)

    async def _space_on_disk(self) -> DiskSpace | None:
        """Measure the disk. Return None if that is disabled or fails: unlike a failed write, it is not fatal."""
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
            f"the disk of node {node_id} has {size_text(usage.free_bytes)} free, and the minimum is "
            f"{size_text(usage.min_free_bytes)} (--min-free-bytes): free up disk space, or delete keys that are not "
            "needed"
        )
        alarms.append(Alarm(node_id, Shortage.DISK_SPACE, message))
    return alarms
