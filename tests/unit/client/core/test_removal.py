import pytest

from meteora.client.core.removal import Removal
from meteora.pb import common_pb2, raft_pb2

BEFORE = raft_pb2.NodeStatusReply(members=[raft_pb2.Member(id=2, instance_id=20), raft_pb2.Member(id=3)])
GONE = raft_pb2.ChangeReply(state=common_pb2.NOT_FOUND)


def removing(node_id: int, instance_id: int = 0, *, force: bool = False) -> raft_pb2.ConfChange:
    return raft_pb2.ConfChange(change_type=raft_pb2.RemoveNode, node_id=node_id, instance_id=instance_id, force=force)


def test_the_first_attempt_is_at_whoever_has_the_id() -> None:
    assert Removal(2, BEFORE, force=False).request(False) == removing(2)


def test_a_retry_is_at_the_member_that_was_there_before() -> None:
    assert Removal(2, BEFORE, force=True).request(True) == removing(2, 20, force=True)


def test_of_who_was_no_member_or_had_not_joined_nothing_is_known() -> None:
    assert [Removal(node_id, BEFORE, force=False).request(True) for node_id in (3, 9)] == [removing(3), removing(9)]


@pytest.mark.parametrize(("node_id", "is_retry", "is_removed"), [(2, True, True), (2, False, False), (9, True, False)])
def test_retry_that_finds_the_member_gone_has_removed_it(node_id: int, is_retry: bool, is_removed: bool) -> None:
    removal = Removal(node_id, BEFORE, force=False)
    removal.request(is_retry)
    assert removal.has_removed(GONE) is is_removed
