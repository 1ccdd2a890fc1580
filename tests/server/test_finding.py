"""Members that come back at other addresses, all at once, find one another; and no other cluster's nodes."""

import asyncio
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import replace
from itertools import count
from pathlib import Path
from typing import Any

import pytest

from meteora.config import NodeConfig
from meteora.pb import common_pb2, peer_pb2
from meteora.server.membership import finding
from meteora.server.membership.finding import PeerSearch, meet_client
from meteora.transport.dialler import Dialler
from tests.certificates import Authority
from tests.polling import wait_until
from tests.server.served import LoopThread, ServedCluster, ServedNode, config_of, served_cluster, served_node

Told = Callable[[list[NodeConfig]], list[NodeConfig]]


@pytest.fixture(autouse=True)
def quick(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(finding, "FIRST_PAUSE_SECONDS", 0.1)
    monkeypatch.setattr(finding, "MAX_PAUSE_SECONDS", 0.2)


def told_by_peer(configs: list[NodeConfig]) -> list[NodeConfig]:
    """The first node is told nothing, and the others of the first (-p)."""
    first, *others = (replace(config, peer_raft_address=None) for config in configs)
    return [first, *(replace(other, peer_raft_address=first.raft_address) for other in others)]


def told_by_list(configs: list[NodeConfig]) -> list[NodeConfig]:
    """All nodes have the new list (--initial-cluster)."""
    addresses = tuple(config.raft_address for config in configs)
    return [replace(config, peer_raft_address=None, initial_cluster=addresses) for config in configs]


def moved(configs: list[NodeConfig], free_port: Callable[[], int]) -> list[NodeConfig]:
    return [replace(config, raft_port=free_port(), kv_port=free_port()) for config in configs]


def addresses_known_to(served: ServedNode) -> dict[int, tuple[str, str]]:
    return {each: (member.kv_address, member.raft_address) for each, member in served.node.members.by_id.items()}


def ensure_found(configs: list[NodeConfig]) -> None:
    """Start the nodes together: each gets the addresses of all on record, and they serve."""
    expected = {config.node_id: (config.kv_address, config.raft_address) for config in configs}
    with LoopThread() as thread, ExitStack() as running:
        nodes = [running.enter_context(served_node(thread, config)) for config in configs]
        wait_until(
            lambda: all(addresses_known_to(each) == expected for each in nodes), "the new addresses are on record"
        )
        wait_until(ServedCluster(nodes).is_whole, "they have a leader")
        assert nodes[0].put(b"key", b"value").state == common_pb2.OK


@pytest.mark.parametrize("told", [told_by_peer, told_by_list])
def test_members_that_all_have_new_addresses_find_one_another(
    told: Told, tmp_path: Path, free_port: Callable[[], int]
) -> None:
    with served_cluster(tmp_path, free_port, 3) as cluster:
        assert cluster.leader.put(b"key", b"value").state == common_pb2.OK
        configs = [each.config for each in cluster.nodes]
    ensure_found(told(moved(configs, free_port)))


def test_members_find_one_another_by_tls(tmp_path: Path, free_port: Callable[[], int]) -> None:
    authority = Authority(tmp_path)
    pair = authority.issue("peer", "127.0.0.1")
    secure: dict[str, Any] = {
        "peer_cert_file": pair.cert,
        "peer_key_file": pair.key,
        "peer_trusted_ca_file": authority.ca,
    }
    with served_cluster(tmp_path, free_port, 2, **secure) as cluster:
        configs = [each.config for each in cluster.nodes]
    ensure_found(told_by_peer(moved(configs, free_port)))


# The value of an answer

PLACES = (f"new:{port}" for port in count(1))
"""Each for one question."""


def is_believed(served: ServedNode, reply: peer_pb2.MeetReply | None) -> bool:
    """Whether a node that misses all its peers takes one to be where this is the answer."""
    place = next(PLACES)

    async def ask(address: str, _request: peer_pb2.MeetReq) -> peer_pb2.MeetReply | None:
        return reply if address == place else None

    async def look(_server: object) -> bool:
        node = served.node
        await PeerSearch(node, 1, [place], node.peer_addresses.keys, ask).look()
        return place in node.peer_addresses.values()

    return served.run(look)


@pytest.mark.parametrize(
    "reply",
    [
        pytest.param(None, id="nobody"),
        pytest.param(peer_pb2.MeetReply(instance_id=7), id="a node in no cluster"),
        pytest.param(peer_pb2.MeetReply(cluster_id=2, node_id=2, instance_id=7), id="another cluster"),
        pytest.param(peer_pb2.MeetReply(cluster_id=1, node_id=9, instance_id=7), id="no member"),
    ],
)
def test_only_a_member_of_the_cluster_is_found(leaderless: ServedNode, reply: peer_pb2.MeetReply | None) -> None:
    assert not is_believed(leaderless, reply)


def test_another_data_directory_with_the_id_of_a_member_is_not_found(three: ServedCluster) -> None:
    assert not is_believed(three.nodes[0], peer_pb2.MeetReply(cluster_id=1, node_id=2, instance_id=7))


def test_a_member_whose_data_directory_is_not_on_record_is_found_by_its_id(leaderless: ServedNode) -> None:
    assert is_believed(leaderless, peer_pb2.MeetReply(cluster_id=1, node_id=2, instance_id=7))


def test_search_drops_an_address_that_no_peer_uses(leaderless: ServedNode) -> None:
    """The first addresses that a clone's members use lead to the original cluster."""
    used, asked = ["original:1"], []
    has_asked = asyncio.Event()

    async def ask(address: str, _request: peer_pb2.MeetReq) -> peer_pb2.MeetReply | None:
        asked.append(address)
        if address == "original:1":
            used[0] = "clone:1"
        elif address == "clone:1":
            has_asked.set()
        return peer_pb2.MeetReply(cluster_id=1, raft_addresses=used) if address == "peer:1" else None

    async def search(_server: object) -> None:
        async with asyncio.TaskGroup() as tasks:
            running = tasks.create_task(PeerSearch(leaderless.node, 1, ["peer:1"], lambda: [2], ask).run())
            await has_asked.wait()
            running.cancel()

    leaderless.run(search)
    assert asked.count("original:1") == 1


def test_another_cluster_at_the_address_of_a_member_is_logged(
    leaderless: ServedNode, alone: ServedNode, caplog: pytest.LogCaptureFixture
) -> None:
    async def look(_server: object) -> None:
        ask = meet_client(Dialler())
        await PeerSearch(leaderless.node, 1, [alone.config.raft_address], lambda: [2], ask).look()

    leaderless.run(look)
    assert "another cluster responds at a member's address" in caplog.text
    assert "this node is out of date" in caplog.text
    assert f"address={alone.config.raft_address}" in caplog.text


def test_a_lone_member_warns_that_it_joins_no_other_cluster(
    tmp_path: Path,
    free_port: Callable[[], int],
    caplog: pytest.LogCaptureFixture,
) -> None:
    with served_cluster(tmp_path / "own", free_port, 1) as cluster:
        config = cluster.nodes[0].config
    later = config_of(tmp_path / "later", free_port, 1)
    told = replace(config, peer_raft_address=later.raft_address)
    with LoopThread() as thread, served_node(thread, told), served_node(thread, later):
        wait_until(
            lambda: f"keep its data, and stop the old member address={told.peer_raft_address}" in caplog.text,
            "the node has found the other cluster",
        )


def test_a_member_tells_only_members_where_it_reaches_the_others(leaderless: ServedNode) -> None:
    assert leaderless.peer.Meet(peer_pb2.MeetReq(cluster_id=1)).raft_addresses
    assert not leaderless.peer.Meet(peer_pb2.MeetReq()).raft_addresses
