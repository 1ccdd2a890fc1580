"""`LeaseKeepAlive`: lease renewal streams, with one response per request, in order.

A stream reads ahead of its responses, so several of its renewals can be in flight at once.
"""

import asyncio
import math
from collections import deque
from typing import Any, Final

from meteora.errors import RequestError
from meteora.features import LEVEL_OF_REVISIONS
from meteora.node.node import Node
from meteora.pb.etcd import rpc_pb2
from meteora.rpc.host import Call, Messages
from meteora.server.leases import GATHER_SECONDS, USERS_CHANGED, LeaseRequests
from meteora.server.requests.conversation import Conversation
from meteora.server.requests.etcd_errors import EtcdError, Reason
from meteora.server.requests.request import Request
from meteora.server.requests.stream_permissions import StreamPermissions
from meteora.server.services.etcd.headers import Headers
from meteora.server.services.etcd.lease_access import ensure_may_renew

MAX_AHEAD: Final = 1_000
"""Maximum number of pending renewals per stream."""

ROUTINE_SECONDS: Final = 2 * GATHER_SECONDS
"""Seconds after a stream's last response from which a renewal counts as timer-driven and may be batched.

A client that renews sooner may be waiting for each response.
"""

LEADER_CHECK_SECONDS: Final = 0.1
"""Minimum delay in seconds with which the leader check reschedules itself."""


class Keepalives:
    """The keepalive streams of one node."""

    def __init__(self, node: Node, headers: Headers, leases: LeaseRequests) -> None:
        self.node = node
        self.headers = headers
        self.leases = leases
        self.loop = asyncio.get_running_loop()
        self._streams: dict[_Stream, None] = {}
        self._leader_check: asyncio.Handle | None = None

    def serve(self, _: Call, request: Request) -> Conversation:
        """Return the handler for a new keepalive stream."""
        return _Stream(self, request)

    def add(self, stream: "_Stream") -> None:
        """Register a new stream."""
        self._streams[stream] = None
        if stream.request.wants_leader and self._leader_check is None:
            self._leader_check = self.loop.call_soon(self._check_leader)

    def remove(self, stream: "_Stream") -> None:
        """Unregister a closed stream."""
        del self._streams[stream]

    def end_streams(self) -> None:
        """Close all streams because the node is stopping."""
        if self._leader_check is not None:
            self._leader_check.cancel()
        for stream in self._streams:
            stream.finish(EtcdError(Reason.STOPPED))

    def _check_leader(self) -> None:
        """Close the streams that require a leader after a long time without one, so their clients fail over."""
        self._leader_check = None
        left_seconds = self.node.watches.leaderless_at - self.loop.time()
        if left_seconds <= 0 and not self.node.leader_id:
            for stream in self._streams:
                if stream.request.wants_leader:
                    stream.finish(EtcdError(Reason.NO_LEADER))
        elif self._streams:
            self._leader_check = self.loop.call_later(max(left_seconds, LEADER_CHECK_SECONDS), self._check_leader)


class _Renewal:
    """A renewal in flight."""

    def __init__(self, lease: int, revision: int, ttl_seconds: asyncio.Future[int]) -> None:
        self.lease = lease
        self.revision = revision
        self.ttl_seconds = ttl_seconds


class _Stream(Conversation):
    """The renewals of one call."""

    def __init__(self, service: Keepalives, request: Request) -> None:
        Conversation.__init__(self, request)
        self._renewals: deque[_Renewal] = deque()
        self._is_finishing = False
        self._error: RequestError | None = None
        self._service = service
        self._permissions: StreamPermissions
        self._routine_from = math.inf
        """Loop time from which a renewal counts as timer-driven. A stream's first renewal never does."""
        self._awaited: asyncio.Future[int] | None = None

    async def begin(self) -> None:
        """Check the feature level and register the stream."""
        self._service.node.feature_level.ensure(LEVEL_OF_REVISIONS)
        self._permissions = self.request.permissions()
        self._service.add(self)

    def end(self) -> None:
        """Unregister the stream and cancel its pending renewals."""
        self._service.remove(self)
        # Break the reference cycle through an error's traceback.
        self._error = self._awaited = None
        while self._renewals:
            self._renewals.pop().ttl_seconds.cancel()

    def is_full(self) -> bool:
        """Return whether the stream can't accept another renewal now."""
        return self._is_finishing or len(self._renewals) >= MAX_AHEAD

    def take(self, message: Any) -> None:
        """Start a renewal. None means that the client has closed its side of the stream."""
        if message is None:
            self.finish(None)
            return
        try:
            self._begin(message.ID)
        except RequestError as error:
            self.finish(error)

    def finish(self, error: RequestError | None) -> None:
        """Close the stream once all pending renewals have their responses."""
        if not self._is_finishing:
            self._is_finishing, self._error = True, error
            self.wake()

    def _begin(self, lease: int) -> None:
        service, request = self._service, self.request
        request.count_message(None)
        is_routine = service.loop.time() >= self._routine_from
        if self._permissions.caller().has_full_access:
            answer = service.leases.renew_unchecked(lease, request.next_deadline(), request.client, is_routine)
        else:
            answer = service.loop.create_task(self._renew_checked(lease, is_routine))
        self._renewals.append(_Renewal(lease, service.node.revision, answer))

    async def _renew_checked(self, lease: int, is_routine: bool) -> int:
        deadline, client = self.request.next_deadline(), self.request.client
        await ensure_may_renew(self._service.node, self._permissions, lease, deadline, client)
        return await self._service.leases.renew(lease, deadline, client, is_routine)

    def respond(self) -> bytes | Messages | None:
        """Return the responses that are ready. Raises the error that ends the stream."""
        if responses := self._take_responses():
            self._routine_from = self._service.loop.time() + ROUTINE_SECONDS
            return responses[0] if len(responses) == 1 else Messages(responses)
        if not self._renewals:
            if self._error is not None:
                raise self._error
            self.is_over = self._is_finishing
        elif (first := self._renewals[0].ttl_seconds) is not self._awaited:
            self._awaited = first
            first.add_done_callback(self.wake)
        return None

    def _take_responses(self) -> list[bytes]:
        """Return the responses that are ready. Raises a renewal's error once all earlier responses are returned."""
        responses: list[bytes] = []
        while self._renewals and (first := self._renewals[0]).ttl_seconds.done():
            if responses and first.ttl_seconds.exception() is not None:
                break
            ttl_seconds = first.ttl_seconds.result()
            if ttl_seconds == USERS_CHANGED:
                self._repeat_outdated()
                break
            self._renewals.popleft()
            response = rpc_pb2.LeaseKeepAliveResponse(ID=first.lease, TTL=ttl_seconds)
            responses.append(self._service.headers.cached(first.revision) + response.SerializeToString())
        return responses

    def _repeat_outdated(self) -> None:
        """Retry the renewals that raced with an auth change. They run concurrently to share round trips."""
        for each in self._renewals:
            answer = each.ttl_seconds
            if answer.done() and answer.exception() is None and answer.result() == USERS_CHANGED:
                each.ttl_seconds = self._service.loop.create_task(self._renew_checked(each.lease, False))
