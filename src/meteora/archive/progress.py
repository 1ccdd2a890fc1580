"""The state of one archiver, for its tasks and its metrics."""

import time
from collections.abc import Iterator
from typing import Literal

from meteora.observability.archive_metrics import FAILURES, LAG, WRITER
from meteora.observability.metrics import Sample


class Progress:
    """This process's view of the archiving progress."""

    def __init__(self) -> None:
        self.role: Literal["starting", "writer", "standby"] = "starting"
        """The current role. A writer keeps it across errors, until it finds that it no longer holds the claim."""
        self.revision = 0
        """The last archived revision."""
        self.failures = 0
        self._lost_at: float | None = time.monotonic()
        """Monotonic time since which the newest revisions may lack a base backup or a user file."""
        self._complete_at = time.monotonic()
        """Monotonic time up to which writes count as archived. For an idle cluster, it extends past the next check."""

    def complete_until(self, moment: float) -> None:
        """Count the writes before the monotonic time `moment`, which may be in the future, as archived."""
        self._complete_at = max(self._complete_at, moment)

    def fall_behind(self) -> None:
        """Record that the cluster is no longer idle."""
        self._complete_at = min(self._complete_at, time.monotonic())

    def mark_unrestorable(self) -> None:
        """Record that the newest revisions cannot be restored, even once they are archived."""
        self._lost_at = self._lost_at or min(self._complete_at, time.monotonic())

    def mark_restorable(self) -> None:
        """Record that the newest revisions can be restored again."""
        self._lost_at = None

    def stored(self, revision: int, unix_ms: int) -> None:
        """Record that `revision`, written at `unix_ms`, is archived."""
        self.revision = revision
        self.complete_until(time.monotonic() - max(time.time() - unix_ms / 1000, 0))

    def samples(self) -> Iterator[Sample]:
        """Yield the metrics."""
        complete_at = min(self._complete_at, self._lost_at or self._complete_at)
        yield LAG, (), max(time.monotonic() - complete_at, 0)
        yield WRITER, (), self.role == "writer"
        yield FAILURES, (), self.failures
