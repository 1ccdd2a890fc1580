"""The state of one archiver, for its tasks and its metrics."""

import time
from collections.abc import Iterator
from typing import Literal

from meteora.observability.archive_metrics import FAILURES, LAG, WRITER
from meteora.observability.metrics import Sample


class Progress:
    """This process's knowledge of its line."""

    def __init__(self) -> None:
        self.role: Literal["starting", "writer", "standby"] = "starting"
        """A writer stays one across errors, until it finds another claim."""
        self.revision = 0
        """The last revision that is stored."""
        self.failures = 0
        self._lost_at: float | None = time.monotonic()
        """Time since which the archive may lack a base or users for its newest revisions, by `monotonic`."""
        self._complete_at = time.monotonic()
        """Time up to which the archive has all writes. It is ahead while the cluster is quiet, up to the next check."""

    def complete_until(self, moment: float) -> None:
        """Note that the archive lacks no write before a time of `monotonic`."""
        self._complete_at = max(self._complete_at, moment)

    def fall_behind(self) -> None:
        """Note that the cluster is not quiet."""
        self._complete_at = min(self._complete_at, time.monotonic())

    def lose_present(self) -> None:
        """Note that the newest revisions can't be restored, even when they are stored."""
        self._lost_at = self._lost_at or min(self._complete_at, time.monotonic())

    def regain_present(self) -> None:
        """Note that they can."""
        self._lost_at = None

    def stored(self, revision: int, unix_ms: int) -> None:
        """Note that the archive has a revision, which is of this time."""
        self.revision = revision
        self.complete_until(time.monotonic() - max(time.time() - unix_ms / 1000, 0))

    def samples(self) -> Iterator[Sample]:
        """Yield the metrics."""
        complete_at = min(self._complete_at, self._lost_at or self._complete_at)
        yield LAG, (), max(time.monotonic() - complete_at, 0)
        yield WRITER, (), self.role == "writer"
        yield FAILURES, (), self.failures
