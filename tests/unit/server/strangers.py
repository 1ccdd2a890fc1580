"""A node that is out of touch while users are enabled, and who calls it without being logged in."""

import asyncio
import types
from collections.abc import Awaitable, Callable, Coroutine, Generator
from functools import partial
from pathlib import Path
from typing import Any

import grpc
import pytest

from meteora.features import OWN_RELEASE, SUPPORTED_LEVEL
from meteora.node.node import Node
from meteora.node.requests import staleness
from meteora.rpc.host import RpcServer
from meteora.rpc.wire.status import CallFailed
from meteora.server.requests.call import OwnCall
from meteora.server.requests.gate import Gate
from meteora.server.requests.limits import Limits
from meteora.server.requests.methods import rpc_of
from meteora.server.requests.policy import Policy
from meteora.server.requests.request import Request
from meteora.server.requests.server import PolicyServer
from meteora.state.users import ROOT, Change, User
from meteora.testing.api import Context, without_task
from tests.polling import until
from tests.unit.node.nodes import PATIENCE_SECONDS, Running, Trio, soon, three

UNAUTHENTICATED = grpc.StatusCode.UNAUTHENTICATED


class Stranger(Context):
    """A call that is not logged in."""

    def __init__(self, seconds: float = PATIENCE_SECONDS, **metadata: str) -> None:
        super().__init__(tuple(metadata.items()), None)
        self._seconds = seconds

    def time_remaining(self) -> float:
        return self._seconds


def request_of(node: Node, service: str, method: str, **metadata: str) -> Request:
    """Return the request of a call with a task."""
    call: Any = Stranger(**metadata)
    request = Request(policy_of(node), rpc_of(service, method), call.metadata, call.time_remaining(), call.stream)
    request.attach(call, accepts_members=False)
    return request


async def code_of(call: Awaitable[Any]) -> grpc.StatusCode:
    """Return the error of a handler."""
    try:
        await call
    except CallFailed as failure:
        return grpc.StatusCode[failure.code.name]
    return grpc.StatusCode.OK


def out_of_touch(
    monkeypatch: pytest.MonkeyPatch, folder: Path, story: Callable[[Trio, Running], Coroutine[Any, Any, None]]
) -> None:
    """A follower has not heard, and can't for now, that users were enabled and a key was written."""
    monkeypatch.setattr(staleness, "PROBE_SECONDS", 0.02)
    monkeypatch.setattr(staleness, "BEHIND_SECONDS", 0.2)

    async def run() -> None:
        async with three(folder, release=OWN_RELEASE) as trio:
            for each in trio.followers:
                trio.leader.node.inbox.introduced(each.node.node_id, 10 * each.node.node_id, "", OWN_RELEASE)
            await until(lambda: all(each.node.feature_level.current == SUPPORTED_LEVEL for each in trio.nodes))
            one = trio.followers[0]
            await until(lambda: not one.node.staleness.is_behind)
            trio.network.cut_off.add(one.node.node_id)
            users = {ROOT: User("hash", (ROOT,))}
            await trio.leader.node.change_users(Change(0, users, enabled=True, secret=b"secret"), soon())
            await trio.leader.put(b"key", b"hers")
            await until(lambda: one.node.staleness.is_behind)
            await story(trio, one)

    asyncio.run(run())


def own(seconds: float = PATIENCE_SECONDS) -> OwnCall:
    """A node's request to itself."""
    return OwnCall(soon(seconds))


def policy_of(node: Node, *, forwards: bool = True) -> Policy:
    return Policy(node, Gate(node), Limits(1024), timeout_seconds=PATIENCE_SECONDS, forwards=forwards)


def begin(node: Node, service: str, handler: Any, message: Any, **metadata: str) -> asyncio.Future[Any]:
    """Run a handler without a task, and return the future of its response or of its own error."""
    headers = {key.encode(): value.encode() for key, value in metadata.items()}
    request = Request(policy_of(node), rpc_of(service, "Put"), headers, None, Stranger().stream)
    return without_task(partial(handler, message.SerializeToString(), request))


class Served:
    """A service behind the policy: each method as a client meets it, by its name."""

    def __init__(self, node: Node, add: Callable[[Any, Any], None], service: object, *, forwards: bool = True) -> None:
        self.policy = policy_of(node, forwards=forwards)
        self._server = RpcServer("127.0.0.1", 0, 1 << 20)
        PolicyServer(self._server, self.policy, accepts_members=False).serve(add, service)

    def __getattr__(self, method: str) -> Callable[[Any, Any], Awaitable[Any]]:
        methods = self._server._application.methods
        return next(each.behaviour for path, each in methods.items() if path.endswith(f"/{method}"))


class Paused:
    """A handler that counts how often it waits, and calls `on_wait` with its coroutine and the awaited future."""

    def __init__(self, handler: Any, on_wait: Callable[[Any, Any], object] = lambda *_: None) -> None:
        self._handler = handler
        self._on_wait = on_wait
        self.awaits = 0

    @types.coroutine
    def __call__(self, *arguments: Any) -> Generator[Any, None, Any]:
        coroutine = self._handler(*arguments)
        steps = coroutine.__await__()
        try:
            awaited = next(steps)
            while True:
                self.awaits += 1
                self._on_wait(coroutine, awaited)
                try:
                    yield awaited
                except asyncio.CancelledError as error:
                    awaited = steps.throw(error)
                else:
                    awaited = next(steps)
        except StopIteration as end:
            return end.value
