"""`meteora status` tells a member that is down from one whose KV address only others can reach."""

import pytest

from meteora import Client
from meteora.cli.cluster import as_table
from tests.polling import wait_until
from tests.server.served import PATIENCE_SECONDS, LoopThread, config_of, served_node


@pytest.fixture
def hidden(tmp_path, free_port):
    """A read replica that advertises a port without a listener, and a client of its leader."""
    first = config_of(tmp_path, free_port, 1)
    urls = (f"http://127.0.0.1:{free_port()}",)
    second = config_of(
        tmp_path, free_port, 2, peer_raft_address=first.raft_address, learner=True, advertise_client_urls=urls
    )
    with (
        LoopThread() as thread,
        served_node(thread, first),
        served_node(thread, second) as node,
        Client(first.kv_address, timeout_seconds=PATIENCE_SECONDS) as client,
    ):
        wait_until(lambda: [each.is_up for each in client.status().members] == [True, True], "both nodes are up")
        yield node, client


def test_member_that_only_peers_reach_keeps_its_role(hidden):
    _, client = hidden
    *_, row, note = as_table(client.status()).splitlines()
    assert row.split()[:2] == ["2", "learner"]
    assert note.startswith("Node 2 is up, but not reachable from here")


def test_status_names_the_cause(hidden):
    _, client = hidden
    status = client.status()
    assert [bool(each.failure) for each in status.members] == [False, True]
    assert status.members[1].failure in as_table(status)


def test_announced_member_is_not_down(hidden, free_port):
    _, client = hidden
    client.add_member(3, f"127.0.0.1:{free_port()}")
    assert "Node 3 was added, and has not joined yet" in as_table(client.status())


def test_stopped_member_is_down(hidden):
    node, client = hidden
    node.end()
    wait_until(lambda: "Node 2 is down" in as_table(client.status()), "the status calls node 2 down")
