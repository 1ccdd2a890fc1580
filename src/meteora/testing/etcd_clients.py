"""Clients that use etcd's API on random nodes: keys, ranges, transactions, history and leases.

A standard etcd client does not resend a write that may have been applied, so a lost response leaves the outcome
unknown. Some of these clients add Meteora's request ids, which make retries safe.
"""

import asyncio
from collections import deque
from contextlib import suppress
from functools import partial
from typing import Any, Final

from meteora.client.core.etcd_methods import COMPACT, LEASE_GRANT, LEASE_REVOKE, PLAN_UNDO, RANGE, TRANSACTION, UNDO
from meteora.client.core.methods import GET, PUT, Method, path_of
from meteora.client.core.outcome import AttemptOutcome, Failure
from meteora.client.core.request_ids import request_id_header
from meteora.errors import RequestError
from meteora.pb import history_pb2, kv_pb2
from meteora.pb.etcd import rpc_pb2
from meteora.state.command import CommandKind
from meteora.state.users import ROOT
from meteora.testing.answers import Answers, Request, Response, may_be_stale
from meteora.testing.api import Apis
from meteora.testing.api_clients import SimulatedPool
from meteora.testing.cluster import Machine
from meteora.testing.logins import READER, USER, WRITER, EtcdLogin, lacks_login
from meteora.testing.network import ConnectionRefused
from meteora.testing.permissions import forbidden_request
from meteora.testing.requests import Requests

THINK_SECONDS: Final = (0.1, 0.3, 1.0)
"""Choices for the mean seconds between the requests of one client."""

ATTEMPT_SECONDS: Final = (0.2, 5.0)
"""Minimum and maximum timeout of one attempt, in seconds."""

RETRY_SECONDS: Final = 6.0
"""Seconds after a write's start from which a failed attempt is not retried."""

PAUSE_SECONDS: Final = 0.1
"""Maximum seconds between attempts."""

LEASE_SECONDS: Final = (2, 5, 1_000)
"""Choices for a lease's TTL in seconds. These leases are never renewed."""

KEPT_REVISIONS: Final = 20
"""Number of recent revisions that a client remembers for historical reads."""

_METHODS: Final[dict[type, Method[Any, Any]]] = {
    kv_pb2.GetReq: GET,
    kv_pb2.PutReq: PUT,
    rpc_pb2.RangeRequest: RANGE,
    rpc_pb2.TxnRequest: TRANSACTION,
    rpc_pb2.PutRequest: Method(
        path_of(rpc_pb2.DESCRIPTOR, "KV", "Put"), "put", rpc_pb2.PutRequest, rpc_pb2.PutResponse
    ),
    rpc_pb2.DeleteRangeRequest: Method(
        path_of(rpc_pb2.DESCRIPTOR, "KV", "DeleteRange"),
        "delete",
        rpc_pb2.DeleteRangeRequest,
        rpc_pb2.DeleteRangeResponse,
    ),
    rpc_pb2.CompactionRequest: COMPACT,
    rpc_pb2.LeaseGrantRequest: LEASE_GRANT,
    rpc_pb2.LeaseRevokeRequest: LEASE_REVOKE,
}


def _method_of(request: Any) -> Method[Any, Any]:
    if isinstance(request, history_pb2.UndoReq):
        return UNDO if request.planned_at else PLAN_UNDO
    return _METHODS[type(request)]


class EtcdClient:
    """A client that sends one request at a time."""

    def __init__(self, apis: Apis, number: int, answers: Answers) -> None:
        self.requests = 0
        """Number of requests sent, excluding retries, logins and permission probes."""
        self._cluster = apis.cluster
        self._random = self._cluster.random
        self._answers = answers
        self._think_seconds = self._random.choice(THINK_SECONDS)
        self._requests = Requests(self._random, f"etcd{number}")
        self._revisions: deque[int] = deque(maxlen=KEPT_REVISIONS)
        self._process = self._cluster.loop.new_process(f"etcd{number}")
        self._pool = SimulatedPool(apis, self._process)
        self._login = EtcdLogin(self._pool, USER if number % 2 else ROOT)
        self._limited_user = READER if number % 2 else WRITER
        self._limited_login = EtcdLogin(self._pool, self._limited_user)
        self._uses_request_ids = self._random.random() < 0.5
        """Whether the client adds request ids to its etcd API writes and retries them."""
        self._client_id = self._random.getrandbits(63) + 1
        self._actions = {
            self._write: 4,
            self._write_native: 2,
            self._read: 4,
            self._transact: 8,
            self._use_lease: 2,
            self._compact: 1,
            self._send_forbidden: 2 if self._cluster.conditions.token_seconds else 0,
        }
        """The relative frequency of each action."""
        self._is_stopping = False
        self._working: asyncio.Task[None] | None = None

    def start(self) -> None:
        """Start the workload."""
        self._cluster.loop.call_in(self._process, 0.0, self._begin)

    def _begin(self) -> None:
        self._working = asyncio.ensure_future(self._work())

    async def stop(self) -> None:
        """Stop the workload, and wait for the last request."""
        self._is_stopping = True
        assert self._working is not None
        await self._working

    async def _work(self) -> None:
        while not self._is_stopping:
            await asyncio.sleep(self._random.expovariate(1 / self._think_seconds))
            (act,) = self._random.choices(list(self._actions), list(self._actions.values()))
            await (self._write_native if self._cluster.keyspace.model is None else act)()

    # Requests whose responses are checked against the model

    async def _write(self) -> None:
        await self.ask(self._requests.put() if self._random.random() < 0.7 else self._requests.delete())

    async def _read(self) -> None:
        await self.ask(self._requests.read(self._revisions))

    async def _transact(self) -> None:
        await self.ask(self._requests.transaction(self._revisions))

    async def ask(self, request: Request, machine: Machine | None = None) -> bool:
        """Send a request to `machine` or a random one, check the response, and return whether it succeeded."""
        self._answers.sent(request)
        known_revision = self._cluster.keyspace.revision
        response: Response | Failure = await self._send(request, machine)
        if isinstance(response, Failure):
            if response.outcome is not AttemptOutcome.UNKNOWN:
                self._answers.was_refused(request, response.reason)
            return False
        self._revisions.append(response.header.revision)
        self._answers.check(request, response, known_revision)
        return True

    async def _send(self, request: Any, machine: Machine | None = None) -> Any:
        """Send a request, with retries if it has a request id. Return the response or a `Failure`."""
        self.requests += 1
        is_repeated = self._uses_request_ids and not isinstance(request, rpc_pb2.RangeRequest)
        give_up_at = self._cluster.loop.now + is_repeated * RETRY_SECONDS
        name = kv_pb2.RequestId(client_id=self._client_id, sequence=self.requests, first_outstanding=self.requests)
        while True:
            result = await self._attempt(request, name if is_repeated else None, machine)
            if not isinstance(result, Failure) or (
                result.outcome is AttemptOutcome.REFUSED and not lacks_login(result)
            ):
                return result
            name.retry |= result.outcome is AttemptOutcome.UNKNOWN
            if self._cluster.loop.now >= give_up_at:
                return Failure(AttemptOutcome.UNKNOWN, result.reason) if name.retry else result
            await asyncio.sleep(self._random.uniform(0, PAUSE_SECONDS))

    async def _attempt(self, request: Any, name: kv_pb2.RequestId | None, machine: Machine | None) -> Any:
        machine = machine or self._random.choice(list(self._cluster.machines.values()))
        headers = () if name is None else (request_id_header(name),)
        send = partial(
            self._pool.send,
            machine.kv_address,
            _method_of(request),
            lambda: request,
            self._random.uniform(*ATTEMPT_SECONDS),
            lambda: (*headers, *self._login.headers),
        )
        result = await send()
        if not lacks_login(result):
            return result
        await self._login.log_in(machine)
        return await send()

    async def _send_forbidden(self) -> None:
        """Check that a node with auth enabled rejects a request for which the user lacks permission."""
        machine = self._random.choice(list(self._cluster.machines.values()))
        login, request = self._limited_login, forbidden_request(self._random, self._limited_user)
        is_stale = isinstance(request, rpc_pb2.RangeRequest | rpc_pb2.TxnRequest) and may_be_stale(request)
        if is_stale or machine.node is None or not machine.node.users.is_enabled:
            return
        method, seconds = _METHODS[type(request)], ATTEMPT_SECONDS[1]
        send = partial(self._pool.send, machine.kv_address, method, lambda: request, seconds, lambda: login.headers)
        if lacks_login(result := await send()):
            await login.log_in(machine)
            result = await send()
        if not isinstance(result, Failure):
            self._cluster.invariants.fail(
                "permissions are enforced", f"user {self._limited_user} was allowed to send {request}"
            )

    # Requests whose effects are checked through the log

    async def _write_native(self) -> None:
        """Write through Meteora's native API, which also works at feature levels without revisions."""
        put = self._requests.put()
        kind = CommandKind.PUT if self._random.random() < 0.7 else CommandKind.DELETE
        self._answers.sent(put)
        self.requests += 1

        async def write(machine: Machine) -> None:
            await machine.write_anonymously(kind, put.key, put.value, ATTEMPT_SECONDS[1])

        address = self._random.choice(self._cluster.addresses())
        with suppress(ConnectionRefused, RequestError, TimeoutError):
            await self._cluster.call(self._process, self._process.name, address, write, ATTEMPT_SECONDS[1])

    async def _use_lease(self) -> None:
        leases = self._requests.leases
        if leases and self._random.random() < 0.3:
            await self._send(rpc_pb2.LeaseRevokeRequest(ID=leases.popleft()))
        else:
            lease = self._random.getrandbits(62) + 1
            await self._send(rpc_pb2.LeaseGrantRequest(ID=lease, TTL=self._random.choice(LEASE_SECONDS)))
            leases.append(lease)

    async def _compact(self) -> None:
        if self._revisions:
            await self._send(rpc_pb2.CompactionRequest(revision=self._random.choice(self._revisions)))
