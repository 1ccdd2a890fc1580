"""A queue of jobs on asyncio: each entry under a prefix is one, and one client at a time works on it.

A client claims a job by a lock, whose name is `PREFIX.claims/JOB`. `internal_keys` has the other keys of a queue.

The pause after a failure is a further claim, with a lease that nobody renews. So it needs no clock, and workers of
release 0.4.0 keep it, too.
"""

import asyncio
import json
from collections.abc import AsyncIterator, Sequence
from contextlib import suppress
from functools import partial
from math import inf
from typing import Final

from meteora.client.aio.calls import AsyncCalls
from meteora.client.aio.fence import AsyncFencedWriter
from meteora.client.aio.reader import read_entry
from meteora.client.core.arguments import as_bytes, checked_limit, checked_number, key_text
from meteora.client.core.etcd_methods import TRANSACTION
from meteora.client.core.retry import RETRY_SECONDS, TRANSIENT
from meteora.client.entries import (
    Condition,
    Delete,
    Entry,
    Put,
    Write,
    entry_of,
    none_created_after,
    queue_key,
    transaction_of,
)
from meteora.client.errors import Conflict, LeaseLost
from meteora.client.recipes.backlog import Backlog, Candidate
from meteora.client.recipes.blocks import async_block
from meteora.client.recipes.internal_keys import ATTEMPTS_FOLDER, CLAIMS_FOLDER, FAILED_FOLDER
from meteora.client.recipes.lease import HeldLease, grant
from meteora.client.recipes.lock import AsyncLock, guarded
from meteora.client.recipes.lock_kinds import EXCLUSIVE
from meteora.errors import OutcomeUnknown, RequestError
from meteora.pb.etcd import rpc_pb2

MAX_PAUSE_SECONDS: Final = 300
"""The pause after a failure begins at two seconds, the shortest lease, and doubles up to this."""

ATTEMPTS_SECONDS: Final = 7 * 24 * 3600
"""Seconds for which the count of attempts is kept. A client that deletes a job by itself leaves the count behind."""


class AsyncJob(AsyncLock):
    """An entry that no other client works on."""

    def __init__(self, lock: AsyncLock, item: Entry) -> None:
        super().__init__(lock._calls, lock.name, lock.lease, lock.fence)  # noqa: SLF001  it is the same lock
        self.item = item
        """The entry to process."""
        self._revision = item.revision
        """The revision of the last change of the entry by this job."""

    async def transaction(self, *writes: Write, when: Sequence[Condition] = ()) -> int:
        """As `AsyncLock` does it."""
        revision = await super().transaction(*writes, when=when)
        self._note(writes, revision)
        return revision

    def _note(self, writes: Sequence[Write], revision: int) -> None:
        """Note a transaction of this job."""
        if any(key_text(as_bytes(write.key)) == self.item.key for write in writes):
            self._revision = revision


class _Attempt:
    """One attempt at a job, and the keys that record it."""

    def __init__(
        self, calls: AsyncCalls, prefix: bytes, job: AsyncJob, record: Entry | None, limit: int | None
    ) -> None:
        self.job = job
        self._calls = calls
        self._prefix = prefix
        self._writer = AsyncFencedWriter(calls, job.name, job.lease_id, job.fence)
        self._record_key = _record_key(prefix, job.name)
        self._has_record = record is not None
        self._limit = limit
        earlier = {} if record is None else record.json()
        self._number = 1 + (earlier["attempts"] if earlier.get("created") == job.item.created else 0)

    async def begin(self) -> bool:
        """Return False if the job has no attempt left. With a limit, count this one now: the process may die of it."""
        if self._limit is not None and self._number > self._limit:
            await self._set_aside()
            return False
        if self._limit is not None:
            await self._count()
        return True

    async def succeed(self) -> None:
        """Delete the job."""
        # The block may have deleted the entry. Or another client has put it again, and that is a new job.
        with suppress(Conflict):
            await self.job.delete(self.job.item.key, if_revision=self._revision)
        if self._has_record:
            with suppress(RequestError):
                await self._writer.delete(self._record_key)

    async def fail(self) -> None:
        """Let the job pause, or set it aside. Raise nothing: the program gets the error of its block."""
        with suppress(RequestError, TimeoutError):
            async with asyncio.timeout(self.job.seconds_left / 2):
                if self._number == self._limit:
                    await self._set_aside()
                else:
                    await self._count()
                    await self._pause()

    @property
    def _revision(self) -> int:
        return self.job._revision  # noqa: SLF001  it is for this class

    async def _count(self) -> None:
        record = json.dumps({"created": self.job.item.created, "attempts": self._number})
        self._has_record = True
        put = partial(self._writer.put, self._record_key, record, ttl_seconds=ATTEMPTS_SECONDS)
        try:
            await put()
        except OutcomeUnknown:
            # The same number twice is harmless. To give up would cost the job an attempt, or its pause.
            await put()

    async def _pause(self) -> None:
        job = self.job
        lease = await grant(self._calls, min(2**self._number, MAX_PAUSE_SECONDS))
        claim = Put(queue_key(job.name, lease.lease_id), "paused after a failure", lease)
        is_there = Condition(job.item.key, created=job.item.created)
        await self._calls.write(TRANSACTION, transaction_of([claim], [job.held, is_there]))

    async def _set_aside(self) -> None:
        """Move the job out of the queue. If another client has put it again, only forget the attempts."""
        item = await read_entry(self._calls, self.job.item.key)
        if item is not None and item.revision == self._revision:
            name = as_bytes(item.key)[len(self._prefix) :]
            aside = Put(b"%s%s%s@%d" % (self._prefix, FAILED_FOLDER.encode(), name, item.created), item.value)
            with suppress(Conflict):
                await self._writer.transaction(aside, Delete(item.key), Delete(self._record_key), when=[item.unchanged])
                return
        await self._writer.delete(self._record_key)


def _record_key(prefix: bytes, lock_name: str) -> bytes:
    return prefix + ATTEMPTS_FOLDER.encode() + as_bytes(lock_name)[len(prefix) + len(CLAIMS_FOLDER) :]


async def _claim(
    calls: AsyncCalls, prefix: bytes, candidates: list[Candidate], lease: HeldLease
) -> tuple[AsyncJob, Entry | None] | None:
    """Claim the first candidate that is still there and free. Return it with the record of its attempts, or None."""
    request = rpc_pb2.TxnRequest()
    for each in reversed(candidates):
        is_free = none_created_after(*EXCLUSIVE.rivals(each.lock_name), 0)
        reads = (rpc_pb2.RangeRequest(key=key) for key in (each.key, _record_key(prefix, each.lock_name)))
        claim = Put(queue_key(each.lock_name, lease.lease_id), b"", lease)
        request = rpc_pb2.TxnRequest(
            compare=[Condition(each.key, created=each.created).to_message(), is_free],
            success=[*(rpc_pb2.RequestOp(request_range=read) for read in reads), claim.to_message()],
            failure=[rpc_pb2.RequestOp(request_txn=request)] if request.compare else [],
        )
    response = await calls.write(TRANSACTION, request)
    fence = response.header.revision
    for each in candidates:
        if response.succeeded:
            item, record = (read.response_range.kvs for read in response.responses[:2])
            lease.lock_name = each.lock_name
            job = AsyncJob(AsyncLock(calls, each.lock_name, lease, fence), entry_of(item[0]))
            return job, entry_of(record[0]) if record else None
        if response.responses:
            response = response.responses[0].response_txn
    return None


@async_block("client.take(...) as job")
async def taking(
    calls: AsyncCalls, prefix: bytes | str, ttl_seconds: float, wait_seconds: float | None, max_attempts: int | None
) -> AsyncIterator[AsyncJob]:
    """Have the oldest free job while a block runs, and delete it if the block ends well."""
    checked_limit("max_attempts", max_attempts)
    waits_until = inf if wait_seconds is None else calls.clock() + checked_number("wait_seconds", wait_seconds)
    prefix, has_begun = as_bytes(prefix), False
    backlog = Backlog(calls, prefix)
    while not has_begun:
        try:
            candidates = await backlog.oldest(waits_until)
            lease = await grant(calls, ttl_seconds)
            async with lease.hold():
                claimed = await _claim(calls, prefix, candidates, lease)
                attempt = None if claimed is None else _Attempt(calls, prefix, *claimed, max_attempts)
                if attempt is None or not await attempt.begin():
                    continue
                # The process may have stood still since the cluster answered.
                lease.check()
                has_begun = True
                async with guarded(calls, attempt.job, lease):
                    try:
                        yield attempt.job
                    except Exception as error:
                        if isinstance(error, OutcomeUnknown):
                            lease.unknown = error
                        await attempt.fail()
                        raise
                    await attempt.succeed()
        except (LeaseLost, *TRANSIENT):
            if has_begun or not backlog.is_known or calls.pool.is_closed or calls.clock() >= waits_until:
                raise
            await calls.pool.pause(RETRY_SECONDS)
