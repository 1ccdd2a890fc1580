"""Batching of lease renewals and TTL queries from any node to the leader.

One batch is in flight at a time, and clients share it fairly. If the response is lost, or the leader cannot yet
determine whether a lease has expired, the request is retried until its deadline. This is safe because renewing twice is
harmless. Requests that already have a result don't wait for the retry. A leader change triggers a retry without waiting
for the old leader's response.

Each batch can cost a quorum round trip, so periodic renewals that arrive shortly after a batch may wait for the next
one. A request never joins a batch in flight, because leadership must be confirmed after the request arrived.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Final

from meteora.errors import NotApplied, Overloaded, RequestError
from meteora.fairness import Client, FairQueue, Holdings
from meteora.node.lease.leases import UNDECIDED
from meteora.node.node import Node
from meteora.pb import peer_pb2
from meteora.server.leader_connection import cancel_on_leader_change

MAX_WAITING: Final = 200_000
"""Soft limit on queued requests: twice the number of leases that a cluster is expected to have."""

MAX_IN_MESSAGE: Final = 2_000
"""Number of leases at which a batch is full: a few milliseconds of work for the leader."""

GATHER_SECONDS: Final = 0.05
"""Seconds after sending a batch during which periodic renewals may be delayed for batching."""

MAX_GATHERED: Final = 32
"""Maximum number of renewals delayed for batching. One more queues them all for sending."""

PAUSE_SECONDS: Final = 0.02
"""Seconds before a request is retried."""

ATTEMPT_SECONDS: Final = 2.0
"""Timeout in seconds of one request to the leader."""

USERS_CHANGED: Final = -3
"""Sentinel TTL: the lease was not renewed, because the caller may have lost a permission."""

Ask = Callable[[str, peer_pb2.LeasesReq, float], Awaitable[peer_pb2.LeasesReply]]
"""Function that sends a request to the leader at a Raft address, with a timeout in seconds. Raises `RequestError`."""


class _Waiting:
    """A pending request: the renewal of one lease, or a TTL query for several."""

    def __init__(
        self, leases: Sequence[int], is_renewed: bool, deadline: float, answer: asyncio.Future[Any], client: Client
    ) -> None:
        self.leases = leases
        self.is_renewed = is_renewed
        self.deadline = deadline
        self.answer = answer
        self.client = client
        self.users_revision: int | None = None
        """The auth revision on which the renewal is conditional, or None for an unconditional request."""


class LeaseRequests:
    """The pending lease requests of one node. Deadlines are in seconds on the event loop's clock."""

    def __init__(self, node: Node, ask: Ask) -> None:
        self._node = node
        self._ask = ask
        self._loop = asyncio.get_running_loop()
        self._waiting: FairQueue[_Waiting] = FairQueue(lambda each: (each.client, len(each.leases)))
        self._held = Holdings(lambda: [(each.client, 1) for each in self._waiting.items()])
        self._later = 0
        """Number of requests that are waiting for a retry."""
        self._gathered: list[_Waiting] = []
        self._gathers_until = 0.0
        self._timer: asyncio.TimerHandle | None = None
        """Timer that sends the delayed renewals."""
        self._task: asyncio.Task[None] | None = None
        self._is_closed = False

    def renew(
        self, lease: int, deadline: float, client: Client = None, is_routine: bool = False
    ) -> asyncio.Future[int]:
        """Renew a lease. The future resolves to its full TTL in seconds, or 0 if the lease does not exist.

        `is_routine` marks a periodic renewal, which may be delayed by up to `GATHER_SECONDS`. Raises `Overloaded`, or
        `NotApplied` after `close`. The future fails with a `RequestError` if no leader responds in time.
        """
        return self._add(_Waiting((lease,), True, deadline, self._loop.create_future(), client), is_routine)

    def renew_unchecked(
        self, lease: int, deadline: float, client: Client, is_routine: bool = False
    ) -> asyncio.Future[int]:
        """Renew a lease only if the auth revision is unchanged. Otherwise the result is `USERS_CHANGED`."""
        request = _Waiting((lease,), True, deadline, self._loop.create_future(), client)
        request.users_revision = self._node.users.revision
        return self._add(request, is_routine)

    def remaining(self, leases: Sequence[int], deadline: float, client: Client = None) -> asyncio.Future[list[int]]:
        """Query the remaining TTLs of 1 to `MAX_IN_MESSAGE` leases (-1 if not found). Fails like `renew`."""
        return self._add(_Waiting(leases, False, deadline, self._loop.create_future(), client), False)

    async def close(self) -> None:
        """Fail the pending requests at shutdown. Requests that await a retry fail when it is due."""
        self._is_closed = True
        self._queue_gathered()
        if self._task is not None:
            self._task.cancel()
            await asyncio.wait([self._task])
        while self._waiting.count:
            self._try_again(self._take(), _stopping())

    def _add(self, request: _Waiting, is_routine: bool) -> asyncio.Future[Any]:
        if self._is_closed:
            raise _stopping()
        count = self._waiting.count + self._later + 1
        if count > MAX_WAITING and not self._held.admit(request.client, 1, MAX_WAITING, count):
            raise Overloaded(f"{MAX_WAITING} lease requests are already pending: try again later")
        if is_routine and self._may_gather(request.leases[0]):
            self._gather(request)
        else:
            self._send([request])
        return request.answer

    def _may_gather(self, lease: int) -> bool:
        return (
            not self._waiting.count
            and len(self._gathered) < MAX_GATHERED
            and self._loop.time() < self._gathers_until
            and self._node.leases.has_ample_time(lease)
        )

    def _gather(self, request: _Waiting) -> None:
        self._gathered.append(request)
        if self._timer is None:
            self._timer = self._loop.call_at(self._gathers_until, self._send, [])

    def _queue_gathered(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._waiting.extend(self._gathered)
            self._timer, self._gathered = None, []

    def _send(self, requests: list[_Waiting]) -> None:
        self._queue_gathered()
        self._waiting.extend(requests)
        if self._task is None:
            self._task = self._loop.create_task(self._send_all())

    async def _send_all(self) -> None:
        try:
            while self._waiting.count:
                self._gathers_until = self._loop.time() + GATHER_SECONDS
                await self._send_one(self._take())
        finally:
            self._task = None

    def _take(self) -> list[_Waiting]:
        """Dequeue the requests for one batch, up to and including the one that fills it."""
        taken, leases = [], 0
        for each in self._waiting.in_order():
            taken.append(each)
            leases += len(each.leases)
            if leases >= MAX_IN_MESSAGE:
                break
        self._waiting.remove_first(len(taken))
        self._held.forget()
        return taken

    async def _send_one(self, asked: list[_Waiting]) -> None:
        try:
            answers = await self._answers(asked)
        except RequestError as error:
            self._try_again(asked, error)
            return
        except asyncio.CancelledError:
            self._try_again(asked, _stopping())
            raise
        undecided = []
        for each, seconds in answers:
            if seconds == UNDECIDED:
                undecided.append(each)
            elif not each.answer.done():
                each.answer.set_result(seconds)
        if undecided:
            self._try_again(
                undecided, NotApplied("the leader could not determine in time whether the lease has expired: try again")
            )

    async def _answers(self, asked: list[_Waiting]) -> list[tuple[_Waiting, int | list[int]]]:
        """Return each request with its result or `UNDECIDED`. Raises `RequestError`."""
        revision = self._node.users.revision
        checked = [each for each in asked if each.is_renewed and each.users_revision is None]
        unchecked = [each for each in asked if each.users_revision == revision]
        outdated = [each for each in asked if each.users_revision not in (None, revision)]
        others = [each for each in asked if not each.is_renewed]
        request = peer_pb2.LeasesReq(
            renewed=_ids(checked), asked=_ids(others), unchecked=_ids(unchecked), users_revision=revision
        )
        reply = await self._reply_to(request)
        renewed = checked + unchecked
        if unchecked and len(reply.ttl_seconds) == len(checked):
            # The leader has a different auth revision, or runs a release that does not compare it.
            await self._node.rights.confirm(self._loop.time() + ATTEMPT_SECONDS, None)
            if self._node.users.revision == revision:
                reply = await self._reply_to(peer_pb2.LeasesReq(renewed=_ids(renewed), asked=_ids(others)))
            else:
                renewed, outdated = checked, outdated + unchecked
        ttls, remaining = reply.ttl_seconds[:], reply.remaining_seconds[:]
        if (len(ttls), len(remaining)) != (len(renewed), len(request.asked)):
            raise NotApplied("the leader's response does not cover all requested leases")
        answers: list[tuple[_Waiting, int | list[int]]] = [(each, USERS_CHANGED) for each in outdated]
        answers += zip(renewed, ttls, strict=True)
        first = 0
        for each in others:
            times = remaining[first : first + len(each.leases)]
            first += len(times)
            answers.append((each, UNDECIDED if UNDECIDED in times else times))
        return answers

    async def _reply_to(self, request: peer_pb2.LeasesReq) -> peer_pb2.LeasesReply:
        node = self._node
        if node.leads:
            return await answer_as_leader(node, request, self._loop.time() + ATTEMPT_SECONDS)
        leader = node.peer_addresses.get(node.leader_id)
        if leader is None:
            raise NotApplied(node.leadership.why_unanswered())
        return await cancel_on_leader_change(node, self._ask(leader, request, ATTEMPT_SECONDS))

    def _try_again(self, asked: Sequence[_Waiting], error: RequestError) -> None:
        """Retry requests after a delay. Fail them with `error` if their deadline comes first, or after `close`."""
        now = self._loop.time()
        asked = [each for each in asked if not each.answer.done()]
        late = [each for each in asked if self._is_closed or each.deadline <= now + PAUSE_SECONDS]
        for each in late:
            each.answer.set_exception(error)
            # Mark the exception as retrieved, or asyncio would log it if the caller has gone.
            each.answer.exception()
        kept = [each for each in asked if not each.answer.done()]
        if kept:
            self._later += len(kept)
            self._loop.call_later(PAUSE_SECONDS, self._resume, kept)

    def _resume(self, kept: list[_Waiting]) -> None:
        self._later -= len(kept)
        if self._is_closed:
            self._try_again(kept, _stopping())
        else:
            self._send(kept)


async def answer_as_leader(node: Node, request: peer_pb2.LeasesReq, deadline: float) -> peer_pb2.LeasesReply:
    """Renew leases and return their TTLs. Raises the same errors as `Leases.answer`.

    The leader compares auth revisions, so that a lagging follower need not catch up before a renewal.
    """
    renewed = list(request.renewed)
    if request.unchecked and await node.rights.have_revision(request.users_revision, deadline):
        renewed += request.unchecked
    ttls, remaining = await node.leases.answer(renewed, request.asked[:], deadline)
    return peer_pb2.LeasesReply(ttl_seconds=ttls, remaining_seconds=remaining)


def _ids(requests: list[_Waiting]) -> list[int]:
    return [lease for each in requests for lease in each.leases]


def _stopping() -> NotApplied:
    return NotApplied("the node is stopping: try another one")
