"""The client API of simulated machines: the real services and request policy, without HTTP/2."""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import aclosing, suppress
from functools import partial
from typing import Any, Final, NamedTuple, TypeVar
from weakref import WeakKeyDictionary

from argon2 import PasswordHasher

from meteora.config import NodeConfig
from meteora.errors import NotApplied
from meteora.node import Node
from meteora.pb import peer_pb2
from meteora.rpc.host import Driver, FastHandler, Parts, each_message
from meteora.server.access.administration import Administration
from meteora.server.access.logins import Logins
from meteora.server.access.passwords import Passwords
from meteora.server.leader_connection import LeaderConnection
from meteora.server.leases import answer_as_leader
from meteora.server.requests.gate import Gate
from meteora.server.services.registration import Backend, Port, Services
from meteora.testing.cluster import Cluster, Machine
from meteora.testing.network import ConnectionRefused
from meteora.testing.peer_calls import SimulatedDialler
from meteora.transport.interface import Identity

REQUEST_SECONDS: Final = 7.0
"""Request timeout of the simulated nodes, in seconds."""

LEADER_SECONDS: Final = 2.0
"""Timeout in seconds for the leader to handle a forwarded lease request."""

Metadata = Sequence[tuple[str, str]]

_T = TypeVar("_T")


class _Client(NamedTuple):
    """The connection of a simulated client."""

    peer: tuple[str, int] = ("simulated", 1)
    certificate: None = None


class Context:
    """A minimal substitute for `ServerCall` in simulated calls."""

    def __init__(self, metadata: Metadata, deadline: float | None) -> None:
        """Create a context. `deadline` is a time on the machine's clock, or None for no deadline."""
        self.metadata = {key.encode(): value.encode() for key, value in metadata}
        self.stream = _Client()
        self._deadline = deadline

    def peer(self) -> str:
        """Return the client's address."""
        return "simulated:1"

    def time_remaining(self) -> float | None:
        """Return the seconds until the deadline, or None if there is no deadline."""
        return None if self._deadline is None else self._deadline - asyncio.get_running_loop().time()


class _CheapHasher(PasswordHasher):
    """Argon2 with minimal cost and a fixed salt."""

    def __init__(self) -> None:
        super().__init__(time_cost=1, memory_cost=8, parallelism=1)

    def hash(self, password: str | bytes, *, salt: bytes | None = None) -> str:
        return super().hash(password, salt=salt or bytes(self.salt_len))


def _administration(machine: Machine, node: Node, cluster: Cluster) -> Administration:
    passwords = Passwords()
    passwords._hasher = _CheapHasher()  # noqa: SLF001  nodes deliberately have no option for weak hashes
    line = LeaderConnection(SimulatedDialler(machine), lambda: "")
    administration = Administration(node, passwords, token_ttl_seconds=cluster.conditions.token_seconds, line=line)
    administration.logins = Logins(cluster.loop.time)
    return administration


class Api:
    """The services of one node."""

    def __init__(self, machine: Machine, node: Node, cluster: Cluster) -> None:
        self._handlers: dict[str, Any] = {}
        self._fast: dict[str, FastHandler] = {}
        backend = Backend(
            config=NodeConfig(node_id=node.node_id, request_timeout_seconds=REQUEST_SECONDS),
            identity=Identity(cluster.cluster_id, node.node_id, machine.directory.instance_id, machine.raft_address),
            node=node,
            cluster=machine.membership(),
            gate=Gate(node, cluster.loop.wall_clock),
            administration=_administration(machine, node, cluster),
            ask_leader=_asking_leader(machine, cluster),
            disconnected=frozenset,
            directory=cluster.files,
        )
        services = Services(backend, kv=Port(self))  # type: ignore[arg-type]  # only registers handlers
        self.leases = services.lease_requests

    def add_registered_method_handlers(self, service_name: str, method_handlers: Mapping[str, Any]) -> None:
        """Register the handlers of a service."""
        self._handlers.update({f"/{service_name}/{name}": each for name, each in method_handlers.items()})

    def add_fast_methods(self, service_name: str, methods: Mapping[str, FastHandler]) -> None:
        """Register the handlers that run without a task."""
        self._fast.update({f"/{service_name}/{name}": each for name, each in methods.items()})

    def add_duplex_methods(self, service_name: str, methods: object) -> None:
        """Do nothing: the registered handlers of these methods run the same code."""

    def refuse_by(self, code: object) -> None:
        """Do nothing: a simulated port has no limits."""

    def screen_long_requests(self, screen: object) -> None:
        """Do nothing: simulated calls never use plain HTTP."""

    def add_generic_rpc_handlers(self, generic_rpc_handlers: Iterable[Any]) -> None:
        """Do nothing, like the real server."""

    async def call(self, path: str, request: bytes, context: Context) -> bytes:
        """Handle one request and return one response. Raises `CallFailed`."""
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
        """Yield the responses to a request stream. Raises `CallFailed`."""
        handler = self._handlers[path]
        parsed = (handler.request_deserializer(request) async for request in requests)
        async with aclosing(handler.stream_stream(parsed, context)) as responses:
            async for response in responses:
                for each in each_message(response):
                    yield each if handler.response_serializer is None else _whole(handler.response_serializer(each))


def without_task(work: Callable[[], Awaitable[_T]]) -> asyncio.Future[_T]:
    """Run a coroutine on a `Driver` instead of a task. Cancelling the returned future cancels it."""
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
        """Number of requests sent through a `SimulatedPool`, including requests on streams."""
        self._apis: WeakKeyDictionary[Node, Api] = WeakKeyDictionary()

    def of(self, machine: Machine) -> Api:
        """Return a machine's services. Call this in its process. Raises `NotApplied` during startup."""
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
            return await answer_as_leader(node_of(leader), request, deadline)

        try:
            return await cluster.call(process, machine.raft_address, address, answer, timeout_seconds)
        except (ConnectionRefused, TimeoutError) as error:
            raise NotApplied(f"no answer from {address}") from error

    return ask
