"""The first revision of a restored or recovered cluster.

Earlier histories went on from the same data, and clients remember their revisions and fences. None of those may come
again. The data say nothing about these histories, so the wall clock orders them: each begins at its microsecond.

Assumptions: a cluster averages fewer than 500,000 revisions a second, and no earlier history is ahead of the clock.
"""

from typing import Final, NamedTuple

from meteora.errors import ConfigurationError

MIN_DISTANCE: Final = 1_000_000_000
"""Revisions that a new history skips even if the clock is behind."""

REVISIONS_PER_SECOND: Final = 1_000_000
"""The clock reaches 2**53 in the year 2255."""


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
        revision = self._by_clock(latest) if self.distance is None else latest + self.distance
        # Doubles are exact below 2**53. A copy of an etcd may be beyond that, and must still be restorable.
        bits = 53 if latest + MIN_DISTANCE < 2**53 else 63
        if revision >= 2**bits:
            raise ConfigurationError(
                f"the revision would rise from {latest} to {revision}, and must stay below 2^{bits}: check this "
                "host's clock, or choose a smaller step with --bump-revision"
            )
        return revision

    def _by_clock(self, latest: int) -> int:
        clock = int(self.now_seconds * REVISIONS_PER_SECOND)
        elapsed = max(clock - latest, int(self.age_seconds * REVISIONS_PER_SECOND), 0)
        # The minimum rises with time, too, or two restores of one backup could both begin there. It rises at half the
        # clock's rate, so that the clock overtakes it.
        return max(clock, latest + MIN_DISTANCE + elapsed // 2)
