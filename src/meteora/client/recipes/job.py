"""The job that a worker holds.

Rule: a job is one revision of its key. Each write through the job that changes the key compares that revision, and
the job goes on as the revision of that write. A put by any other writer makes a new job.
"""

import asyncio
import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, nullcontext
from typing import Final

from meteora.client._generated.calls import Calls
from meteora.client.core.arguments import as_bytes, key_text
from meteora.client.core.reserve import using_reserve
from meteora.client.entries import Condition, Entry, Put, Write, checked_writes
from meteora.client.errors import Conflict, LockLost
from meteora.client.recipes.blocking_lock import Lock
from meteora.client.recipes.lock import AsyncLock
from meteora.escapes import readable_key

MAX_WRITES: Final = 128
"""Writes in one transaction, by default."""


def is_stop(error: BaseException) -> bool:
    """Return whether an error stops a worker. Any other, such as a framework's time limit, is a failure of its job."""
    stops = SystemExit, KeyboardInterrupt, GeneratorExit, asyncio.CancelledError
    return isinstance(error, stops) or type(error).__name__ == "GreenletExit"


class Progress:
    """The state of a job's key, as the job's own writes have left it."""

    def __init__(self, item: Entry, lease_id: int) -> None:
        self._key = item.key
        self._lease_id = lease_id
        self._size_bytes = _size_bytes(Put(item.key, item.value))
        self.revision = item.revision
        """The revision of the key; 0 once the job has deleted it."""
        self.record: Put | None = None
        """The put of the job's count of attempts, if there is one."""
        self.has_begun = False
        """Whether the program has got the job."""

    @property
    def unchanged(self) -> Condition:
        """The condition that no other writer has changed the key."""
        return Condition(self._key, revision=self.revision)

    def change_in(self, writes: Sequence[Write]) -> Write | None:
        """Return the write that changes the key."""
        return next((write for write in checked_writes(writes) if as_bytes(write.key) == as_bytes(self._key)), None)

    @contextmanager
    def changing(self, writes: Sequence[Write], when: Sequence[Condition]) -> Iterator[Sequence[Write]]:
        """Yield the writes for a transaction that changes the key. Raise `LockLost` if only `unchanged` fails."""
        is_put = isinstance(self.change_in(writes), Put)
        frees_space = not is_put and self.revision and sum(map(_size_bytes, writes)) <= self._size_bytes
        try:
            with using_reserve() if frees_space else nullcontext():
                # A count that is older than the key would be that of another job.
                yield [*writes, self.record] if is_put and self.record and len(writes) < MAX_WRITES else writes
        except Conflict as conflict:
            keys = [key_text(as_bytes(each.key)) for each in when]
            if not all(_holds(each, conflict.found[key]) for each, key in zip(when, keys, strict=True)):
                raise Conflict({key: conflict.found[key] for key in keys}) from None
            why = "deleted" if conflict.found[self._key] is None else "put again, which makes a new job"
            message = f"job {readable_key(self._key)} is lost: its key was {why}; nothing was done"
            raise LockLost(message, self._lease_id) from None

    def note(self, change: Write, revision: int) -> None:
        """Note a change of the key by the job."""
        self.revision, self._size_bytes = revision if isinstance(change, Put) else 0, _size_bytes(change)


def _size_bytes(write: Write) -> int:
    return len(as_bytes(write.key)) + len(as_bytes(write.value)) if isinstance(write, Put) else 0


def _holds(condition: Condition, entry: Entry | None) -> bool:
    revision, created = (0, 0) if entry is None else (entry.revision, entry.created)
    return condition.revision == revision or condition.created == created


class AsyncJob(AsyncLock):
    """One revision of an entry, which no other client works on.

    A write that changes the job's key raises `LockLost` if another writer has changed that key.
    """

    def __init__(self, lock: AsyncLock, item: Entry) -> None:
        super().__init__(lock._calls, lock.name, lock.lease, lock.fence)  # noqa: SLF001  it is the same lock
        self.item = item
        """The entry to process."""
        self._progress = Progress(item, lock.lease_id)

    async def _commit(self, writes: Sequence[Write], when: Sequence[Condition]) -> int:
        progress = self._progress
        if (change := progress.change_in(writes)) is None:
            return await super()._commit(writes, when)
        async with self._calls.pool.turn(as_bytes(self.key), self._calls.timeout_seconds):
            with progress.changing(writes, when) as all_writes:
                revision = await super()._commit(all_writes, [progress.unchanged, *when])
            progress.note(change, revision)
        return revision


class Job(Lock):
    """One revision of an entry, which no other client works on.

    A write that changes the job's key raises `LockLost` if another writer has changed that key.
    """

    def __init__(self, calls: Calls, job: AsyncJob, lost: threading.Event | None = None) -> None:
        super().__init__(calls, job, lost)
        self.item = job.item
        """The entry to process."""
        self._progress = job._progress  # noqa: SLF001  it is the same job
        self._progress.has_begun = True

    def _commit(self, writes: Sequence[Write], when: Sequence[Condition]) -> int:
        progress = self._progress
        if (change := progress.change_in(writes)) is None:
            return super()._commit(writes, when)
        with self._calls.pool.turn(as_bytes(self.key), self._calls.timeout_seconds):
            with progress.changing(writes, when) as all_writes:
                revision = super()._commit(all_writes, [progress.unchanged, *when])
            progress.note(change, revision)
        return revision
