"""Clusters of earlier releases are upgraded node by node and under load.

Until the last node is upgraded, nodes of both releases may be mixed at will. A cluster whose feature level has risen
does not go back.
"""

import os
import secrets
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from itertools import count
from pathlib import Path

import grpc
import pytest

from meteora.client import Client, Delete, Put
from meteora.features import SUPPORTED_LEVEL
from meteora.pb.etcd import kv_pb2, rpc_pb2
from meteora.pb.etcd.rpc_pb2_grpc import KVStub, LeaseStub, WatchStub
from tests.cluster.earlier_data import FILLER, FILLERS
from tests.cluster.earlier_release import (
    RELEASE_0_1_0,
    RELEASE_0_2_0,
    RELEASE_0_3_0,
    RELEASE_0_4_0,
    RELEASE_0_5_0,
    RELEASE_0_6_0,
    unpacked,
)
from tests.cluster.load import PAUSE_SECONDS, Load, assert_kept
from tests.cluster.processes import CHANNEL_OPTIONS, ClusterProcesses, NodeProcess, meteora
from tests.polling import wait_until

LEVEL_SECONDS = 15.0
"""For the leader to hear from everybody, and to raise the level."""

HELD_BACK = (
    "Feature level 0, until all members support a higher one: node 2 runs an older release, node 3 runs an older"
)

NEEDS_0_3_0 = "etcdserver: all members must run release 0.3.0 or later"

WRITES = 100
"""Acknowledged between two steps."""

LONG_VALUE_BYTES = 1_400_000

DELETED_KEYS = 100


@pytest.fixture
def earlier(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The sources of the release that the test names."""
    return unpacked(tmp_path_factory.mktemp("earlier"), request.param)


@pytest.fixture
def old_cluster(tmp_path: Path, earlier: Path, free_port: Callable[[], int]) -> Iterator[ClusterProcesses]:
    """Three nodes of that release."""
    cluster = ClusterProcesses(tmp_path, [free_port() for _ in range(6)], "--snapshot-catchup-entries", "1")
    for node in cluster.nodes:
        node.environment["PYTHONPATH"] = str(earlier)
    try:
        yield cluster.start()
    finally:
        cluster.end()


@pytest.fixture
def present() -> str:
    """PYTHONPATH for the sources of this release."""
    return os.environ.get("PYTHONPATH", "")


@contextmanager
def unfailing_client(cluster: ClusterProcesses) -> Iterator[None]:
    """A client of which no request may fail: what a restart interrupts, it tries again."""
    is_over = threading.Event()

    def use(client: Client) -> None:
        """Write and read until the block has ended, and once more."""
        for number in count():
            is_last = is_over.wait(PAUSE_SECONDS)
            value = str(number).encode()
            client.put(b"unfailing", value)
            assert client.get(b"unfailing") == value
            if is_last:
                return

    with Client(cluster.endpoints, timeout_seconds=LEVEL_SECONDS) as client, ThreadPoolExecutor(1) as thread:
        used = thread.submit(use, client)
        try:
            yield
        finally:
            is_over.set()
        used.result()


def levels(cluster: ClusterProcesses) -> list[int]:
    """Of all nodes that answer."""
    return [int(status.get("level", 0)) for status in cluster.statuses().values()]


def status(cluster: ClusterProcesses) -> str:
    return meteora("status", "-a", cluster.endpoints[0]).stdout


def start_with(node: NodeProcess, sources: str) -> NodeProcess:
    node.environment["PYTHONPATH"] = sources
    return node.start()


def upgrade(cluster: ClusterProcesses, number: int, sources: str, *, is_way_back: bool = False) -> None:
    node = cluster.node(number)
    assert node.stop() == 0
    if is_way_back:
        converted = meteora("downgrade", "-d", str(node.data_directory))
        assert converted.returncode == 0, converted.stderr
    start_with(node, sources).wait_until_serving()
    wait_until(cluster.is_whole, "all nodes are back", LEVEL_SECONDS)


def assert_refuses_to_start(node: NodeProcess, sources: str, why: str) -> None:
    assert start_with(node, sources).wait() != 0
    assert why in node.output_since_start


@pytest.mark.parametrize("earlier", [RELEASE_0_1_0], indirect=True)
def test_a_cluster_is_upgraded_node_by_node_under_load_and_does_not_go_back(
    old_cluster: ClusterProcesses, earlier: Path, present: str, tmp_path: Path, free_port: Callable[[], int]
) -> None:
    with Load(old_cluster) as load, unfailing_client(old_cluster):
        for number in (1, 2, 3):
            load.wait_for_writes(WRITES)
            assert levels(old_cluster) == [0, 0, 0]
            upgrade(old_cluster, number, present)
            if number == 1:
                wait_until(lambda: HELD_BACK in status(old_cluster), HELD_BACK, LEVEL_SECONDS)
                refused = meteora("user", "add", "alice", "--no-password", "-a", old_cluster.endpoints[0])
                assert "all members must run release 0.2.0 or later: node 2 runs an older" in refused.stderr
        wait_until(lambda: levels(old_cluster) == [SUPPORTED_LEVEL] * 3, "the new level", LEVEL_SECONDS)
        load.wait_for_writes(WRITES)
    assert_kept(old_cluster, load)
    assert old_cluster.node(2).stop() == 0
    assert_refuses_to_start(old_cluster.node(2), str(earlier), "start it with the newer release that wrote it")
    arguments = ["-i", "4", "-a", "127.0.0.1", "-r", str(free_port()), "-k", str(free_port())]
    peer = ["-d", str(tmp_path / "4"), "-p", f"127.0.0.1:{old_cluster.raft_ports[0]}"]
    newcomer = NodeProcess([*arguments, *peer], tmp_path / "node4.log")
    try:
        assert_refuses_to_start(newcomer, str(earlier), "runs an older release: start it with release")
    finally:
        newcomer.end()
    start_with(old_cluster.node(2), present).wait_until_serving()
    assert_kept(old_cluster, load)


@pytest.mark.parametrize("earlier", [RELEASE_0_2_0], indirect=True)
def test_cluster_of_0_2_0_is_upgraded_and_goes_back_under_load(
    old_cluster: ClusterProcesses, earlier: Path, present: str
) -> None:
    with Load(old_cluster) as load, unfailing_client(old_cluster):

        def restart(number: int, sources: str) -> None:
            upgrade(old_cluster, number, sources, is_way_back=sources != present)
            load.wait_for_writes(WRITES)
            assert_long_value_reaches_all(old_cluster)
            assert meteora("get", "unfailing", "-a", ",".join(old_cluster.endpoints), PYTHONPATH=str(earlier)).stdout

        first = old_cluster.leader()
        restart(first, present)
        second = old_cluster.leader()
        restart(second, present)
        with Client(old_cluster.endpoints, timeout_seconds=LEVEL_SECONDS) as client:
            client.transfer(second)  # A leader of this release has a follower of the earlier one.
        restart(second, str(earlier))
        restart(second, present)
        last = ({1, 2, 3} - {first, second}).pop()
        upgraded = old_cluster.endpoints[first - 1]
        refusal = "UNAVAILABLE", "not-applied", f"{NEEDS_0_3_0}: node {last} runs release 0.2.0"
        assert refusal_of(lambda: put_by_etcd(upgraded)) == refusal
        restart(last, present)
        wait_until(lambda: levels(old_cluster) == [SUPPORTED_LEVEL] * 3, "the new level", LEVEL_SECONDS)
        assert not put_by_etcd(upgraded).HasField("prev_kv")
        load.wait_for_writes(WRITES)
    assert_kept(old_cluster, load)


@pytest.mark.parametrize("earlier", [RELEASE_0_3_0], indirect=True)
def test_members_of_0_3_0_and_this_release_agree_under_load(
    old_cluster: ClusterProcesses, earlier: Path, present: str
) -> None:
    cluster, old = old_cluster, old_cluster.node(3)
    with Load(cluster) as load, unfailing_client(cluster), Client(cluster.endpoints, timeout_seconds=30) as client:
        upgrade(cluster, 1, present)
        load.wait_for_writes(WRITES)
        assert assert_same_since(cluster, client, delete_and_compact(client))[0].HasField("prev_kv")
        upgrade(cluster, 2, present)
        compacted, before = assert_catches_up_by_snapshot(cluster, client, load, old, str(earlier))
        assert levels(cluster) == [2, 2, 2]
        upgrade(cluster, 3, present)
        wait_until(lambda: levels(cluster) == [SUPPORTED_LEVEL] * 3, "the new level", LEVEL_SECONDS)
        load.wait_for_writes(WRITES)
        for event in before[:DELETED_KEYS]:
            event.ClearField("prev_kv")
        assert assert_same_since(cluster, client, compacted)[: len(before)] == before
    assert_kept(cluster, load)
    assert all(node.is_running for node in cluster.nodes)


@pytest.mark.parametrize("earlier", [RELEASE_0_4_0, RELEASE_0_5_0, RELEASE_0_6_0], indirect=True)
def test_cluster_of_level_3_is_upgraded_under_load(old_cluster: ClusterProcesses, earlier: Path, present: str) -> None:
    cluster = old_cluster
    with Load(cluster) as load, unfailing_client(cluster), Client(cluster.endpoints, timeout_seconds=30) as client:
        with client.lock("held through the upgrade", ttl_seconds=60) as held:
            upgrade(cluster, 1, present)
            assert_agree_under(cluster, client, load, leader=1)
            upgrade(cluster, 2, present)
            assert_catches_up_by_snapshot(cluster, client, load, cluster.node(3), str(earlier))
            upgrade(cluster, 3, present)
            held.transaction(Put(b"fenced", b""))
        wait_until(lambda: levels(cluster) == [SUPPORTED_LEVEL] * 3, "the level of this release", LEVEL_SECONDS)
        assert_agree_under(cluster, client, load, leader=3)
    assert_kept(cluster, load)
    assert all(node.is_running for node in cluster.nodes)


@pytest.mark.parametrize("earlier", [RELEASE_0_4_0, RELEASE_0_5_0, RELEASE_0_6_0], indirect=True)
def test_member_of_level_3_goes_back_under_load(old_cluster: ClusterProcesses, earlier: Path, present: str) -> None:
    cluster = old_cluster
    with Load(cluster) as load, unfailing_client(cluster), Client(cluster.endpoints, timeout_seconds=30) as client:
        assert_catches_up_by_snapshot(cluster, client, load, cluster.node(1), present)
        assert_agree_under(cluster, client, load, leader=2)
        upgrade(cluster, 1, str(earlier))
        assert_agree_under(cluster, client, load, leader=1)
    assert_kept(cluster, load)
    assert all(node.is_running for node in cluster.nodes)


def assert_agree_under(cluster: ClusterProcesses, client: Client, load: Load, *, leader: int) -> None:
    """Let one member lead a compaction and an undo, and compare all members."""
    client.transfer(leader)
    load.wait_for_writes(WRITES)
    compacted = delete_and_compact(client)
    client.undo(client.plan_undo(client.put(b"undone", b"")))
    assert client.get(b"undone") is None
    assert_all_renew_leases(cluster)
    assert_same_since(cluster, client, compacted)


def assert_all_renew_leases(cluster: ClusterProcesses) -> None:
    for endpoint in cluster.endpoints:
        with grpc.insecure_channel(endpoint, CHANNEL_OPTIONS) as channel:
            leases = LeaseStub(channel)
            lease = leases.LeaseGrant(rpc_pb2.LeaseGrantRequest(TTL=600), timeout=LEVEL_SECONDS).ID
            renewals = leases.LeaseKeepAlive(iter([rpc_pb2.LeaseKeepAliveRequest(ID=lease)]), timeout=LEVEL_SECONDS)
            assert [each.TTL for each in renewals] == [600]


def assert_catches_up_by_snapshot(
    cluster: ClusterProcesses, client: Client, load: Load, node: NodeProcess, sources: str
) -> tuple[int, list[kv_pb2.Event]]:
    """Stop a member until the others have cut their logs. Return the compacted revision, and the events since."""
    assert node.stop() == 0
    for _ in range(FILLERS):
        client.put(b"filler", FILLER)
    client.delete(b"filler")
    compacted = delete_and_compact(client)
    states = set(node.data_directory.glob("kv-*"))
    start_with(node, sources).wait_until_serving()
    load.wait_for_writes(WRITES)
    events = assert_same_since(cluster, client, compacted)
    assert set(node.data_directory.glob("kv-*")) - states, "the member got no snapshot"
    return compacted, events


def delete_and_compact(client: Client) -> int:
    """Compact up to a revision that deletes small and large values, and return that revision."""
    keys = [b"deleted/%d" % number for number in range(DELETED_KEYS)]
    client.transaction(*[Put(key, key * 2 * number) for number, key in enumerate(keys)])
    revision = client.transaction(*map(Delete, keys))
    client.compact(revision)
    return revision


def assert_same_since(cluster: ClusterProcesses, client: Client, first: int) -> list[kv_pb2.Event]:
    """Compare the keys of all members, and their events from a revision on. Return the events."""
    last = client.transaction(Put(b"last", b""))
    one, *others = [keys_and_events(endpoint, first, last) for endpoint in cluster.endpoints]
    assert others == [one, one]
    assert {event.kv.mod_revision for event in one[1]} == set(range(first, last + 1))
    return one[1]


def keys_and_events(endpoint: str, first: int, last: int) -> tuple[list[object], list[kv_pb2.Event]]:
    everything = {"key": b"\x00", "range_end": b"\x00"}
    with grpc.insecure_channel(endpoint, [*CHANNEL_OPTIONS, ("grpc.max_receive_message_length", -1)]) as channel:
        ranges = [rpc_pb2.RangeRequest(revision=each, **everything) for each in (first, last)]
        keys = [list(KVStub(channel).Range(each, timeout=LEVEL_SECONDS).kvs) for each in ranges]
        request = rpc_pb2.WatchRequest(create_request={"start_revision": first, "prev_kv": True, **everything})
        events = []
        for response in WatchStub(channel).Watch(iter([request]), timeout=LEVEL_SECONDS):
            events += [each for each in response.events if each.kv.mod_revision <= last]
            if events and events[-1].kv.mod_revision == last:
                break
        return keys, events


def put_by_etcd(endpoint: str) -> rpc_pb2.PutResponse:
    """Put a key that nothing else puts."""
    with grpc.insecure_channel(endpoint, CHANNEL_OPTIONS) as channel:
        request = rpc_pb2.PutRequest(key=b"by etcd's API", prev_kv=True)
        response: rpc_pb2.PutResponse = KVStub(channel).Put(request, timeout=LEVEL_SECONDS)
        return response


def refusal_of(call: Callable[[], object]) -> tuple[str, str, str]:
    """Return the status, the outcome and the details that a call ends with."""
    with pytest.raises(grpc.RpcError) as error:
        call()
    outcome = dict(error.value.trailing_metadata())["meteora-outcome"]
    return error.value.code().name, outcome, error.value.details()


def assert_long_value_reaches_all(cluster: ClusterProcesses) -> None:
    """Put a value that nodes of this release send one another in parts, and get it from each node."""
    value = secrets.token_bytes(LONG_VALUE_BYTES)
    with Client(cluster.endpoints, timeout_seconds=LEVEL_SECONDS) as client:
        client.put(b"long", value)
    for endpoint in cluster.endpoints:
        with Client(endpoint, timeout_seconds=LEVEL_SECONDS) as client:
            assert client.get(b"long") == value
