"""A node that stops: what it can't finish any more it says so, and what fails on the way down is not lost."""

import asyncio
import resource
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import grpc
import pytest

from meteora.errors import DiskFailure, NotApplied, OutcomeUnknown, StateDiverged
from meteora.pb import common_pb2, kv_pb2, raft_pb2
from meteora.server import assembly
from meteora.server.assembly import Server
from meteora.storage.fsyncs import Fsyncs
from meteora.storage.identity import read_identity
from tests.polling import wait_until
from tests.server.served import (
    CALL_SECONDS,
    LoopThread,
    ServedNode,
    config_of,
    make_member_of_three,
    refusal_of,
    served_cluster,
    served_node,
)


@pytest.fixture(autouse=True)
def last_answers_are_sent(monkeypatch: pytest.MonkeyPatch) -> None:
    """However slow the machine is."""
    monkeypatch.setattr(assembly, "ABORT_RESPONSE_SECONDS", CALL_SECONDS)


@pytest.fixture
def without_majority(tmp_path: Path, free_port: Callable[[], int], loop_thread: LoopThread) -> Iterator[ServedNode]:
    """A member of three whose peers are not there; it lets requests wait for as long as their clients do."""
    config = config_of(tmp_path, free_port, 1, request_timeout_seconds=CALL_SECONDS)
    make_member_of_three(config, {node_id: f"127.0.0.1:{free_port()}" for node_id in (2, 3)}, b"key", b"value")
    with served_node(loop_thread, config) as node:
        yield node


def test_requests_that_a_stopping_node_can_not_finish_are_told_what_became_of_them(
    without_majority: ServedNode,
) -> None:
    node = without_majority
    writing = node.kv.Put.future(kv_pb2.PutReq(key=b"key", value=b"new"), timeout=CALL_SECONDS)
    reading = node.kv.Get.future(kv_pb2.GetReq(key=b"key"), timeout=CALL_SECONDS)
    wait_until(lambda: node._server.ports.kv.pressure.requests == 2, "both requests wait")
    assert node.stop() is False
    unavailable = grpc.StatusCode.UNAVAILABLE
    assert refusal_of(writing.result) == (
        unavailable,
        "the node is stopping: the write was not applied, try again",
        "not-applied",
    )
    assert refusal_of(reading.result) == (
        unavailable,
        "the node is stopping: the read did not complete, try again",
        "not-applied",
    )


def test_a_membership_change_that_a_stopping_node_can_not_finish_is_left_in_doubt(
    tmp_path: Path, free_port: Callable[[], int], monkeypatch: pytest.MonkeyPatch
) -> None:
    # As on a system without asynchronous fsyncs: the disk's thread does them, and can be kept busy.
    monkeypatch.setattr(Fsyncs, "_try_begin", lambda *_: False)
    with served_cluster(tmp_path, free_port, 2) as cluster:
        leader, (follower,) = cluster.leader, cluster.followers
        # Its own disk is busy, and so the change is handed to the follower and not committed.
        go_on = threading.Event()
        leader.node._log._disk._jobs.put(go_on.wait)
        context = common_pb2.NodeAddress(raft_address=f"127.0.0.1:{free_port()}").SerializeToString()
        request = raft_pb2.ConfChange(change_type=raft_pb2.AddLearnerNode, node_id=3, context=context)
        changing = leader.raft.ChangeConfig.future(request, timeout=CALL_SECONDS)
        changing.add_done_callback(lambda _: go_on.set())
        wait_until(lambda: leader.node._pending_changes._pending, "the change waits")
        follower.end()
        leader.stop()
        assert refusal_of(changing.result) == (
            grpc.StatusCode.DEADLINE_EXCEEDED,
            "the node is stopping: the change may still be applied, check the cluster status",
            "unknown",
        )


@contextmanager
def files_that_can_not_grow() -> Iterator[None]:
    limits = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (0, limits[1]))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)


async def write_while_stopping(server: Server) -> None:
    stopping = asyncio.create_task(server.stop())
    await asyncio.sleep(0)  # It has begun.
    with pytest.raises((NotApplied, OutcomeUnknown)):
        await server.node.put(b"key", b"value", asyncio.get_running_loop().time() + CALL_SECONDS)
    await stopping


def test_a_disk_that_fails_while_the_node_stops_is_reported(tmp_path: Path, free_port: Callable[[], int]) -> None:
    with (
        served_cluster(tmp_path, free_port, 1) as cluster,
        files_that_can_not_grow(),
        pytest.raises(DiskFailure, match="File too large"),
    ):
        cluster.nodes[0].run(write_while_stopping)


def test_a_state_that_differs_is_noted_at_once_should_the_node_not_come_to_stop(without_majority: ServedNode) -> None:
    async def diverge(server: Server) -> None:
        server.node.failed.set_exception(StateDiverged("its state differs"))

    def noted() -> str:
        identity = read_identity(without_majority.config.data_directory)
        assert identity is not None
        return identity.diverged

    without_majority.run(diverge)
    wait_until(noted, "it is noted")
    assert noted() == "its state differs"
