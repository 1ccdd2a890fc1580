"""The first revision and the id of a restored or recovered cluster.

Other clusters may have continued from the same data, and clients remember their revisions and fencing tokens, which
must never be reused. The data has no trace of those timelines, so the wall clock orders them: by default, each starts
at a revision derived from the current time. Clients also send revisions back, and some lose precision on large numbers,
so the default stays below 15 digits if the data allows it.

This assumes that clocks are correct and that a cluster averages less than half of `revisions_per_second`. Then no
timeline that starts at the clock overtakes it, regardless of the order in which backups are restored.
"""

import secrets
from typing import Final, NamedTuple

from meteora.errors import ConfigurationError

MIN_DISTANCE: Final = 1_000_000_000
"""Revisions that a new timeline skips if the wall clock is not set."""

MIN_SECONDS: Final = 1_000
"""Minimum revision increase if the data's revision is ahead of the wall clock, in seconds at `revisions_per_second`."""

SKEW_SECONDS: Final = 60
"""Seconds by which a backup's timestamp may be too early, because it comes from another host's clock."""

FIRST_LONG_REVISION: Final = 10**14
"""The first revision with 15 digits. Lua's JSON prints only 14."""

_OWN_BITS: Final = 31
"""Number of random low bits in a successor's cluster id. The other bits are inherited, so that an archive can recognize
the successors of its cluster.
"""


class _Clock(NamedTuple):
    """A mapping from wall clock time to revisions."""

    zero_seconds: int
    """The time of revision 0, in seconds since 1970."""
    revisions_per_second: int

    def revision_at(self, seconds: float) -> int:
        return int((seconds - self.zero_seconds) * self.revisions_per_second)


_SHORT: Final = _Clock(1_767_225_600, 100_000)
"""The default clock. It starts in 2026 and reaches `FIRST_LONG_REVISION` in 2057."""

_LONG: Final = _Clock(0, 1_000_000)
"""The clock for revisions of 15 or more digits, as restored by release 0.4.0. It reaches 2**53 in 2255."""


class Bump(NamedTuple):
    """The inputs that determine the first revision of a new timeline."""

    now_seconds: float
    """Seconds since 1970 by the wall clock."""
    distance: int | None = None
    """Revisions to skip, if the operator overrides the clock."""
    age_seconds: float = 0.0
    """Seconds since the data was saved; 0 if unknown."""

    def above(self, latest: int) -> int:
        """Return the first revision for data that ends at `latest`. Raise `ConfigurationError` if it is too high."""
        clock = _clock_of(latest + MIN_DISTANCE)
        revision = self._by_clock(clock, latest) if self.distance is None else latest + self.distance
        if clock is _SHORT and self.distance is None:
            base, exponent = 10, 14
        else:
            # Doubles are exact below 2**53. Data copied from etcd may exceed that, and must still be restorable.
            base, exponent = 2, 53 if latest + MIN_DISTANCE < 2**53 else 63
        if revision >= base**exponent:
            raise ConfigurationError(
                f"the revision would rise from {latest} to {revision}, but must stay below {base}^{exponent}: check "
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
        # The data was ahead of the clock when it was saved. The minimum rises with time, or two restores of one backup
        # would start at the same revision. It rises at half the clock's rate, so that the clock overtakes it.
        return max(now, latest + MIN_SECONDS * clock.revisions_per_second + max(now - latest, age) // 2)


def seconds_until(revision: int, now_seconds: float) -> float:
    """Return the seconds from `now_seconds` to the wall clock time that maps to `revision`. May be negative."""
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
    """Return whether two cluster ids have the same inherited bits, which indicates a common origin."""
    return cluster_id >> _OWN_BITS == other_id >> _OWN_BITS
