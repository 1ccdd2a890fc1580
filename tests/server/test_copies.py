"""Two processes never act as one member, and an old copy of a data directory neither votes nor counts."""

import shutil
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path
from typing import Any

import grpc
import pytest

from meteora.config import NodeConfig
from meteora.errors import DataDirectoryError, DirectoryDamaged
from meteora.offline.recover import opened
from meteora.pb import common_pb2
from meteora.server.membership.joining import join_request
from meteora.storage.promises_file import read_promises
from tests.polling import wait_until
from tests.server.served import (
    CALL_SECONDS,
    LoopThread,
    ServedCluster,
    ServedNode,
    config_of,
    refusal_of,
    served_cluster,
    served_node,
)


class Host:
    """Starts further nodes, and copies directories."""

    def __init__(self, folder: Path, free_port: Callable[[], int], running: ExitStack) -> None:
        self._folder = folder
        self._free_port = free_port
        self._running = running
        self._thread = running.enter_context(LoopThread())

    def start(self, config: NodeConfig) -> ServedNode:
        return self._running.enter_context(served_node(self._thread, config))

    def copy(self, config: NodeConfig, **settings: Any) -> NodeConfig:
        """Return the settings of a node on a copy of the directory, at the same ports."""
        # In a running node, a watermark that is copied later could name a write that the copy lacks.
        watermark = (config.data_directory / "raft" / "watermark").read_bytes()
        shutil.copytree(config.data_directory, self._folder / "copy")
        (self._folder / "copy" / "raft" / "watermark").write_bytes(watermark)
        return replace(config, data_directory=self._folder / "copy", peer_raft_address=None, **settings)

    def elsewhere(self, config: NodeConfig) -> NodeConfig:
        return replace(config, raft_port=self._free_port(), kv_port=self._free_port())


@pytest.fixture
def host(tmp_path: Path, free_port: Callable[[], int]) -> Iterator[Host]:
    with ExitStack() as running:
        yield Host(tmp_path, free_port, running)


@pytest.fixture
def trio(tmp_path: Path, free_port: Callable[[], int]) -> Iterator[ServedCluster]:
    """Three nodes that write nothing by themselves, so a copy stays current."""
    with served_cluster(tmp_path, free_port, 3, history="1000rev") as cluster:
        cluster.leader.put(b"key", b"old")
        wait_until(lambda: all(is_idle(each) for each in cluster.nodes), "all have the time of the last revision")
        yield cluster


def is_idle(served: ServedNode) -> bool:
    marks = served.node.revision_times.timeline.marks
    return bool(marks) and marks[-1].revision == served.node.revision > 1


def recorded_address(cluster: ServedCluster, member: ServedNode) -> str:
    return cluster.leader.node.members.by_id[member.config.node_id].raft_address


def write_until_known(cluster: ServedCluster, member: ServedNode) -> None:
    """Write, and wait until the other nodes have stored that `member` has acknowledged the write."""
    cluster.leader.put(b"key", b"new")
    index, instance_id = cluster.leader.node.status().applied_index, member.node.settings.instance_id
    for peer in cluster.nodes:
        path = peer.config.data_directory
        if peer is not member:
            wait_until(lambda path=path: read_promises(path).get(instance_id, (0, 0))[1] >= index, "a peer knows")


def failure_of(served: ServedNode) -> BaseException | None:
    wait_until(served.node.failed.done, "the node stops")
    return served.node.failed.exception()


# A copy of a running member


@pytest.mark.parametrize("role", ["leader", "follower"])
def test_copy_of_a_running_member_is_refused(trio: ServedCluster, host: Host, role: str) -> None:
    member = trio.leader if role == "leader" else trio.followers[0]
    with pytest.raises(DataDirectoryError, match=f"which runs at {member.config.raft_address}.*--force-new-cluster"):
        host.start(host.elsewhere(host.copy(member.config)))
    assert member.put(b"key", b"new").state == common_pb2.OK


def test_copy_that_advertises_the_same_address_is_refused(trio: ServedCluster, host: Host) -> None:
    member = trio.followers[0]
    copy = host.copy(member.config, advertise_peer_url=f"http://{member.config.raft_address}")
    with pytest.raises(DataDirectoryError, match="is a copy"):
        host.start(host.elsewhere(copy))


def test_refused_copy_opens_by_itself_after_recover(trio: ServedCluster, host: Host) -> None:
    copy = host.elsewhere(host.copy(trio.leader.config))
    with opened(copy.data_directory) as new:
        new.make()
    alone = host.start(copy)
    assert alone.get(b"key").value == b"old"
    alone.put(b"key", b"of the copy")
    assert trio.leader.get(b"key").value == b"old"


def test_peers_refuse_a_copy_that_can_not_reach_the_member(
    trio: ServedCluster, host: Host, free_port: Callable[[], int], caplog: pytest.LogCaptureFixture
) -> None:
    member = trio.followers[0]
    firewall = ((member.config.raft_address, f"127.0.0.1:{free_port()}"),)
    copy = host.start(host.elsewhere(host.copy(member.config, peer_routes=firewall)))
    wait_until(lambda: "rejected by peer" in caplog.text, "the copy is refused")
    assert member.put(b"key", b"new").state == common_pb2.OK
    assert isinstance(failure_of(copy), DirectoryDamaged)
    assert recorded_address(trio, member) == member.config.raft_address


def test_leader_moves_no_member_for_a_second_process(trio: ServedCluster, host: Host) -> None:
    member = trio.followers[0]
    request = join_request(host.elsewhere(member.config), member.node.settings.instance_id)
    request.run_id = 1
    code, details, _ = refusal_of(lambda: trio.leader.peer.Join(request, timeout=CALL_SECONDS))
    assert (code, "another process is running as node" in details) == (grpc.StatusCode.UNAVAILABLE, True)


def test_copy_of_a_stopped_member_takes_its_place(trio: ServedCluster, host: Host) -> None:
    member = trio.followers[0]
    member.stop()
    moved = host.start(host.elsewhere(host.copy(member.config)))
    wait_until(lambda: recorded_address(trio, member) == moved.config.raft_address, "the member has moved")
    assert moved.put(b"key", b"new").state == common_pb2.OK
    moved.stop()
    with pytest.raises(DirectoryDamaged, match="is an old copy"):
        host.start(member.config)


def test_copy_of_the_only_member_names_itself_to_clients(
    host: Host, tmp_path: Path, free_port: Callable[[], int]
) -> None:
    config = config_of(tmp_path, free_port, 1)
    host.start(config).stop()
    copy = host.elsewhere(host.copy(config))
    host.start(config)
    assert host.start(copy).node.members.by_id[1].kv_address == copy.kv_address


# An old copy


@pytest.mark.parametrize("role", ["leader", "follower"])
def test_old_copy_is_refused_at_its_start(trio: ServedCluster, host: Host, role: str) -> None:
    member = trio.leader if role == "leader" else trio.followers[0]
    copy = host.copy(member.config)
    write_until_known(trio, member)
    member.end()
    with pytest.raises(DirectoryDamaged, match=r"is an old copy.*--auto-replace.*meteora leave.*keep this directory"):
        host.start(copy)
    assert host.start(member.config).get(b"key").value == b"new"


def test_old_copy_stays_refused_without_its_peers(trio: ServedCluster, host: Host) -> None:
    member = trio.followers[0]
    copy = host.copy(member.config)
    write_until_known(trio, member)
    member.end()
    with pytest.raises(DirectoryDamaged):
        host.start(copy)
    for each in trio.nodes:
        each.end()
    with pytest.raises(DirectoryDamaged, match="is an old copy"):
        host.start(copy)


def test_old_copy_stops_when_a_restarted_peer_calls(trio: ServedCluster, host: Host) -> None:
    member, peer = trio.followers
    copy = host.copy(member.config)
    write_until_known(trio, member)
    for each in trio.nodes:
        each.end()
    old = host.start(copy)
    restarted = host.start(peer.config)
    assert isinstance(failure_of(old), DirectoryDamaged)
    assert restarted.node.leader_id == 0


def test_copy_from_before_the_cluster_grew_stops(host: Host, tmp_path: Path, free_port: Callable[[], int]) -> None:
    config = config_of(tmp_path, free_port, 1)
    host.start(config).stop()
    copy = host.copy(config)
    first = host.start(config)
    second = host.start(config_of(tmp_path, free_port, 2, peer_raft_address=config.raft_address))
    pair = ServedCluster([first, second])
    wait_until(pair.is_whole, "two voters")
    write_until_known(pair, first)
    second.end()
    first.end()
    old = host.start(copy)
    # Its own entries and its own term now hide what it lacks.
    for _ in range(second.node.status().last_index):
        old.put(b"key", b"of the copy")
    host.start(second.config)
    assert isinstance(failure_of(old), DirectoryDamaged)
