"""A job queue. Jobs are entries under a prefix, and one client at a time can hold each job.

A client claims a job by acquiring the lock `PREFIX.claims/JOB`. `internal_keys` lists a queue's other keys, `backlog`
finds free jobs, and `attempt` records outcomes.
"""

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from math import inf

from meteora.client.aio.calls import AsyncCalls
from meteora.client.core.arguments import as_bytes, checked_limit, checked_number
from meteora.client.core.etcd_methods import TRANSACTION
from meteora.client.core.prefixes import Prefix
from meteora.client.core.reserve import using_reserve
from meteora.client.core.retry import RETRY_SECONDS, TRANSIENT
from meteora.client.entries import Condition, Delete, Entry, Put, entry_of, none_created_after, queue_key
from meteora.client.errors import LeaseLost
from meteora.client.recipes.attempt import Attempt
from meteora.client.recipes.backlog import backlog_of
from meteora.client.recipes.blocks import async_block
from meteora.client.recipes.internal_keys import record_key
from meteora.client.recipes.job import AsyncJob
from meteora.client.recipes.lease import HeldLease, grant
from meteora.client.recipes.lock import AsyncLock, guarded
from meteora.client.recipes.lock_kinds import EXCLUSIVE
from meteora.client.recipes.queue_state import Candidate
from meteora.client.recipes.upkeep import upkeep_of
from meteora.errors import OutcomeUnknown
from meteora.pb.etcd import rpc_pb2


class _Search:
    """The state of one `take` call while it searches for a job."""

    def __init__(self, calls: AsyncCalls, prefix: Prefix, wait_seconds: float | None, limit: int | None) -> None:
        self._calls = calls
        self._prefix = prefix
        self._limit = limit
        self._until = inf if wait_seconds is None else calls.clock() + checked_number("wait_seconds", wait_seconds)
        self._backlog = backlog_of(calls, prefix)
        self._is_known = False
        self._losses = 0
        self._attempt: Attempt | None = None

    @property
    def waits_through_outage(self) -> bool:
        """Whether to retry in an outage: the cluster has responded before, the client is open, and time remains."""
        return self._is_known and not self._calls.pool.is_closed and self._calls.clock() < self._until

    async def claim(self, held: AsyncExitStack, ttl_seconds: float) -> tuple[Attempt | None, HeldLease]:
        """Wait for free jobs and claim one, with a lease that is revoked when `held` exits.

        The returned attempt is None if none of the candidates was still free.
        """
        backlog = self._backlog
        if self._attempt is not None:
            # An outage may have aborted the previous attempt before its block started.
            await self._attempt.take_back()
        with backlog.follower.use():
            await backlog.follower.refresh()
            self._is_known = True
            candidates = await backlog.oldest(self._until, self._losses)
            with backlog.claiming(candidates[0]), using_reserve():
                lease = await grant(self._calls, ttl_seconds)
                lease.is_queued = True
                await held.enter_async_context(lease.hold())
                self._attempt = await self._claim_first(candidates, lease)
        self._losses = self._losses + 1 if self._attempt is None else 0
        return self._attempt, lease

    async def _claim_first(self, candidates: list[Candidate], lease: HeldLease) -> Attempt | None:
        response = await self._calls.write(TRANSACTION, _claim_request(self._prefix, candidates, lease))
        fence = response.header.revision
        for each in candidates:
            if response.succeeded:
                item, record = (read.response_range.kvs for read in response.responses[:2])
                lease.lock_name = each.lock_name
                job = AsyncJob(AsyncLock(self._calls, each.lock_name, lease, fence), entry_of(item[0]))
                self._backlog.note_claim(Entry(job.key, b"", fence, fence, lease.lease_id))
                return Attempt(self._calls, self._prefix, job, entry_of(record[0]) if record else None, self._limit)
            if response.responses:
                response = response.responses[0].response_txn
        self._backlog.note_loss(candidates[0])
        return None


def _claim_request(prefix: Prefix, candidates: list[Candidate], lease: HeldLease) -> rpc_pb2.TxnRequest:
    """Return a transaction that claims the first candidate still free, and reads the job and its attempt count."""
    request = rpc_pb2.TxnRequest()
    for each in reversed(candidates):
        last_pause = max((pause.created for pause in each.old_pauses), default=0)
        is_free = none_created_after(*EXCLUSIVE.rivals(each.lock_name), last_pause)
        keys = as_bytes(each.key), record_key(prefix, each.lock_name)
        request = rpc_pb2.TxnRequest(
            compare=[Condition(each.key, created=each.created).to_message(), is_free],
            success=[
                *(rpc_pb2.RequestOp(request_range=rpc_pb2.RangeRequest(key=key)) for key in keys),
                *(Delete(pause.key).to_message() for pause in each.old_pauses),
                Put(queue_key(each.lock_name, lease.lease_id), b"", lease).to_message(),
            ],
            failure=[rpc_pb2.RequestOp(request_txn=request)] if request.compare else [],
        )
    return request


@async_block("client.take(...) as job")
async def taking(
    calls: AsyncCalls,
    prefix: Prefix,
    ttl_seconds: float,
    wait_seconds: float | None,
    max_attempts: int | None,
    *,
    is_for_thread: bool = False,
) -> AsyncIterator[AsyncJob]:
    """Claim the oldest free job for the duration of the block, and call `Attempt.succeed` on a normal exit.

    With `is_for_thread`, the attempt counts as started only once the calling thread creates its `Job`.
    """
    checked_limit("max_attempts", max_attempts)
    search, has_yielded = _Search(calls, prefix, wait_seconds, max_attempts), False
    while not has_yielded:
        try:
            async with AsyncExitStack() as held:
                held.enter_context(upkeep_of(calls).use())
                attempt, lease = await search.claim(held, ttl_seconds)
                if attempt is None:
                    continue
                try:
                    if not await attempt.begin():
                        continue
                    # The process may have been paused since the cluster responded.
                    lease.check()
                    lease.is_queued = False
                    await held.enter_async_context(guarded(calls, attempt.job, lease))
                    has_yielded, attempt.progress.has_begun = True, not is_for_thread
                    yield attempt.job
                except BaseException as error:
                    if isinstance(error, OutcomeUnknown):
                        lease.unknown = error
                    await attempt.fail(error)
                    raise
                await attempt.succeed()
        except (LeaseLost, *TRANSIENT):
            if has_yielded or not search.waits_through_outage:
                raise
            await calls.pool.pause(RETRY_SECONDS)
