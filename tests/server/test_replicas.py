"""Read replicas: nodes that join with `--learner`, and clients that prefer them."""

import asyncio
import shutil
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from meteora.client import AsyncClient, Client
from meteora.config import NodeConfig
from meteora.errors import ConfigurationError, Corruption, JoinRefused
from meteora.server.assembly import Server
from meteora.server.membership.joining import join, join_request
from meteora.transport.dialler import Dialler
from tests.polling import wait_until
from tests.server.served import LoopThread, ServedCluster, ServedNode, config_of, served_cluster, served_node


@pytest.fixture
def leader(tmp_path: Path, free_port: Callable[[], int], loop_thread: LoopThread) -> Iterator[ServedNode]:
    with served_node(loop_thread, config_of(tmp_path, free_port, 1)) as node:
        wait_until(lambda: node.node.leads, "the founder leads")
        yield node


@pytest.fixture
def joining(tmp_path: Path, free_port: Callable[[], int], leader: ServedNode) -> NodeConfig:
    return config_of(tmp_path, free_port, 2, peer_raft_address=leader.config.raft_address, learner=True)


@pytest.fixture
def replica(leader: ServedNode, joining: NodeConfig) -> Iterator[ServedNode]:
    with served_node(leader.thread, joining) as node:
        wait_until(lambda: node.node.opening.is_open, "the replica has caught up")
        yield node


def stays_learner(leader: ServedNode) -> bool:
    members = leader.node.members
    return members.configuration.learners == {2} and not members.by_id[2].promote


def served_by(node: ServedNode) -> Counter[str]:
    """Return the number of answered calls by method."""

    async def count(server: Server) -> Counter[str]:
        calls = server.ports.kv.call_counts
        return Counter({path.rpartition("/")[2]: each.ok for path, each in calls.items() if each.ok})

    return node.run(count)


def test_a_replica_is_never_promoted(leader: ServedNode, replica: ServedNode) -> None:
    assert stays_learner(leader)


def test_an_announced_node_can_join_as_a_replica(leader: ServedNode, joining: NodeConfig) -> None:
    with Client(leader.config.kv_address) as client:
        client.add_member(2, joining.raft_address)
    with served_node(leader.thread, joining):
        assert stays_learner(leader)


def test_a_replica_that_moves_keeps_its_role(
    leader: ServedNode, replica: ServedNode, free_port: Callable[[], int]
) -> None:
    replica.end()
    moved = replace(replica.config, kv_port=free_port(), learner=False)
    with served_node(leader.thread, moved):
        wait_until(lambda: leader.node.members.by_id[2].kv_address == moved.kv_address, "the address is recorded")
        assert stays_learner(leader)


def test_a_voter_with_the_option_warns(
    leader: ServedNode, joining: NodeConfig, caplog: pytest.LogCaptureFixture
) -> None:
    with served_node(leader.thread, replace(joining, learner=False)) as node:
        wait_until(lambda: 2 in node.node.members.configuration.voters, "the node votes")
    with served_node(leader.thread, joining):
        wait_until(lambda: "is a voter despite --learner" in caplog.text, "the node has warned")


def test_a_replica_founds_no_cluster(tmp_path: Path, free_port: Callable[[], int], loop_thread: LoopThread) -> None:
    config = config_of(tmp_path, free_port, 1, learner=True)
    with pytest.raises(ConfigurationError, match="set -p"), served_node(loop_thread, config):
        pass


def test_reads_go_to_the_replica_and_writes_to_the_leader(leader: ServedNode, replica: ServedNode) -> None:
    with Client(leader.config.kv_address, prefer=replica.config.kv_address, timeout_seconds=60) as client:
        with client.watch("key") as changes:
            client.put("key", "value")
            assert next(changes).key == "key"
            assert (len(leader.node.watches), len(replica.node.watches)) == (0, 1)
        assert client.get("key") == b"value"
        assert [entry.text for entry in client.entries("k")] == ["value"]
        assert list(client.export()) == [(b"key", b"value")]
        assert list(client.backup())
    reads = {"Get", "Range", "Export", "Backup"}
    wait_until(lambda: reads <= set(served_by(replica)), "the replica has counted the reads")
    assert set(served_by(leader)) & {"Put", *reads} == {"Put"}
    assert replica.node.counts.backup_sent_at > leader.node.counts.backup_sent_at == 0


def test_batches_of_reads_go_to_the_replica(leader: ServedNode, replica: ServedNode) -> None:
    async def read_own_writes() -> None:
        async with AsyncClient(
            leader.config.kv_address, prefer=replica.config.kv_address, timeout_seconds=60
        ) as client:
            for value in (b"1", b"2", b"3"):
                await client.put("key", value)
                assert await asyncio.gather(client.get("key"), client.get("key")) == [value, value]

    asyncio.run(read_own_writes())
    assert served_by(replica)["Batch"] > served_by(leader)["Batch"] + served_by(leader)["Get"] == 0


def test_reads_and_watches_outlast_the_replica(leader: ServedNode, replica: ServedNode) -> None:
    with (
        Client(leader.config.kv_address, prefer=replica.config.kv_address, timeout_seconds=60) as client,
        client.watch("key") as changes,
    ):
        client.put("key", "1")
        next(changes)
        replica.end()
        revision = client.put("key", "2")
        assert client.get("key") == b"2"
        assert next(changes).revision == revision


# A replaced member keeps its role


def wiped(member: ServedNode, **settings: bool) -> NodeConfig:
    """End a node, delete its data, and return the settings with which it replaces itself."""
    member.end()
    shutil.rmtree(member.config.data_directory)
    return replace(member.config, auto_replace=True, **settings)


def test_replaced_replica_stays_one_without_the_option(leader: ServedNode, replica: ServedNode) -> None:
    with served_node(leader.thread, wiped(replica, learner=False)):
        assert stays_learner(leader)


def test_damaged_replica_stays_one_without_the_option(leader: ServedNode, replica: ServedNode) -> None:
    replica.end()
    server = Server(replace(replica.config, auto_replace=True, learner=False), damage=Corruption("a flipped bit"))
    leader.thread.run(server.start())
    leader.thread.run(server.stop())
    assert (stays_learner(leader), len(leader.node.members.removed)) == (True, 1)


def test_role_outlasts_a_stop_between_removal_and_admission(leader: ServedNode, replica: ServedNode) -> None:
    config = wiped(replica, learner=False)

    async def start_until_removal() -> None:
        starting = asyncio.create_task(Server(config).start())
        while 2 in leader.node.members.by_id:
            await asyncio.sleep(0)
        starting.cancel()
        await asyncio.wait([starting])

    leader.thread.run(start_until_removal())
    with served_node(leader.thread, config):
        assert stays_learner(leader)


def test_leader_keeps_the_role_for_a_node_without_a_trial(leader: ServedNode, replica: ServedNode) -> None:
    request = join_request(wiped(replica, learner=False), instance_id=7)
    request.replaces = True
    leader.thread.run(join(Dialler(), [leader.config.raft_address], request))
    assert stays_learner(leader)


def test_replaced_voter_votes_despite_the_option(tmp_path: Path, free_port: Callable[[], int]) -> None:
    with served_cluster(tmp_path, free_port, 3) as cluster:
        third = cluster.nodes[2]
        with served_node(third.thread, wiped(third, learner=True)) as successor:
            wait_until(ServedCluster([*cluster.nodes[:2], successor]).is_whole, "three voters again")


def test_advice_for_a_lost_replica_names_its_role(leader: ServedNode, replica: ServedNode) -> None:
    config = replace(wiped(replica, learner=False), auto_replace=False)
    with pytest.raises(JoinRefused, match=r"meteora leave -i 2.*pass --learner"):
        leader.thread.run(Server(config).start())
