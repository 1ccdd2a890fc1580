"""The first revision and the id of a restored or recovered cluster.

Earlier histories went on from the same data, and clients remember their revisions and fences. None of those may come
again. The data say nothing about these histories, so the wall clock orders them: each begins at the revision of its
time. Clients also send revisions back, so revisions stay as short as their data allow.

Assumptions: a cluster averages less than half of its clock's rate, and the clocks are right. Then no history gets ahead
of the clock, in whatever order backups are restored.
"""

import secrets
from typing import Final, NamedTuple

from meteora.errors import ConfigurationError

MIN_DISTANCE: Final = 1_000_000_000
"""Revisions that a new history skips if the clock is not set."""

MIN_SECONDS: Final = 1_000
"""Seconds of its clock that a new history skips at least, if its data are ahead of that clock."""

SKEW_SECONDS: Final = 60
"""Seconds by which the date of a backup may be too early: it comes from another host's clock."""

FIRST_LONG_REVISION: Final = 10**14
"""The first revision with 15 digits. Lua's JSON prints only 14."""

_OWN_BITS: Final = 31
"""The low bits of a cluster's id. It inherits the others, so an archive knows the successors of its cluster."""


class _Clock(NamedTuple):
    """A rule that gives each time a revision."""

    zero_seconds: int
    """The time of revision 0, in seconds since 1970."""
    revisions_per_second: int

    def revision_at(self, seconds: float) -> int:
        return int((seconds - self.zero_seconds) * self.revisions_per_second)


_SHORT: Final = _Clock(1_767_225_600, 100_000)
"""The usual clock. It begins with 2026, and reaches `FIRST_LONG_REVISION` in 2057."""

_LONG: Final = _Clock(0, 1_000_000)
"""The clock of data with long revisions, as release 0.4.0 restored them. It reaches 2**53 in 2255."""


class Bump(NamedTuple):
    """The facts that decide the first revision of a new history."""

    now_seconds: float
    """Seconds since 1970 by the wall clock."""
    distance: int | None = None
    """Revisions to skip, if the operator overrides the clock."""
    age_seconds: float = 0.0
    """Seconds since the data were saved; 0 if unknown."""

    def above(self, latest: int) -> int:
        """Return the first revision after data that end at `latest`. Raise `ConfigurationError` if it is too high."""
        clock = _clock_of(latest + MIN_DISTANCE)
        revision = self._by_clock(clock, latest) if self.distance is None else latest + self.distance
        if clock is _SHORT and self.distance is None:
            base, exponent = 10, 14
        else:
            # Doubles are exact below 2**53. A copy of an etcd may be beyond that, and must still be restorable.
            base, exponent = 2, 53 if latest + MIN_DISTANCE < 2**53 else 63
        if revision >= base**exponent:
            raise ConfigurationError(
                f"the revision would rise from {latest} to {revision}, and must stay below {base}^{exponent}: check "
                "this host's clock, or choose a smaller step with --bump-revision"
            )
        return revision

    def _by_clock(self, clock: _Clock, latest: int) -> int:
        now = clock.revision_at(self.now_seconds)
        if now <= MIN_DISTANCE:
            return latest + MIN_DISTANCE
        # A backup from a host with a wrong clock may seem older than revision 0.
        age = min(int(max(self.age_seconds, 0) * clock.revisions_per_second), now)
        if latest < min(now, now - age + SKEW_SECONDS * clock.revisions_per_second):
            return now
        # The data were ahead of the clock when they were saved. The minimum rises with time, or two restores of one
        # backup would both begin there. It rises at half the clock's rate, so that the clock overtakes it.
        return max(now, latest + MIN_SECONDS * clock.revisions_per_second + max(now - latest, age) // 2)


def seconds_until(revision: int, now_seconds: float) -> float:
    """Return the seconds from `now_seconds` until the clock reaches a revision; negative if it has passed it."""
    clock = _clock_of(revision)
    return (revision - clock.revision_at(now_seconds)) / clock.revisions_per_second


def _clock_of(revision: int) -> _Clock:
    return _SHORT if revision < FIRST_LONG_REVISION else _LONG


def successor_id(cluster_id: int) -> int:
    """Return a new id for a cluster that continues the data of another one."""
    while True:
        drawn = cluster_id ^ secrets.randbits(63) % (1 << _OWN_BITS)
        if drawn not in (0, cluster_id):
            return drawn


def are_related(cluster_id: int, other_id: int) -> bool:
    """Return whether two clusters are the same, or have their data from the same one."""
    return cluster_id >> _OWN_BITS == other_id >> _OWN_BITS
