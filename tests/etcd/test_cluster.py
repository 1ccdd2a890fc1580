"""etcd's Cluster service by what its clients rely on. M: members and maintenance."""

import json
import urllib.request
from dataclasses import replace

import grpc
import pytest

from meteora.errors import JoinRefused
from meteora.features import SUPPORTED_LEVEL
from meteora.pb import common_pb2, peer_pb2
from meteora.pb.etcd import rpc_pb2 as pb
from meteora.pb.etcd.rpc_pb2_grpc import ClusterStub
from tests.etcd.test_kv import refusal
from tests.polling import wait_until
from tests.server.served import CALL_SECONDS, Protection, config_of, served_cluster, served_node

NO_MEMBER = ("NOT_FOUND", "etcdserver: member not found")
BAD_URLS = ("INVALID_ARGUMENT", "etcdserver: given member URLs are invalid")


class Members:
    """The service at one node."""

    def __init__(self, node):
        self.stub = ClusterStub(node.channel)

    def list(self):
        return self.stub.MemberList(pb.MemberListRequest(linearizable=True), timeout=CALL_SECONDS)

    def add(self, *urls, **fields):
        return self.stub.MemberAdd(pb.MemberAddRequest(peerURLs=urls, **fields), timeout=CALL_SECONDS)

    def remove(self, node_id):
        return self.stub.MemberRemove(pb.MemberRemoveRequest(ID=node_id), timeout=CALL_SECONDS)

    def update(self, node_id, *urls):
        return self.stub.MemberUpdate(pb.MemberUpdateRequest(ID=node_id, peerURLs=urls), timeout=CALL_SECONDS)

    def promote(self, node_id):
        return self.stub.MemberPromote(pb.MemberPromoteRequest(ID=node_id), timeout=CALL_SECONDS)


@pytest.fixture
def members(cluster):
    """By a follower, which forwards changes. Members that a test has announced are removed after it."""
    members = Members(cluster.followers[0])
    yield members
    for each in members.list().members:
        if not each.name:
            members.remove(each.ID)


def url_of(address):
    return f"{Protection.current.scheme}://{address}"


def test_members_are_listed_where_clients_reach_them(members, cluster):
    response = members.list()
    assert [(each.ID, list(each.clientURLs), list(each.peerURLs), each.isLearner) for each in response.members] == [
        (each.config.node_id, [url_of(each.config.kv_address)], [url_of(each.config.raft_address)], False)
        for each in cluster.nodes
    ]
    assert all(each.name for each in response.members)


@pytest.mark.parametrize("address", ["0.0.0.0", "[::]"])
def test_no_member_is_listed_at_a_wildcard_address(tmp_path, free_port, address):
    with served_cluster(tmp_path, free_port, 1, advertise_address=address) as cluster:
        (node,) = cluster.nodes
        port = node.config.kv_port
        with grpc.insecure_channel(f"localhost:{port}") as channel:
            (member,) = ClusterStub(channel).MemberList(pb.MemberListRequest(), timeout=CALL_SECONDS).members
        assert list(member.clientURLs) == [f"http://localhost:{port}"]
        with urllib.request.urlopen(f"http://localhost:{port}/v3/cluster/member/list", b"") as response:
            assert json.load(response)["members"][0]["clientURLs"] == [f"http://localhost:{port}"]
        assert list(member.peerURLs) == [f"http://localhost:{node.config.raft_port}"]


def test_headers_of_the_cluster_service_have_no_revision(members, cluster):
    header = members.list().header
    assert (header.revision, header.member_id) == (0, cluster.followers[0].config.node_id)
    assert header.cluster_id


def test_added_member_is_announced_until_it_starts(members):
    response = members.add("http://127.0.0.1:22399", isLearner=True)
    assert response.member in response.members
    assert (response.member.name, list(response.member.clientURLs), response.member.isLearner) == ("", [], True)
    assert list(response.member.peerURLs) == [url_of("127.0.0.1:22399")]
    assert members.list().members == response.members


def test_added_node_joins_under_its_id(members, cluster, tmp_path, free_port):
    config = config_of(tmp_path, free_port, 4, peer_raft_address=cluster.leader.config.raft_address)
    assert config.node_id == members.add(f"http://{config.raft_address}").member.ID
    with served_node(cluster.nodes[0].thread, config):
        wait_until(lambda: config.node_id in cluster.leader.node.members.configuration.voters, "it votes")
        assert [each.name for each in members.list().members if config.node_id == each.ID] == ["node-4"]
        members.remove(config.node_id)


def test_malformed_urls_are_refused(members):
    assert refusal(members.add, "127.0.0.1:22399") == BAD_URLS
    assert refusal(members.add, "http://127.0.0.1") == BAD_URLS
    assert refusal(members.add, "http://127.0.0.1:22399/path") == BAD_URLS
    assert refusal(members.add) == BAD_URLS
    assert refusal(members.update, 1, "http://") == BAD_URLS


def test_changes_of_an_unknown_member_are_refused(members):
    assert refusal(members.remove, 99) == NO_MEMBER
    assert refusal(members.update, 99, "http://127.0.0.1:22399") == NO_MEMBER
    assert refusal(members.promote, 99) == NO_MEMBER


def test_address_of_another_member_is_refused(members, cluster):
    address = f"http://{cluster.nodes[0].config.raft_address}"
    expected = ("FAILED_PRECONDITION", "etcdserver: Peer URLs already exists")
    assert refusal(members.add, address) == expected
    assert refusal(members.update, 2, address) == expected


def test_learner_is_promoted_only_once_it_has_started(members):
    node_id = members.add("http://127.0.0.1:22399", isLearner=True).member.ID
    code = "FAILED_PRECONDITION"
    assert refusal(members.promote, node_id) == (
        code,
        "etcdserver: can only promote a learner member which is in sync with leader",
    )
    assert refusal(members.promote, 1) == (code, "etcdserver: can only promote a learner member")


def test_address_of_an_announced_member_can_change(members):
    node_id = members.add("http://127.0.0.1:22399").member.ID
    response = members.update(node_id, "http://127.0.0.1:22398")
    assert [list(each.peerURLs) for each in response.members if node_id == each.ID] == [[url_of("127.0.0.1:22398")]]
    assert members.list().members == response.members


def join(cluster, node_id, raft_address):
    """Ask to join for a node that never runs."""
    address = common_pb2.NodeAddress(kv_address=raft_address, raft_address=raft_address)
    request = peer_pb2.JoinReq(node_id=node_id, address=address, instance_id=7, level=SUPPORTED_LEVEL)
    cluster.leader.peer.Join(request, timeout=CALL_SECONDS)


@pytest.fixture
def silent(members, cluster, free_port):
    """The id of a member that has joined, and is down before it has caught up."""
    port = free_port()
    join(cluster, port, f"127.0.0.1:{port}")
    yield port
    members.remove(port)


def test_started_member_is_a_learner_until_it_votes(members, silent):
    assert [each.ID for each in members.list().members if each.name and each.isLearner] == [silent]


def test_promotion_is_answered_once_the_member_votes(members, cluster, tmp_path, free_port):
    config = config_of(tmp_path, free_port, 4, peer_raft_address=cluster.leader.config.raft_address)
    node_id = members.add(f"http://{config.raft_address}", isLearner=True).member.ID
    with served_node(cluster.nodes[0].thread, replace(config, node_id=node_id)):
        assert not any(each.isLearner for each in members.promote(node_id).members)
        assert not any(each.isLearner for each in Members(cluster.leader).list().members)
        members.remove(node_id)


def test_node_at_an_announced_address_is_told_its_id(members, cluster, tmp_path, free_port):
    config = config_of(tmp_path, free_port, 77, peer_raft_address=cluster.leader.config.raft_address)
    node_id = members.add(f"http://{config.raft_address}").member.ID
    with pytest.raises(JoinRefused, match=f"with -i {node_id}"), served_node(cluster.nodes[0].thread, config):
        pass


def test_newcomer_waits_while_a_member_has_its_address(cluster):
    code, details = refusal(join, cluster, 77, cluster.nodes[1].config.raft_address)
    assert code == "UNAVAILABLE"
    assert "meteora leave -i 2" in details


def test_announced_member_takes_no_address_of_another(members, cluster, free_port):
    node_id = members.add(f"http://127.0.0.1:{free_port()}").member.ID
    assert "meteora leave -i 2" in refusal(join, cluster, node_id, cluster.nodes[1].config.raft_address)[1]


def test_address_of_a_member_that_is_down_can_change(members, silent, free_port):
    url = url_of(f"127.0.0.1:{free_port()}")
    members.update(silent, url)
    assert members.list().members[-1].peerURLs == [url]


def test_last_member_stays(tmp_path, free_port):
    with served_cluster(tmp_path, free_port, 1) as cluster:
        (node,) = cluster.nodes
        assert refusal(Members(node).remove, 1) == (
            "FAILED_PRECONDITION",
            "etcdserver: re-configuration failed due to not enough started members",
        )
