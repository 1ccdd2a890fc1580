"""The job that a worker holds."""

import threading
from collections.abc import Sequence

from meteora.client._generated.calls import Calls
from meteora.client.entries import Condition, Write
from meteora.client.recipes.blocking_lock import Lock
from meteora.client.recipes.jobs import AsyncJob


class Job(Lock):
    """An entry that no other client works on."""

    def __init__(self, calls: Calls, job: AsyncJob, lost: threading.Event | None = None) -> None:
        super().__init__(calls, job, lost)
        self.item = job.item
        """The entry to process."""
        self._job = job

    def transaction(self, *writes: Write, when: Sequence[Condition] = ()) -> int:
        """As `Lock` does it."""
        revision = super().transaction(*writes, when=when)
        self._job._note(writes, revision)  # noqa: SLF001  it is the same job
        return revision
