"""Read replicas: nodes that join with `--learner`, and clients that prefer them."""

import asyncio
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from meteora.client import AsyncClient, Client
from meteora.config import NodeConfig
from meteora.errors import ConfigurationError
from meteora.server.assembly import Server
from tests.server.served import LoopThread, ServedNode, config_of, served_node, wait_until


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
        calls = server.kv_server.call_counts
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
        wait_until(lambda: "votes despite --learner" in caplog.text, "the node has warned")


def test_a_replica_founds_no_cluster(tmp_path: Path, free_port: Callable[[], int], loop_thread: LoopThread) -> None:
    config = config_of(tmp_path, free_port, 1, learner=True)
    with pytest.raises(ConfigurationError, match="give -p"), served_node(loop_thread, config):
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
