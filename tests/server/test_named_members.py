"""Nodes with names and URLs, which get their ids from the cluster, and etcd's runbooks for their changes."""

import asyncio
import json
import shutil
import ssl
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from dataclasses import replace
from http.client import HTTPConnection, HTTPSConnection
from io import BytesIO
from pathlib import Path
from typing import Any

import grpc
import pytest

from meteora.cli.cluster import as_table
from meteora.client import Client
from meteora.config import ANY_NODE_ID, NodeConfig
from meteora.errors import ClaimedByOtherCluster, ConfigurationError, DataDirectoryError, JoinRefused
from meteora.offline.restore import restore_etcd_snapshot
from meteora.pb import common_pb2
from meteora.pb.etcd import rpc_pb2 as pb
from meteora.pb.etcd.rpc_pb2_grpc import ClusterStub
from meteora.pb.raft_pb2_grpc import RaftServiceStub
from meteora.server.assembly import Server
from tests.polling import wait_until
from tests.server.served import CALL_SECONDS, TICK_SECONDS, LoopThread, ServedNode
from tests.unit.offline.etcd.files import put, snapshot_of


class Named:
    """Starts nodes by name, each with a directory of that name."""

    def __init__(self, thread: LoopThread, folder: Path, free_port: Callable[[], int]) -> None:
        self.thread, self._folder, self._free_port = thread, folder, free_port
        self.nodes: list[ServedNode] = []

    def url(self, scheme: str = "http") -> str:
        return f"{scheme}://127.0.0.1:{self._free_port()}"

    def config(self, name: str, **settings: Any) -> NodeConfig:
        urls = {"listen_client_urls": (self.url(),), "listen_peer_urls": (self.url(),)}
        place = {"node_id": ANY_NODE_ID, "name": name, "data_directory": self._folder / name}
        return NodeConfig(**{**place, **urls, "tick_seconds": TICK_SECONDS, "initial_cluster_state": "new", **settings})

    def start(self, config: NodeConfig) -> ServedNode:
        node = ServedNode(self.thread, config)
        self.nodes.append(node)
        return node.start()

    def three(self) -> list[ServedNode]:
        configs = [self.config(name) for name in "abc"]
        addresses = tuple(each.raft_address for each in configs)
        with ThreadPoolExecutor(3) as pool:
            nodes = list(pool.map(self.start, [replace(each, initial_cluster=addresses) for each in configs]))
        wait_until(lambda: all(len(each.node.members.configuration.voters) == 3 for each in nodes), "all vote")
        return nodes

    def newcomer(self, name: str, member: ServedNode) -> NodeConfig:
        config = self.config(name, initial_cluster_state="existing")
        return replace(config, initial_cluster=(config.raft_address, member.config.raft_address))


@pytest.fixture
def named(tmp_path: Path, free_port: Callable[[], int]) -> Iterator[Named]:
    with LoopThread() as thread:
        named = Named(thread, tmp_path, free_port)
        yield named
        for node in named.nodes:
            node.end()


@contextmanager
def waiting(named: Named, config: NodeConfig) -> Iterator[None]:
    """Run a node that is expected to wait for a cluster."""

    async def begin() -> asyncio.Task[None]:
        return asyncio.create_task(Server(config).start())

    async def end() -> None:
        starting.cancel()
        await asyncio.wait([starting])

    starting = named.thread.run(begin())
    try:
        yield
    finally:
        named.thread.run(end())


def listed(node: ServedNode) -> dict[str, pb.Member]:
    response = ClusterStub(node.channel).MemberList(pb.MemberListRequest(), timeout=CALL_SECONDS)
    return {member.name: member for member in response.members}


def add(node: ServedNode, config: NodeConfig, *, is_learner: bool = False) -> int:
    request = pb.MemberAddRequest(peerURLs=[str(config.peer_url)], isLearner=is_learner)
    return int(ClusterStub(node.channel).MemberAdd(request, timeout=CALL_SECONDS).member.ID)


def test_nodes_that_start_together_get_different_ids(named: Named) -> None:
    nodes = named.three()
    assert {name: member.ID for name, member in listed(nodes[0]).items()} == {
        each.config.name: each.node.node_id for each in nodes
    }
    assert sorted(each.node.node_id for each in nodes) == [1, 2, 3]


def test_status_shows_the_names(named: Named) -> None:
    with Client(named.start(named.config("a")).config.kv_address) as client:
        wait_until(lambda: client.status().members[0].name, "the name is on record")
        head, row, *_ = as_table(client.status()).splitlines()
    assert (head.split()[:2], row.split()[:2]) == (["ID", "NAME"], ["1", "a"])


def test_audit_log_has_the_id_that_the_node_got(named: Named, tmp_path: Path) -> None:
    node = named.start(named.config("a", audit_log=tmp_path / "audit"))
    node.put(b"key", b"value")
    node.stop()
    assert {json.loads(line)["node"] for line in (tmp_path / "audit").read_text().splitlines()} == {1}


def test_directory_keeps_its_id_and_adopts_the_name(named: Named) -> None:
    config = named.config("a")
    named.start(replace(config, node_id=7, name=None)).end()
    node = named.start(config)
    wait_until(lambda: "a" in listed(node), "the name is on record")
    assert listed(node)["a"].ID == 7


def test_added_learner_gets_its_id_and_can_be_promoted(named: Named) -> None:
    first = named.start(named.config("a"))
    add(first, named.config("never started"))
    config = named.newcomer("b", first)
    node_id = add(first, config, is_learner=True)
    assert named.start(config).node.node_id == node_id == 3
    assert listed(first)["b"].isLearner
    ClusterStub(first.channel).MemberPromote(pb.MemberPromoteRequest(ID=node_id), timeout=CALL_SECONDS)
    assert not listed(first)["b"].isLearner


def test_founder_stops_if_a_cluster_calls_it_by_any_id(named: Named) -> None:
    first = named.start(named.config("a"))
    config = named.config("b")
    alone = named.start(config)
    assert add(first, config) != alone.node.node_id
    wait_until(alone.node.failed.done, "the other cluster has called it")
    with pytest.raises(ClaimedByOtherCluster, match="meteora leave -i 2"):
        alone.stop()


def test_existing_cluster_refuses_a_node_that_was_not_added(named: Named) -> None:
    first = named.start(named.config("a"))
    with pytest.raises(JoinRefused, match="etcdctl member add"):
        named.start(named.newcomer("b", first))


def test_first_start_needs_the_own_address_in_the_list(named: Named) -> None:
    with pytest.raises(ConfigurationError, match="--initial-cluster lacks"):
        named.start(named.config("a", initial_cluster=(named.config("b").raft_address,)))


def test_removed_member_stays_out_until_it_is_added(named: Named) -> None:
    first, _, third = named.three()
    ClusterStub(first.channel).MemberRemove(pb.MemberRemoveRequest(ID=third.node.node_id), timeout=CALL_SECONDS)
    wait_until(third.node.removed.done, "it knows of its removal")
    third.stop()
    with pytest.raises(JoinRefused, match="no member was added"):
        named.start(third.config)
    assert add(first, third.config) == named.start(third.config).node.node_id == 4


def test_replacement_goes_on_after_a_stop_between_removal_and_admission(named: Named) -> None:
    first, _, third = named.three()
    former = third.node.node_id
    third.end()
    shutil.rmtree(third.config.data_directory)
    config = replace(third.config, initial_cluster_state="existing", auto_replace=True)

    async def start_until_removal() -> None:
        starting = asyncio.create_task(Server(config).start())
        while former in first.node.members.by_id:
            await asyncio.sleep(0)
        starting.cancel()
        await asyncio.wait([starting])

    named.thread.run(start_until_removal())
    assert named.start(config).node.node_id == 4


def test_auto_replace_lets_no_node_in_that_was_not_added(named: Named) -> None:
    config = replace(named.newcomer("b", named.start(named.config("a"))), auto_replace=True)
    with pytest.raises(JoinRefused, match="etcdctl member add"):
        named.start(config)


@pytest.mark.parametrize("advertises_it", [True, False])
def test_running_member_is_updated_and_then_restarted(named: Named, advertises_it: bool) -> None:
    moved, other, _ = named.three()
    url = named.url()
    request = pb.MemberUpdateRequest(ID=moved.node.node_id, peerURLs=[url])
    ClusterStub(other.channel).MemberUpdate(request, timeout=CALL_SECONDS)
    assert other.put(b"key", b"before").state == common_pb2.OK
    moved.stop()
    advertised = url if advertises_it else str(moved.config.peer_url)
    moved = named.start(replace(moved.config, name="moved", listen_peer_urls=(url,), advertise_peer_url=advertised))
    wait_until(lambda: "moved" in listed(moved), "it hears the leader, and has stated its name and address")
    assert listed(moved)["moved"].peerURLs == [url]


def with_peer_flag(config: NodeConfig, url: str | None) -> NodeConfig:
    """Return a member's settings under a new name, with a wildcard listener and `url` as what it advertises."""
    listener = f"http://0.0.0.0:{config.peer_url.address.port}"
    return replace(config, name="again", listen_peer_urls=(listener,), advertise_peer_url=url, has_etcd_flags=True)


@pytest.mark.parametrize("is_dropped", [False, True])
def test_flags_of_the_first_start_change_no_record(named: Named, is_dropped: bool) -> None:
    member, other, _ = named.three()
    member.stop()
    named.start(replace(with_peer_flag(member.config, None if is_dropped else named.url()), initial_cluster=()))
    wait_until(lambda: "again" in listed(other), "it has stated its name")
    assert listed(other)["again"].peerURLs == [str(member.config.peer_url)]


def test_new_member_reaches_a_leader_with_stale_flags(named: Named) -> None:
    first = named.start(named.config("a"))
    first.put(b"key", b"value")
    first.stop()
    again = named.start(with_peer_flag(first.config, named.url()))
    config = named.newcomer("b", first)
    add(again, config)
    assert named.start(config).get(b"key").value == b"value"


def test_member_that_was_updated_while_down_keeps_the_update(named: Named) -> None:
    member, other, _ = named.three()
    member.stop()
    url = named.url()
    request = pb.MemberUpdateRequest(ID=member.node.node_id, peerURLs=[url])
    ClusterStub(other.channel).MemberUpdate(request, timeout=CALL_SECONDS)
    stale = {"advertise_peer_url": named.url(), "has_etcd_flags": True}
    named.start(replace(member.config, name="again", listen_peer_urls=(url,), **stale))
    wait_until(lambda: "again" in listed(other), "it has stated its name")
    assert listed(other)["again"].peerURLs == [url]


def test_only_urls_with_https_speak_tls(named: Named) -> None:
    plain, secure = named.url(), named.url("https")
    urls = {"listen_client_urls": (plain, secure), "advertise_client_urls": (plain, secure)}
    node = named.start(named.config("a", **urls, auto_tls=True))
    assert listed(node)["a"].clientURLs == [plain, secure]
    assert node.tls.kv is not None
    trust = grpc.ssl_channel_credentials(node.tls.kv.certificates.current.cert_pem)
    with grpc.secure_channel(secure.removeprefix("https://"), trust) as channel:
        assert RaftServiceStub(channel).Status(common_pb2.Null(), timeout=CALL_SECONDS).state == common_pb2.OK


def unchecked_tls() -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    return context


def test_metrics_are_served_at_each_url(named: Named) -> None:
    config = named.config("a", listen_metrics_urls=(named.url(), named.url("https")), auto_tls=True)
    named.start(config)
    plain, secure = (url.address for url in config.metrics_listeners)
    for connection in (HTTPConnection(*plain), HTTPSConnection(*secure, context=unchecked_tls())):
        with closing(connection):
            connection.request("GET", "/metrics")
            assert connection.getresponse().status == 200


def negotiated(named: Named, context: ssl.SSLContext, **settings: Any) -> tuple[str, str]:
    """Return the cipher and the version that a client gets from a node with these settings."""
    config = named.config("a", listen_client_urls=(named.url("https"),), auto_tls=True, **settings)
    named.start(config)
    with closing(HTTPSConnection(config.kv_address, context=context)) as connection:
        connection.connect()
        return connection.sock.cipher()[:2]


def test_tls_keeps_to_the_given_version_and_suites(named: Named) -> None:
    suites = ("TLS_RSA_WITH_RC4_128_SHA", "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305")
    found = negotiated(named, unchecked_tls(), tls_max_version="TLS1.2", cipher_suites=suites)
    assert found == ("ECDHE-ECDSA-CHACHA20-POLY1305", "TLSv1.2")


def test_tls_below_the_minimum_version_is_refused(named: Named) -> None:
    context = unchecked_tls()
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    with pytest.raises(ssl.SSLError, match="PROTOCOL_VERSION"):
        negotiated(named, context, tls_min_version="TLS1.3")


def test_suites_that_no_node_uses_are_refused(named: Named) -> None:
    with pytest.raises(ConfigurationError, match="--cipher-suites contains no supported suite"):
        negotiated(named, unchecked_tls(), cipher_suites=("TLS_RSA_WITH_RC4_128_SHA",))


def restored(named: Named, names: str, restored_names: str) -> list[NodeConfig]:
    """Return the settings of a cluster, of whose directories some have a snapshot of etcd with the key `k`."""
    configs = [named.config(name) for name in names]
    for config in configs:
        if config.name in restored_names:
            file = BytesIO(snapshot_of(key=[put(2, b"k", b"v")]))
            place = {"node_id": 1, "kv_address": "0.0.0.0:5000", "raft_address": "0.0.0.0:7000"}
            restore_etcd_snapshot(file, config.data_directory, on_progress=lambda _: None, **place)
    return [replace(each, initial_cluster=tuple(each.raft_address for each in configs)) for each in configs]


def test_others_join_the_one_restored_member(named: Named) -> None:
    a, b = restored(named, "ab", "b")
    named.start(b)
    joined = named.start(a)
    wait_until(lambda: len(joined.node.members.configuration.voters) == 2, "both vote")
    assert {name: member.ID for name, member in listed(joined).items()} == {"b": 1, "a": 2}
    assert joined.get(b"k").value == b"v"


def test_first_start_after_a_restore_records_the_flags(named: Named) -> None:
    (config,) = restored(named, "a", "a")
    node = named.start(replace(config, has_etcd_flags=True))
    wait_until(lambda: "a" in listed(node), "it has stated its name")
    assert listed(node)["a"].peerURLs == [str(config.peer_url)]


def beside_etcd(config: NodeConfig) -> NodeConfig:
    (config.data_directory / ".member" / "snap").mkdir(parents=True)
    return config


def test_lone_node_founds_nothing_beside_etcds_data(named: Named) -> None:
    config = beside_etcd(named.config("a"))
    with pytest.raises(DataDirectoryError, match="will not bootstrap an empty cluster"):
        named.start(config)
    assert [each.name for each in config.data_directory.iterdir()] == [".member"]


def test_first_of_a_list_founds_nothing_beside_etcds_data(named: Named) -> None:
    a, b = restored(named, "ab", "")
    with waiting(named, b), pytest.raises(DataDirectoryError, match="will not bootstrap an empty cluster"):
        named.start(beside_etcd(a))


def test_no_node_founds_for_a_peer_with_etcds_data(named: Named, caplog: pytest.LogCaptureFixture) -> None:
    a, b = restored(named, "ab", "")
    with waiting(named, beside_etcd(b)), waiting(named, a):
        wait_until(lambda: "can only join a restored member" in caplog.text, "the first node has the refusal")
    assert "created a cluster" not in caplog.text


def test_restore_and_join_work_beside_etcds_data(named: Named) -> None:
    a, b = map(beside_etcd, restored(named, "ab", "b"))
    named.start(b)
    assert named.start(a).get(b"k").value == b"v"


def test_second_restored_member_does_not_start(named: Named) -> None:
    a, b = restored(named, "ab", "ab")
    named.start(a)
    with pytest.raises(DataDirectoryError, match=f"another one: {a.raft_address}. Restore on one member only"):
        named.start(b)


@pytest.mark.parametrize("is_original_up", [True, False])
def test_copy_of_a_restored_directory_does_not_start(named: Named, is_original_up: bool) -> None:
    a, b, c = restored(named, "abc", "a")
    shutil.copytree(a.data_directory, b.data_directory)
    original = named.start(a)
    if not is_original_up:
        named.start(c)
        original.end()
    with pytest.raises(DataDirectoryError, match="Restore on one member only"):
        named.start(b)


def test_lone_member_may_be_listed_by_another_address(named: Named) -> None:
    urls = named.url(), named.url()
    config = named.config("a", listen_peer_urls=urls)
    named.start(config).end()
    node = named.start(replace(config, initial_cluster=(urls[1].removeprefix("http://"),)))
    assert list(listed(node)) == ["a"]


def test_copy_of_a_running_member_does_not_start(named: Named) -> None:
    original, copy = named.config("a"), named.config("b")
    named.start(original).stop()
    shutil.copytree(original.data_directory, copy.data_directory)
    named.start(original)
    refusal = (
        f"is a copy of the directory of node 1, which runs at {original.raft_address}.*on its own, start it without -p"
    )
    with pytest.raises(DataDirectoryError, match=refusal):
        named.start(replace(copy, peer_raft_address=original.raft_address, initial_cluster_state=None))


def test_namesake_of_a_lost_member_waits_for_its_removal(named: Named, caplog: pytest.LogCaptureFixture) -> None:
    lost, _, leader = sorted(named.three(), key=lambda each: each.node.leads)
    lost_id = lost.node.node_id
    lost.end()
    shutil.rmtree(lost.config.data_directory)
    wait_until(lambda: not leader.node.leadership.hears(lost_id), "the member is silent")
    config = named.config(str(lost.config.name), peer_raft_address=leader.config.raft_address)
    with waiting(named, config):
        wait_until(lambda: f"is the name of node {lost_id}" in caplog.text, "the newcomer has the refusal")
    ClusterStub(leader.channel).MemberRemove(pb.MemberRemoveRequest(ID=lost_id), timeout=CALL_SECONDS)
    assert len(listed(named.start(config))) == 3


def test_namesake_of_a_running_member_joins(named: Named) -> None:
    first = named.start(named.config("a"))
    wait_until(lambda: "a" in listed(first), "the name is on record")
    config = replace(named.config("b", peer_raft_address=first.config.raft_address), name="a")
    assert named.start(config).node.node_id == 2
