"""Cancellation, deadlines and a stopping node, at each `await` of the handlers of puts, ranges and transactions.

The handlers run as on the fast path, on a follower that is cut off at the moment at which a handler waits.
"""

import asyncio
import inspect
import linecache
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from meteora.features import OWN_RELEASE, SUPPORTED_LEVEL
from meteora.pb.etcd import rpc_pb2
from meteora.rpc.wire.status import CallFailed
from meteora.server.requests.errors import OUTCOME_KEY
from meteora.server.requests.fast_entry import FastEntry
from meteora.server.requests.gate import digest_of
from meteora.server.requests.methods import rpc_of
from meteora.server.services.etcd import operations
from meteora.server.services.etcd.kv import KvService
from meteora.state.users import Access, Change, Permission, Role, Token, User
from meteora.testing.api import without_task
from tests.polling import until
from tests.unit.node.nodes import PATIENCE_SECONDS, Running, Trio, soon, three
from tests.unit.server.strangers import Paused, Stranger, policy_of

pytestmark = pytest.mark.long

LEASE = 7
NEW = b"the new value"
ALICE = Change(
    0,
    {"alice": User("hash", ("hers",))},
    {"hers": Role((Permission(Access.READWRITE, b"k", b"l"),))},
    {digest_of("alice"): Token("alice", 1 << 50)},
    True,
    b"secret",
)

PUT = rpc_pb2.PutRequest(key=b"key", value=NEW)
LEASED = rpc_pb2.PutRequest(key=b"key", value=NEW, lease=LEASE)
RANGE = rpc_pb2.RangeRequest(key=b"k", range_end=b"l")
READING = rpc_pb2.TxnRequest(success=[{"request_range": RANGE}])
WRITING = rpc_pb2.TxnRequest(success=[{"request_range": RANGE}, {"request_put": LEASED}])


class Await(NamedTuple):
    """A request, and an `await` at which it waits."""

    message: Any
    function: str
    awaited: str
    """A part of the line."""
    outcome: str
    """The write at that moment: not-applied (also for a read), unknown, or applied."""
    is_retry: bool = False

    def __str__(self) -> str:
        return f"{type(self.message).__name__}-{self.function}-{self.awaited}"


AWAITS = [
    Await(RANGE, "read", "admit_read", "not-applied"),
    Await(RANGE, "read", "read_keyspace", "not-applied"),
    Await(READING, "transact", "admit_read", "not-applied"),
    Await(READING, "transact", "read_keyspace", "not-applied"),
    Await(PUT, "_write", "admit_write", "not-applied"),
    Await(PUT, "_write", "node.put", "unknown"),
    Await(LEASED, "_write", "ensure_may_write_keys_of", "not-applied"),
    Await(LEASED, "_write", "keyspace.transact", "unknown"),
    Await(LEASED, "_write", "keyspace.kept", "applied", is_retry=True),
    Await(WRITING, "_write", "admit_write", "not-applied"),
    Await(WRITING, "_write", "ensure_may_write_keys_of", "not-applied"),
    Await(WRITING, "_write", "keyspace.transact", "unknown"),
    Await(WRITING, "_write", "keyspace.kept", "applied", is_retry=True),
    Await(WRITING, "_write", "node.report", "applied"),
]


def test_each_await_of_the_handlers_is_listed() -> None:
    for function in ("read", "put", "transact", "_write"):
        for line in inspect.getsource(getattr(operations.KvOperations, function)).splitlines():
            if "await " in line and "self._write(" not in line:
                assert any(each.function == function and each.awaited in line for each in AWAITS), line


def is_at(coroutine: Any, at: Await) -> bool:
    """Return whether a handler, or a coroutine that it awaits, waits at this line."""
    while inspect.iscoroutine(coroutine):
        frame = coroutine.cr_frame
        if frame.f_code.co_filename == operations.__file__ and frame.f_code.co_name == at.function:
            return at.awaited in linecache.getline(operations.__file__, frame.f_lineno)
        coroutine = coroutine.cr_await
    return False


class JumpingLoop(asyncio.SelectorEventLoop):
    """An event loop whose clock a test can put ahead."""

    ahead_seconds = 0.0

    def time(self) -> float:
        return super().time() + self.ahead_seconds


class Scene:
    """One request to a follower."""

    def __init__(self, trio: Trio, at: Await) -> None:
        self.trio = trio
        self.follower: Running = trio.followers[0]
        self.records: list[tuple[str, BaseException | None]] = []
        """The outcome and the error of each record that the journal has got."""
        self.awaited: Any = None
        self._at = at

    def has_sent_write(self) -> bool:
        """Return whether the write has left the follower. Until then, it is certainly not applied."""
        return any(NEW in entry.data for message in self.trio.network.sent for entry in message.entries)

    def begin(self, event: Callable[[], object]) -> asyncio.Future[Any]:
        """Begin the request. At its `await`, cut the follower off and call `event`."""
        node, at = self.follower.node, self._at
        method = type(at.message).__name__.removesuffix("Request")
        handler = getattr(KvService(node, 1, 1_024), method)

        def serve(*arguments: Any) -> Any:
            node.staleness.is_behind = at.awaited.startswith("admit")
            if at.awaited == "ensure_may_write_keys_of":
                # The check waits only if the lease's keys are not in memory.
                node.report_now = lambda _: None
            return handler(*arguments)

        def on_wait(coroutine: Any, awaited: Any) -> None:
            if self.awaited is None and is_at(coroutine, at):
                self.awaited = awaited
                self.trio.network.cut_off.add(node.node_id)
                event()

        policy = policy_of(node)
        policy.journal.samplers.append(lambda record: self.records.append((record.outcome(), record.error)))
        entry = FastEntry(policy, rpc_of("etcdserverpb.KV", method), Paused(serve, on_wait))
        metadata = {b"token": b"alice"} | ({b"meteora-request-id": b"1-1-1-1"} if at.is_retry else {})
        return without_task(partial(entry.serve, at.message.SerializeToString(), metadata, None, Stranger().stream))


@asynccontextmanager
async def scene_of(folder: Path, at: Await) -> AsyncIterator[Scene]:
    """Yield a scene. Afterwards, check that the request has reached its `await`, and has left one true record."""
    async with three(folder, release=OWN_RELEASE) as trio:
        leader = trio.leader
        for each in trio.followers:
            leader.node.inbox.introduced(each.node.node_id, 10 * each.node.node_id, "", OWN_RELEASE)
        await until(lambda: all(each.node.feature_level.current == SUPPORTED_LEVEL for each in trio.nodes))
        await asyncio.gather(*(leader.put(b"k%d" % number, b"value") for number in range(100)))
        await leader.node.keyspace.grant_lease(LEASE, 600, soon())
        await leader.node.change_users(ALICE, soon())
        scene = Scene(trio, at)
        await scene.follower.node.catch_up(soon())
        if at.is_retry:
            first = Scene(trio, at._replace(function="none"))
            await first.begin(lambda: None)
        yield scene
        assert scene.awaited is not None
        await until(lambda: scene.records)
        ((outcome, _),) = scene.records
        assert outcome != "ok" or at.outcome == "applied" or at.message in (RANGE, READING)
        assert outcome != "refused" or not scene.has_sent_write()


def run(story: Callable[[], Any]) -> None:
    with asyncio.Runner(loop_factory=JumpingLoop) as runner:
        runner.run(story())


async def ensure_true_status(scene: Scene, response: asyncio.Future[Any], at: Await) -> None:
    """Check that the status says what has become of the write. The response to an applied one may still succeed."""
    (result,) = await asyncio.gather(response, return_exceptions=True)
    if at.outcome == "applied" and isinstance(result, bytes):
        return
    assert isinstance(result, CallFailed)
    assert dict(result.metadata)[OUTCOME_KEY] == ("unknown" if scene.has_sent_write() else "not-applied")


@pytest.mark.parametrize("at", AWAITS, ids=str)
def test_cancellation_ends_the_handler_and_its_wait(tmp_path: Path, at: Await) -> None:
    async def story() -> None:
        async with scene_of(tmp_path, at) as scene:
            response = scene.begin(lambda: response.cancel())  # noqa: PLW0108  it is not assigned yet
            await until(lambda: scene.records)
            assert isinstance(scene.records[0][1], asyncio.CancelledError)
            assert scene.awaited.cancelled() or at.outcome == "applied"
            scene.trio.network.cut_off.clear()
            value = await scene.follower.get(b"key")
            assert at.outcome == "unknown" or value == (NEW if at.outcome == "applied" else None)

    run(story)


@pytest.mark.parametrize("at", AWAITS, ids=str)
def test_deadline_ends_the_handler_with_a_true_status(tmp_path: Path, at: Await) -> None:
    async def story() -> None:
        loop = asyncio.get_running_loop()
        async with scene_of(tmp_path, at) as scene:
            response = scene.begin(partial(setattr, loop, "ahead_seconds", PATIENCE_SECONDS))
            await ensure_true_status(scene, response, at)

    run(story)


@pytest.mark.parametrize("at", AWAITS, ids=str)
def test_stopping_node_ends_the_handler_with_a_true_status(tmp_path: Path, at: Await) -> None:
    async def story() -> None:
        async with scene_of(tmp_path, at) as scene, asyncio.TaskGroup() as tasks:
            response = scene.begin(lambda: tasks.create_task(scene.follower.node.stop()))
            # Well before the request's deadline.
            async with asyncio.timeout(PATIENCE_SECONDS / 2):
                await ensure_true_status(scene, response, at)

    run(story)
