"""`LeaseKeepAlive`: streams of renewals, with one response for each request, in order.

A task reads ahead of the responses, so a renewal that waits keeps no later one from the leader.
"""

import asyncio
import math
from collections import deque
from collections.abc import AsyncIterator
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from meteora.features import LEVEL_OF_REVISIONS
from meteora.node.node import Node
from meteora.pb.etcd import rpc_pb2
from meteora.rpc.host import Messages
from meteora.server.leases import GATHER_SECONDS, USERS_CHANGED, LeaseRequests
from meteora.server.requests.etcd_errors import EtcdError, Reason
from meteora.server.requests.request import Request
from meteora.server.services.etcd.headers import Headers
from meteora.server.services.etcd.lease_access import ensure_may_decide

MAX_AHEAD: Final = 1_000
"""Keepalives of one stream that may wait for their answers."""

ROUTINE_SECONDS: Final = 2 * GATHER_SECONDS
"""Pause after a stream's last response that shows a timer. A client that asks sooner may wait for each answer."""

LEADER_CHECK_SECONDS: Final = 0.1
"""The shortest pause between two checks for a leader."""


class Keepalives:
    """The streams of one node."""

    def __init__(self, node: Node, headers: Headers, leases: LeaseRequests) -> None:
        self.node = node
        self.headers = headers
        self.leases = leases
        self.loop = asyncio.get_running_loop()
        self._streams: dict[_Stream, None] = {}
        self._leader_check: asyncio.Handle | None = None

    async def serve(
        self, messages: AsyncIterator[rpc_pb2.LeaseKeepAliveRequest], request: Request
    ) -> AsyncIterator[bytes | Messages]:
        """Let leases begin again."""
        self.node.feature_level.ensure(LEVEL_OF_REVISIONS)
        stream = _Stream(self, request)
        self._streams[stream] = None
        if request.wants_leader and self._leader_check is None:
            self._leader_check = self.loop.call_soon(self._check_leader)
        reading = self.loop.create_task(stream.read(messages))
        try:
            while stream.renewals or not stream.is_over:
                await stream.next_answer()
                if responses := stream.take_responses():
                    yield responses[0] if len(responses) == 1 else Messages(responses)
                    del responses  # An idle stream must not keep them.
            if stream.error is not None:
                raise stream.error
        finally:
            del self._streams[stream]
            # The error's traceback refers to the stream.
            stream.error = None
            reading.cancel()
            if stream.renewals:
                await stream.cancel_renewals()
            with suppress(asyncio.CancelledError):
                await reading

    def end_streams(self) -> None:
        """End all streams: the node stops."""
        if self._leader_check is not None:
            self._leader_check.cancel()
        for stream in self._streams:
            stream.end(EtcdError(Reason.STOPPED))

    def _check_leader(self) -> None:
        """End the streams that need a leader when such watches end, so that their clients turn to another node."""
        self._leader_check = None
        left_seconds = self.node.watches.leaderless_at - self.loop.time()
        if left_seconds <= 0 and not self.node.leader_id:
            for stream in self._streams:
                if stream.request.wants_leader:
                    stream.end(EtcdError(Reason.NO_LEADER))
        elif self._streams:
            self._leader_check = self.loop.call_later(max(left_seconds, LEADER_CHECK_SECONDS), self._check_leader)


@dataclass(slots=True)
class _Renewal:
    """A keepalive on its way."""

    lease: int
    revision: int
    ttl_seconds: asyncio.Future[int]


class _Stream:
    """The renewals of one call."""

    def __init__(self, service: Keepalives, request: Request) -> None:
        self.request = request
        self.renewals: deque[_Renewal] = deque()
        self.is_over = False
        self.error: Exception | None = None
        self._service = service
        self._permissions = request.permissions()
        self._routine_from = math.inf
        """Loop time from which a renewal counts as routine. The first of a stream never does."""
        self._answered: asyncio.Future[None] | None = None
        self._has_space: asyncio.Future[None] | None = None

    async def read(self, messages: AsyncIterator[rpc_pb2.LeaseKeepAliveRequest]) -> None:
        """Begin a renewal for each request, until the stream is over."""
        try:
            async for message in messages:
                while len(self.renewals) >= MAX_AHEAD:
                    self._has_space = self._service.loop.create_future()
                    await self._has_space
                if self.is_over:
                    return
                self._begin(message.ID)
        except Exception as error:  # noqa: BLE001  whatever it is, the stream ends with it
            self.end(error)
        else:
            self.end(None)

    def end(self, error: Exception | None) -> None:
        """End the stream after the responses to the renewals that have begun."""
        if not self.is_over:
            self.is_over, self.error = True, error
            _release(self._answered)

    def _begin(self, lease: int) -> None:
        service, request = self._service, self.request
        request.count_message(None)
        is_routine = service.loop.time() >= self._routine_from
        if self._permissions.caller().may_everything:
            answer = service.leases.renew_unchecked(lease, request.next_deadline(), request.client, is_routine)
        else:
            answer = service.loop.create_task(self._renew_checked(lease, is_routine))
        if not self.renewals:
            answer.add_done_callback(self._wake)
        self.renewals.append(_Renewal(lease, service.node.revision, answer))

    async def _renew_checked(self, lease: int, is_routine: bool) -> int:
        deadline, client = self.request.next_deadline(), self.request.client
        await ensure_may_decide(self._service.node, self._permissions, (lease,), deadline, client)
        return await self._service.leases.renew(lease, deadline, client, is_routine)

    def next_answer(self) -> asyncio.Future[None]:
        """Return a future that is done when the first renewal has its answer, or the stream ends."""
        self._answered = self._service.loop.create_future()
        if self.renewals:
            self.renewals[0].ttl_seconds.add_done_callback(self._wake)
        return self._answered

    def _wake(self, _: object) -> None:
        _release(self._answered)

    def take_responses(self) -> list[bytes]:
        """Return the responses that are due. Raises the error of a renewal once all earlier ones are taken."""
        responses: list[bytes] = []
        while self.renewals and (first := self.renewals[0]).ttl_seconds.done():
            if responses and first.ttl_seconds.exception() is not None:
                break
            ttl_seconds = first.ttl_seconds.result()
            if ttl_seconds == USERS_CHANGED:
                self._repeat_outdated()
                break
            self.renewals.popleft()
            response = rpc_pb2.LeaseKeepAliveResponse(ID=first.lease, TTL=ttl_seconds)
            responses.append(self._service.headers.cached(first.revision) + response.SerializeToString())
        self._routine_from = self._service.loop.time() + ROUTINE_SECONDS
        _release(self._has_space)
        return responses

    def _repeat_outdated(self) -> None:
        """Repeat the renewals that have met a change of users, all at once: in turn, each would take its own rounds."""
        for each in self.renewals:
            answer = each.ttl_seconds
            if answer.done() and answer.exception() is None and answer.result() == USERS_CHANGED:
                each.ttl_seconds = self._service.loop.create_task(self._renew_checked(each.lease, False))

    async def cancel_renewals(self) -> None:
        """Drop the renewals without a response, and wait for their tasks."""
        answers = [each.ttl_seconds for each in self.renewals]
        self.renewals.clear()
        for each in answers:
            each.cancel()
        await asyncio.gather(*answers, return_exceptions=True)


def _release(waiter: asyncio.Future[None] | None) -> None:
    if waiter is not None and not waiter.done():
        waiter.set_result(None)
