"""etcd's statuses for errors of requests."""

import grpc
import pytest

from meteora.errors import NotApplied, NotRead
from meteora.server.requests.etcd_errors import status_of


def test_read_without_an_answer_of_the_disk_is_a_time_out():
    status = (grpc.StatusCode.UNAVAILABLE, "etcdserver: request timed out")
    assert status_of({}, NotRead("the disk did not respond in time")) == status


@pytest.mark.parametrize(
    ("message", "text"),
    [
        ("no answer in time (the leader is node 2): try again", "request timed out"),
        ("no leader: a majority of the members can't be reached", "no leader"),
        ("the node is stopping: try another one", "no leader"),
        ("another membership change is still in progress", "another membership change is still in progress"),
    ],
)
def test_only_a_node_without_a_leader_says_no_leader(message, text):
    assert status_of({}, NotApplied(message)) == (grpc.StatusCode.UNAVAILABLE, f"etcdserver: {text}")
