"""A restore causes no split brain, and a new cluster does not merge with another one."""

import shutil
import socket
from dataclasses import replace

import pytest

from meteora.addresses import parse_address
from meteora.errors import DataDirectoryError, JoinRefused
from meteora.server.membership.founding import ask_peers
from meteora.transport.dialler import Dialler
from tests.polling import wait_until
from tests.server.test_named_members import add, beside_etcd, listed, named, restored, waiting

__all__ = ["named"]

# A second cluster


@pytest.mark.parametrize("is_copy", [False, True], ids=["restore", "copy"])
@pytest.mark.parametrize("option", ["-p", "--initial-cluster"])
def test_second_restored_node_starts_only_alone(named, option, is_copy):
    configs = restored(named, "ab", "a" if is_copy else "ab")
    a, b = (replace(each, node_id=1, initial_cluster_state=None) for each in configs)
    if is_copy:
        shutil.copytree(a.data_directory, b.data_directory)
    alone = replace(b, initial_cluster=())
    named.start(a)
    with pytest.raises(DataDirectoryError, match=f"{a.raft_address}.*start it without -p and --initial-cluster"):
        named.start(replace(alone, peer_raft_address=a.raft_address) if option == "-p" else b)
    assert named.start(alone).get(b"k").value == b"v"


def refused_pair(named):
    """Return the settings of two stopped, restored nodes. The second one was refused beside the first."""
    a, b = restored(named, "ab", "ab")
    first = named.start(a)
    with pytest.raises(DataDirectoryError):
        named.start(b)
    first.end()
    return a, b


def test_refusal_lasts_while_the_other_cluster_is_down(named):
    a, b = refused_pair(named)
    with pytest.raises(DataDirectoryError, match=f"{a.raft_address} .found at an earlier start"):
        named.start(b)


@pytest.mark.long
def test_joining_node_does_not_end_the_refusal(named):
    """An empty node tries to join while the refused one waits for the answer of a silent host."""
    a, b = refused_pair(named)
    empty = named.config("c", initial_cluster_state=None, peer_raft_address=b.raft_address)
    with socket.create_server(parse_address(a.raft_address)), waiting(named, empty):
        for _ in range(2):
            with pytest.raises(DataDirectoryError, match="found at an earlier start"):
                named.start(b)


def test_start_without_peers_ends_the_refusal(named):
    _, b = refused_pair(named)
    named.start(replace(b, initial_cluster=())).end()
    assert named.start(b).get(b"k").value == b"v"


def test_emptied_peer_ends_the_refusal(named):
    a, b = refused_pair(named)
    shutil.rmtree(a.data_directory)
    with waiting(named, a):
        wait_until(lambda: named.thread.run(ask_peers(Dialler(), b)), "the empty node answers")
        assert named.start(b).get(b"k").value == b"v"


def test_announced_member_does_not_hide_a_second_cluster(named):
    a, b, c = restored(named, "abc", "ab")
    second = named.start(b)
    add(second, c)
    second.end()
    named.start(a)
    with pytest.raises(DataDirectoryError, match="a cluster of its own"):
        named.start(b)


def test_node_tells_a_copy_from_its_own_other_address(named):
    """With a state, as for copies that start together, only the check with an open Raft port can find the copy."""
    a, b = (replace(each, initial_cluster=(), initial_cluster_state="new") for each in restored(named, "ab", "a"))
    shutil.copytree(a.data_directory, b.data_directory)
    alias = f"localhost:{a.raft_address.rpartition(':')[2]}"
    named.start(replace(a, peer_raft_address=alias))
    with pytest.raises(DataDirectoryError, match="a cluster of its own"):
        named.start(replace(b, peer_raft_address=alias))


# A new node of another cluster


def pair(named):
    """Return the settings under `meteora etcd` of a restored member and an empty node, with the same list."""
    return [replace(each, has_etcd_flags=True) for each in restored(named, "ab", "a")]


@pytest.mark.parametrize("auto_replace", [False, True])
@pytest.mark.parametrize(
    ("difference", "cause"),
    [
        ({"cluster_token": "production"}, "a different --initial-cluster-token"),
        ({"initial_cluster": ()}, "does not list this node"),
    ],
    ids=["token", "list"],
)
def test_unexpected_node_joins_only_after_member_add(named, difference, cause, auto_replace):
    a, b = pair(named)
    member, b = named.start(replace(a, **difference)), replace(b, auto_replace=auto_replace)
    with pytest.raises(JoinRefused, match=f"{cause}.*etcdctl member add"):
        named.start(b)
    assert len(listed(member)) == 1
    assert add(member, b) == named.start(b).node.node_id


def test_new_node_joins_the_cluster_that_expects_it(named):
    other = named.start(named.config("other", has_etcd_flags=True))
    a, b = pair(named)
    named.start(a)
    joined = named.start(replace(b, initial_cluster=(other.config.raft_address, *b.initial_cluster)))
    assert joined.get(b"k").value == b"v"


@pytest.mark.parametrize("native", ["member", "newcomer"])
def test_meteora_start_compares_no_token_or_list(named, native):
    a, b = pair(named)
    named.start(replace(a, initial_cluster=(), has_etcd_flags=native != "member"))
    assert named.start(replace(b, has_etcd_flags=native != "newcomer")).get(b"k").value == b"v"


def test_node_beside_etcds_data_joins_despite_a_stale_list(named):
    a, b = pair(named)
    named.start(replace(a, initial_cluster=()))
    assert named.start(beside_etcd(b)).get(b"k").value == b"v"


def test_member_replaces_itself_despite_another_token(named):
    configs = [replace(each, has_etcd_flags=True) for each in restored(named, "abc", "a")]
    first, _, lost = map(named.start, configs)
    wait_until(lambda: len(first.node.members.configuration.voters) == 3, "all vote")
    lost.end()
    shutil.rmtree(lost.config.data_directory)
    assert named.start(replace(lost.config, cluster_token="stale", auto_replace=True)).node.node_id == 4
