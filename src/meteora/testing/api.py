"""The service of simulated machines: the real services behind the real policy, without HTTP/2."""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import aclosing, suppress
from functools import partial
from typing import Any, Final, NamedTuple, TypeVar
from weakref import WeakKeyDictionary

from argon2 import PasswordHasher

from meteora.config import DEFAULT_MAX_REQUEST_BYTES
from meteora.errors import NotApplied
from meteora.node import Node
from meteora.pb import peer_pb2
from meteora.pb.auth_pb2_grpc import add_AuthServiceServicer_to_server
from meteora.pb.etcd.lock_pb2_grpc import add_LockServicer_to_server
from meteora.pb.etcd.round_pb2_grpc import add_RoundServiceServicer_to_server
from meteora.pb.etcd.rpc_pb2_grpc import (
    add_AuthServicer_to_server,
    add_KVServicer_to_server,
    add_LeaseServicer_to_server,
    add_WatchServicer_to_server,
)
from meteora.pb.history_pb2_grpc import add_HistoryServiceServicer_to_server
from meteora.pb.kv_pb2_grpc import add_KvServiceServicer_to_server
from meteora.pb.raft_pb2_grpc import add_RaftServiceServicer_to_server
from meteora.rpc.host import Driver, FastHandler, Parts, each_message
from meteora.server.access.administration import Administration
from meteora.server.access.passwords import Logins, Passwords
from meteora.server.leases import LeaseRequests
from meteora.server.requests.gate import Gate
from meteora.server.requests.limits import Limits
from meteora.server.requests.policy import Policy
from meteora.server.requests.server import PolicyServer
from meteora.server.services.etcd.auth import AuthService as EtcdAuthService
from meteora.server.services.etcd.claims import Claims
from meteora.server.services.etcd.kv import KvService as EtcdKvService
from meteora.server.services.etcd.lease import LeaseService
from meteora.server.services.etcd.lock import LockService
from meteora.server.services.etcd.watch import WatchService
from meteora.server.services.meteora.auth_service import AuthService
from meteora.server.services.meteora.history_service import HistoryService
from meteora.server.services.meteora.kv_service import KvService
from meteora.server.services.meteora.raft_service import RaftService
from meteora.server.services.meteora.replies import Replies
from meteora.server.services.meteora.round_service import RoundService
from meteora.testing.cluster import Cluster, Machine
from meteora.testing.network import ConnectionRefused

REQUEST_SECONDS: Final = 7.0
"""Longest time for a request, the default of a node."""

LEADER_SECONDS: Final = 2.0
"""For an answer of the leader about leases."""

Metadata = Sequence[tuple[str, str]]

_T = TypeVar("_T")


class _Client(NamedTuple):
    """The connection of a simulated client."""

    peer: tuple[str, int] = ("simulated", 1)
    certificate: None = None


class Context:
    """As much of a `ServerCall` as the policy and the services use."""

    def __init__(self, metadata: Metadata, deadline: float | None) -> None:
        """`deadline` is by the clock of the machine. None: there is none."""
        self.metadata = {key.encode(): value.encode() for key, value in metadata}
        self.stream = _Client()
        self._deadline = deadline

    def peer(self) -> str:
        """Return the client's address."""
        return "simulated:1"

    def time_remaining(self) -> float | None:
        """Return the seconds until the deadline."""
        return None if self._deadline is None else self._deadline - asyncio.get_running_loop().time()


class _CheapHasher(PasswordHasher):
    """Argon2 with the least work, and the same salt in every run."""

    def __init__(self) -> None:
        super().__init__(time_cost=1, memory_cost=8, parallelism=1)

    def hash(self, password: str | bytes, *, salt: bytes | None = None) -> str:
        return super().hash(password, salt=salt or bytes(self.salt_len))


def _administration(node: Node, cluster: Cluster) -> Administration:
    passwords = Passwords()
    passwords._hasher = _CheapHasher()  # noqa: SLF001  no node may have a setting for weak hashes
    administration = Administration(node, passwords, token_ttl_seconds=cluster.conditions.token_seconds)
    administration.logins = Logins(cluster.loop.time)
    return administration


class Api:
    """The services of one node."""

    def __init__(self, machine: Machine, node: Node, cluster: Cluster) -> None:
        self._handlers: dict[str, Any] = {}
        self._fast: dict[str, FastHandler] = {}
        self.leases = LeaseRequests(node, _asking_leader(machine, cluster))
        replies = Replies(node)
        limits = Limits(DEFAULT_MAX_REQUEST_BYTES)
        policy = Policy(
            node,
            Gate(node, cluster.loop.wall_clock),
            limits,
            timeout_seconds=REQUEST_SECONDS,
            forwards=True,
            cluster_id=cluster.cluster_id,
        )
        port = PolicyServer(self, policy, takes_members=False)  # type: ignore[arg-type]  # it registers handlers alone
        port.serve(add_RaftServiceServicer_to_server, RaftService(node, machine.membership(), replies))
        port.serve(add_KvServiceServicer_to_server, KvService(node, replies))
        kv = EtcdKvService(node, cluster.cluster_id, DEFAULT_MAX_REQUEST_BYTES)
        port.serve(add_KVServicer_to_server, kv)
        port.serve(add_RoundServiceServicer_to_server, RoundService(kv))
        port.serve(add_HistoryServiceServicer_to_server, HistoryService(node))
        port.serve(add_LeaseServicer_to_server, LeaseService(node, cluster.cluster_id, self.leases))
        port.serve(add_WatchServicer_to_server, WatchService(node, cluster.cluster_id))
        port.serve(add_LockServicer_to_server, LockService(node, cluster.cluster_id, Claims(node)))
        administration = _administration(node, cluster)
        port.serve(add_AuthServiceServicer_to_server, AuthService(node, administration, replies))
        port.serve(add_AuthServicer_to_server, EtcdAuthService(node, cluster.cluster_id, administration))

    def add_registered_method_handlers(self, service_name: str, method_handlers: Mapping[str, Any]) -> None:
        """Take the handlers of a service."""
        self._handlers.update({f"/{service_name}/{name}": each for name, each in method_handlers.items()})

    def add_fast_methods(self, service_name: str, methods: Mapping[str, FastHandler]) -> None:
        """Take the handlers that run without a task."""
        self._fast.update({f"/{service_name}/{name}": each for name, each in methods.items()})

    def add_generic_rpc_handlers(self, generic_rpc_handlers: Iterable[Any]) -> None:
        """Do nothing, as the real server."""

    async def call(self, path: str, request: bytes, context: Context) -> bytes:
        """Return the only response to a request. Raises `CallFailed`."""
        if path in self._fast:
            serve = partial(self._fast[path], request, context.metadata, context.time_remaining(), context.stream)
            return _whole(await without_task(serve))
        handler = self._handlers[path]
        message = handler.request_deserializer(request)
        if handler.request_streaming:
            async with aclosing(handler.stream_stream(_once(message), context)) as responses:
                return _whole(handler.response_serializer(await anext(responses)))
        return _whole(handler.response_serializer(await handler.unary_unary(message, context)))

    async def stream(self, path: str, requests: AsyncIterator[bytes], context: Context) -> AsyncGenerator[bytes, None]:
        """Return the responses to a stream of requests, as they come. Raises `CallFailed`."""
        handler = self._handlers[path]
        parsed = (handler.request_deserializer(request) async for request in requests)
        async with aclosing(handler.stream_stream(parsed, context)) as responses:
            async for response in responses:
                for each in each_message(response):
                    yield each if handler.response_serializer is None else _whole(handler.response_serializer(each))


def without_task(work: Callable[[], Awaitable[_T]]) -> asyncio.Future[_T]:
    """Run a coroutine by the driver of the fast path. Cancelling the future of its result cancels the coroutine."""
    loop, driver = asyncio.get_running_loop(), Driver()
    result: asyncio.Future[_T] = loop.create_future()

    async def run() -> None:
        # The future may be cancelled in the step in which the work ends.
        with suppress(asyncio.InvalidStateError):
            try:
                result.set_result(await work())
            except asyncio.CancelledError:
                result.cancel()
            except Exception as error:  # noqa: BLE001  the future raises it
                result.set_exception(error)

    result.add_done_callback(lambda _: driver.cancel())
    loop.call_soon(lambda: driver.start(run()))
    return result


def _whole(message: bytes | Parts) -> bytes:
    return message.whole() if isinstance(message, Parts) else message


async def _once(message: Any) -> AsyncIterator[Any]:
    yield message


class Apis:
    """The services of all nodes of a cluster."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.requests = 0
        """Requests that clients have sent, those on streams included."""
        self._apis: WeakKeyDictionary[Node, Api] = WeakKeyDictionary()

    def of(self, machine: Machine) -> Api:
        """Return what a machine serves. Call it in the machine's process. Raises `NotApplied` while it is starting."""
        node = node_of(machine)
        api = self._apis.get(node)
        if api is None:
            api = self._apis[node] = Api(machine, node, machine.cluster)
        return api


def node_of(machine: Machine) -> Node:
    """Return the node that runs on a machine. Raises `NotApplied` while it is starting."""
    if machine.node is None:
        raise NotApplied("the node is starting")
    return machine.node


def _asking_leader(
    machine: Machine, cluster: Cluster
) -> Callable[[str, peer_pb2.LeasesReq, float], Awaitable[peer_pb2.LeasesReply]]:
    process = machine.process
    assert process is not None

    async def ask(address: str, request: peer_pb2.LeasesReq, timeout_seconds: float) -> peer_pb2.LeasesReply:
        async def answer(leader: Machine) -> peer_pb2.LeasesReply:
            deadline = asyncio.get_running_loop().time() + LEADER_SECONDS
            answers = await node_of(leader).leases.answer(request.renewed, request.asked, deadline)
            return peer_pb2.LeasesReply(ttl_seconds=answers[0], remaining_seconds=answers[1])

        try:
            return await cluster.call(process, machine.raft_address, address, answer, timeout_seconds)
        except (ConnectionRefused, TimeoutError) as error:
            raise NotApplied(f"no answer from {address}") from error

    return ask
