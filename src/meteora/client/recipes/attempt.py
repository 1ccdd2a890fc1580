"""One attempt at a job, and the keys that record it.

Rules:

- The attempt count and the backoff are written only if no other writer has changed the job's key. A count or backoff
  that is older than the key is therefore obsolete.
- With `max_attempts`, an attempt is counted before its `with` block runs, because the job may crash the process. The
  client tries to roll back the count if the block never starts.
- A backoff is an extra key in the job's lock queue, with a lease that is never renewed. It needs no client clock, and
  workers of release 0.4.0 honor it too.
"""

import asyncio
import json
from contextlib import suppress
from functools import partial
from typing import Final

from meteora.client.aio.calls import AsyncCalls
from meteora.client.aio.fence import AsyncFencedWriter
from meteora.client.aio.reader import read_entry
from meteora.client.core.arguments import as_bytes
from meteora.client.core.etcd_methods import TRANSACTION
from meteora.client.core.reserve import using_reserve
from meteora.client.entries import Delete, Entry, Put, queue_key, transaction_of
from meteora.client.errors import Conflict
from meteora.client.recipes.internal_keys import FAILED_FOLDER, PAUSED, record_key
from meteora.client.recipes.job import AsyncJob, is_stop
from meteora.client.recipes.lease import RELEASE_SECONDS, grant
from meteora.errors import NoRoom, OutcomeUnknown, RequestError
from meteora.pb.etcd import rpc_pb2

MAX_PAUSE_SECONDS: Final = 300
"""Maximum backoff in seconds. The backoff doubles from two seconds, which is the default minimum lease TTL."""

ATTEMPTS_SECONDS: Final = 7 * 24 * 3600
"""TTL in seconds that `Attempt` sets on the attempt count. Deleting a job directly leaves the count behind."""

FREE_CANCELLATIONS: Final = 2
"""Number of initial attempts that get no backoff if cancelled.

A worker's shutdown cancels a job only once, but a job that exceeds a timeout is cancelled on every attempt.
"""


class Attempt:
    """An attempt at a job that this client has claimed."""

    def __init__(
        self, calls: AsyncCalls, prefix: bytes, job: AsyncJob, record: Entry | None, limit: int | None
    ) -> None:
        self.job = job
        self.progress = job._progress  # noqa: SLF001  meant for this class
        self._calls = calls
        self._prefix = prefix
        self._limit = limit
        self._writer = AsyncFencedWriter(calls, job.name, job.lease_id, job.fence)
        self._record_key = record_key(prefix, job.name)
        earlier = record.json() if record is not None and record.revision >= job.item.revision else {}
        self._number = 1 + (earlier["attempts"] if earlier.get("created") == job.item.created else 0)
        self._refusals: int = earlier.get("refusals", 0)
        """Attempts that failed on a full store. They lengthen the backoff, so that newer jobs can run."""
        self._is_counted_ahead = False
        self.progress.record = Put(self._record_key, self._record(self._number - 1), job if record is None else None)

    async def begin(self) -> bool:
        """Return whether the block may run. Move the job to the dead-letter queue if it has no attempts left."""
        if self._limit is None:
            return True
        with suppress(Conflict), using_reserve():
            if self._number <= self._limit:
                self._is_counted_ahead = True
                await self._count(self._number)
                return True
            await self._dead_letter()
        return False

    async def take_back(self) -> None:
        """If `begin` counted this attempt, release the job and roll back the count.

        The count is rolled back even if the job's lock is lost, but not if the count or the job has changed since.
        """
        if not self._is_counted_ahead:
            return
        key, earlier = self._record_key, self._number - 1
        undo = Put(key, self._record(earlier), keep_lease=True) if earlier else Delete(key)
        is_own = rpc_pb2.Compare(key=key, target=rpc_pb2.Compare.VALUE, value=self._record(self._number))
        # Deleting the claim fences off a count update that is still in flight.
        release = Delete(self.job.key).to_message()
        request = rpc_pb2.TxnRequest(
            compare=[is_own, self.progress.unchanged.to_message()],
            success=[release, undo.to_message()],
            failure=[release],
        )
        with using_reserve():
            await self._calls.write(TRANSACTION, request)
        self._is_counted_ahead = False

    async def succeed(self) -> None:
        """Delete the job, unless the block already deleted it or another writer changed it."""
        progress, key = self.progress, self.job.item.key
        while revision := progress.revision:
            with suppress(Conflict):
                await self.job.transaction(Delete(key), Delete(self._record_key), when=[progress.unchanged])
                return
            if progress.revision == revision:
                # The conflict was not caused by an unacknowledged put from this job.
                break
        with suppress(RequestError):
            await self._delete_count()

    async def fail(self, error: BaseException) -> None:
        """Try to record a failed or cancelled attempt, unless the lock was lost or `error` is an exit or interrupt.

        If the `with` block never started, roll back the attempt count instead. Suppress request errors, so that the
        application sees the original `error`.
        """
        is_cancelled = isinstance(error, asyncio.CancelledError)
        if self.progress.has_begun and (not self.job.seconds_left or (is_stop(error) and not is_cancelled)):
            return
        recording = self._calls.pool.finish(self._record_failure(error))
        await asyncio.wait([recording], timeout=RELEASE_SECONDS if is_cancelled else self.job.seconds_left / 2)

    async def _record_failure(self, error: BaseException) -> None:
        with suppress(RequestError, TimeoutError), using_reserve():
            async with asyncio.timeout(min(self._calls.timeout_seconds, self.job.lease.ttl_seconds)):
                if not self.progress.has_begun:
                    await self.take_back()
                    return
                while self.progress.revision:
                    try:
                        await self._hold_back(error)
                    except Conflict as conflict:
                        if not self.progress.adopt(conflict, await read_entry(self._calls, self._record_key)):
                            break
                    else:
                        return
                await self._delete_count()

    async def _hold_back(self, error: BaseException) -> None:
        if isinstance(error, NoRoom):
            # A full store is not the job's fault, and must not send every job to the dead-letter queue.
            self._refusals += 1
            await self._count(self._number - 1)
            await self._pause(self._number - 1 + self._refusals)
        elif is_stop(error) and self._number <= FREE_CANCELLATIONS:
            await self._count(self._number)
        elif self._number == self._limit:
            await self._dead_letter()
        else:
            await self._count(self._number)
            await self._pause(self._number)

    def _record(self, attempts: int) -> bytes:
        counts = {"attempts": attempts, "refusals": self._refusals}
        return json.dumps({"created": self.job.item.created, "fence": self.job.fence, **counts}).encode()

    async def _count(self, attempts: int) -> None:
        record = self.progress.record = Put(self._record_key, self._record(attempts))
        expiring = Put(record.key, record.value, ttl_seconds=ATTEMPTS_SECONDS)
        put = partial(self._writer.transaction, expiring, when=[self.progress.unchanged])
        try:
            await put()
        except OutcomeUnknown:
            # The put is idempotent. Without a retry, the job would get no backoff.
            await put()

    async def _pause(self, failures: int) -> None:
        lease = await grant(self._calls, min(2**failures, MAX_PAUSE_SECONDS))
        claim = Put(queue_key(self.job.name, lease.lease_id), PAUSED, lease)
        await self._calls.write(TRANSACTION, transaction_of([claim], [self.job.held, self.progress.unchanged]))

    async def _dead_letter(self) -> None:
        item = await read_entry(self._calls, self.job.item.key) or self.job.item
        name = as_bytes(item.key)[len(self._prefix) :]
        aside = Put(b"%s%s%s@%d" % (self._prefix, FAILED_FOLDER.encode(), name, item.created), item.value)
        await self._writer.transaction(
            aside, Delete(item.key), Delete(self._record_key), when=[self.progress.unchanged]
        )

    async def _delete_count(self) -> None:
        if self.progress.record.lease is None:
            await self._calls.write(TRANSACTION, transaction_of([Delete(self._record_key)], [self.job.held]))
