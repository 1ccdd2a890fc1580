"""Old copies of a majority elect a leader, and then meet the newest copy: a node stops, and names the way out."""

import shutil

import pytest

from meteora.client import Client
from meteora.embedded.process import stop_all
from tests.cluster.processes import START_SECONDS, ClusterProcesses
from tests.polling import wait_until

LOST_WRITES = 30


def write(cluster: ClusterProcesses, count: int) -> None:
    with Client(cluster.endpoints, timeout_seconds=START_SECONDS) as client:
        for number in range(count):
            client.put(f"key{number}", "value")


@pytest.fixture
def cluster(tmp_path, free_port):
    cluster = ClusterProcesses(tmp_path, [free_port() for _ in range(6)], "--heartbeat-seconds", "0.05")
    try:
        yield cluster.start()
    finally:
        cluster.end()


@pytest.mark.parametrize("new_writes", [1, 2 * LOST_WRITES], ids=["shorter log", "longer log"])
def test_second_history_stops_a_node_with_advice(tmp_path, cluster, new_writes):
    *old, newest = cluster.nodes
    stop_all(cluster.nodes)
    for node in old:
        shutil.copytree(node.data_directory, node.data_directory.with_name("copy"))
    write(cluster.start_again(), LOST_WRITES)
    wait_until(cluster.have_converged, "all nodes have the writes", START_SECONDS)
    stop_all(cluster.nodes)
    # A copy lacks the promises of its last second.
    (newest.data_directory / "promises").unlink()
    for node in old:
        shutil.rmtree(node.data_directory)
        node.data_directory.with_name("copy").rename(node.data_directory)
        node.start()
    # The second history needs a later term than the first, as after a few elections.
    write(cluster, 1)
    for _ in range(3):
        with Client(cluster.endpoints, timeout_seconds=START_SECONDS) as client:
            client.transfer(3 - cluster.leader())
    write(cluster, new_writes)

    newest.start()

    wait_until(lambda: not all(node.is_running for node in cluster.nodes), "a node stops", START_SECONDS)
    stopped = next(node for node in cluster.nodes if not node.is_running)
    assert stopped.wait() == 1
    assert "its log ends at entry" in stopped.output_since_start
    assert "recover exactly one" in stopped.output.splitlines()[-1]
