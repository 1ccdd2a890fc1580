"""The job that a worker holds.

Rules:

- A job is one revision of its key. A write through the job that changes the key is conditional on that revision, and
  the job then tracks the new revision. A put by any other writer creates a new job.
- A transaction through the job that puts its key also puts the attempt count, if `MAX_WRITES` allows. Equal revisions
  on the two keys therefore identify the job's own put, even if the response was lost.
"""

import asyncio
import threading
from collections.abc import Sequence
from contextlib import AbstractContextManager, nullcontext
from typing import Final

from meteora.client._generated.calls import Calls
from meteora.client._generated.reader import read_entry as read_entry_blocking
from meteora.client.aio.reader import read_entry
from meteora.client.core.arguments import as_bytes, key_text
from meteora.client.core.reserve import using_reserve
from meteora.client.entries import Condition, Entry, Put, Write, checked_writes
from meteora.client.errors import Conflict, LockLost
from meteora.client.recipes.blocking_lock import Lock
from meteora.client.recipes.lock import AsyncLock
from meteora.escapes import readable_key

MAX_WRITES: Final = 128
"""A node's default limit on writes per transaction."""

RESULT_BYTES: Final = 1024
"""Bytes by which a write may exceed its job's size and still use the space reserved for draining a full store.

All queues share that space.
"""


def is_stop(error: BaseException) -> bool:
    """Return whether an exception stops the worker. Other exceptions, such as framework timeouts, fail the job."""
    stops = SystemExit, KeyboardInterrupt, GeneratorExit, asyncio.CancelledError
    return isinstance(error, stops) or type(error).__name__ == "GreenletExit"


class Progress:
    """The expected state of a job's key after the job's own writes."""

    def __init__(self, item: Entry, lease_id: int) -> None:
        self._key = item.key
        self._lease_id = lease_id
        self.revision = item.revision
        """The revision of the key; 0 once the job has deleted it."""
        self.record: Put
        """The put that stores the attempt count. It uses the job's lease unless a count was stored before."""
        self.has_begun = False
        """Whether the application has received the job."""

    @property
    def unchanged(self) -> Condition:
        """The condition that no other writer has changed the key."""
        return Condition(self._key, revision=self.revision)

    def change_in(self, writes: Sequence[Write]) -> Write | None:
        """Return the write that changes the job's key, or None."""
        return next((write for write in checked_writes(writes) if as_bytes(write.key) == as_bytes(self._key)), None)

    def with_record(self, writes: Sequence[Write]) -> Sequence[Write]:
        """Return `writes`, plus a put of the attempt count if they put the job's key and are below `MAX_WRITES`.

        The count must be rewritten, because a count that is older than the job's key is ignored.
        """
        return (
            [*writes, self.record] if isinstance(self.change_in(writes), Put) and len(writes) < MAX_WRITES else writes
        )

    def note(self, change: Write, revision: int) -> None:
        """Record that the job changed its own key."""
        self.revision = revision if isinstance(change, Put) else 0

    def adopt(self, conflict: Conflict, record: Entry | None) -> bool:
        """Return whether the job's own unacknowledged put caused a conflict. If so, adopt that put's revision."""
        entry = conflict.found[self._key]
        if entry is None or record is None or entry.revision != record.revision or entry.revision == self.revision:
            return False
        self.revision = entry.revision
        return True

    def error_of(self, conflict: Conflict, when: Sequence[Condition]) -> Conflict | LockLost:
        """Return the error to raise for a conflict: `LockLost` if the caller's conditions hold, else `Conflict`."""
        # The conflict omits the job's lock key, because the lock is still held.
        asked = [(key, each) for each in when if (key := key_text(as_bytes(each.key))) in conflict.found]
        if not all(_holds(each, conflict.found[key]) for key, each in asked):
            return Conflict({key: conflict.found[key] for key, _ in asked})
        why = "deleted" if conflict.found[self._key] is None else "overwritten, which creates a new job"
        return LockLost(f"job {readable_key(self._key)} is lost: its key was {why}; nothing was done", self._lease_id)


def _reserve_for(item: Entry, writes: Sequence[Write]) -> AbstractContextManager[None]:
    put_bytes = sum(_size_bytes(write) for write in writes if isinstance(write, Put))
    return using_reserve() if put_bytes <= _size_bytes(item) + RESULT_BYTES else nullcontext()


def _size_bytes(pair: Put | Entry) -> int:
    return len(as_bytes(pair.key)) + len(as_bytes(pair.value))


def _holds(condition: Condition, entry: Entry | None) -> bool:
    revision, created = (0, 0) if entry is None else (entry.revision, entry.created)
    return condition.revision == revision or condition.created == created


class AsyncJob(AsyncLock):
    """A claimed job: one revision of a queue entry, locked against other workers.

    A write that changes the job's key fails, normally with `LockLost`, if another writer has changed that key.
    """

    def __init__(self, lock: AsyncLock, item: Entry) -> None:
        super().__init__(lock._calls, lock.name, lock.lease, lock.fence)  # noqa: SLF001  it is the same lock
        self.item = item
        """The entry to process."""
        self._progress = Progress(item, lock.lease_id)

    async def transaction(self, *writes: Write, when: Sequence[Condition] = ()) -> int:
        """Run a transaction like `Client.transaction`, but only if the job is held. Raises `LockLost` otherwise."""
        with _reserve_for(self.item, writes):
            return await super().transaction(*writes, when=when)

    async def _commit(self, writes: Sequence[Write], when: Sequence[Condition]) -> int:
        progress = self._progress
        if (change := progress.change_in(writes)) is None:
            return await super()._commit(writes, when)
        async with self._calls.pool.turn(as_bytes(self.key), self._calls.timeout_seconds):
            while True:
                try:
                    revision = await super()._commit(progress.with_record(writes), [progress.unchanged, *when])
                except Conflict as conflict:
                    if not progress.adopt(conflict, await read_entry(self._calls, progress.record.key)):
                        raise progress.error_of(conflict, when) from None
                else:
                    progress.note(change, revision)
                    return revision


class Job(Lock):
    """A claimed job: one revision of a queue entry, locked against other workers.

    A write that changes the job's key fails, normally with `LockLost`, if another writer has changed that key.
    """

    def __init__(self, calls: Calls, job: AsyncJob, lost: threading.Event | None = None) -> None:
        super().__init__(calls, job, lost)
        self.item = job.item
        """The entry to process."""
        self._progress = job._progress  # noqa: SLF001  it is the same job
        self._progress.has_begun = True

    def transaction(self, *writes: Write, when: Sequence[Condition] = ()) -> int:
        """Run a transaction like `Client.transaction`, but only if the job is held. Raises `LockLost` otherwise."""
        with _reserve_for(self.item, writes):
            return super().transaction(*writes, when=when)

    def _commit(self, writes: Sequence[Write], when: Sequence[Condition]) -> int:
        progress = self._progress
        if (change := progress.change_in(writes)) is None:
            return super()._commit(writes, when)
        with self._calls.pool.turn(as_bytes(self.key), self._calls.timeout_seconds):
            while True:
                try:
                    revision = super()._commit(progress.with_record(writes), [progress.unchanged, *when])
                except Conflict as conflict:
                    if not progress.adopt(conflict, read_entry_blocking(self._calls, progress.record.key)):
                        raise progress.error_of(conflict, when) from None
                else:
                    progress.note(change, revision)
                    return revision
