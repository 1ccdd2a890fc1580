"""A leader that stops passes its role to a member that runs."""

import asyncio
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from threading import Event

import pytest

from meteora.server import assembly
from meteora.server.assembly import Server
from meteora.server.membership import shutdown
from tests.polling import wait_until
from tests.server.served import CALL_SECONDS, PATIENCE_SECONDS, ServedCluster, ServedNode, served_cluster


@pytest.fixture
def five(tmp_path: Path, free_port: Callable[[], int], monkeypatch: pytest.MonkeyPatch) -> Iterator[ServedCluster]:
    """Five voters whose election timeout outlasts the test: only a transfer changes the leader."""
    monkeypatch.setattr(shutdown, "LEADER_TRANSFER_SECONDS", CALL_SECONDS)
    timers = {"heartbeat_seconds": 0.03, "election_timeout_seconds": 10 * PATIENCE_SECONDS}
    with served_cluster(tmp_path, free_port, 5, **timers) as cluster:
        wait_until(lambda: len({each.status().applied_index for each in cluster.nodes}) == 1, "all logs are equal")
        yield cluster


def wait_for_leader(nodes: list[ServedNode]) -> None:
    wait_until(lambda: any(each.node.leads for each in nodes), "a running member leads")


def test_role_does_not_go_to_a_stopped_member(five: ServedCluster) -> None:
    leader, (stopped, *others) = five.leader, five.followers
    stopped.stop()
    leader.stop()
    wait_for_leader(others)


def test_role_does_not_go_to_a_member_that_hangs(five: ServedCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    leader, (hanging, *others) = five.leader, five.followers
    monkeypatch.setattr(hanging.node.inbox, "receive", lambda *_: None)
    leader.stop()
    wait_for_leader(others)


def test_stopping_member_passes_on_a_role_that_it_gets(five: ServedCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(assembly, "GRACE_SECONDS", PATIENCE_SECONDS)
    leader, (stopping, *others) = five.leader, five.followers
    has_led = Event()

    def late_request() -> Iterator[bytes]:
        has_led.wait(PATIENCE_SECONDS)
        yield b""

    async def hand_over(server: Server) -> None:
        deadline = asyncio.get_running_loop().time() + CALL_SECONDS
        await server.node.leadership.transfer_to(stopping.node.node_id, deadline)

    call = stopping.channel.stream_unary("/meteora.raft.RaftService/Status").future(late_request())
    wait_until(lambda: stopping.pressure.requests, "the call keeps the node from ending")
    with ThreadPoolExecutor(1) as pool:
        stopped = pool.submit(stopping.stop)
        wait_until(lambda: stopping._server._stopping_term is not None, "it is stopping")
        leader.run(hand_over)
        has_led.set()
        stopped.result()
    call.cancel()
    wait_for_leader([leader, *others])
