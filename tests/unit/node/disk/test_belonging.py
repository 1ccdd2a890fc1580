"""Whether a state belongs to a log."""

import pytest

from meteora.node.cluster.members import Member, Members, encode_context
from meteora.node.disk.belonging import is_foreign
from meteora.node.disk.recovery import members_after
from meteora.raft import Change, ChangeKind, ConfChange, Entry, EntryKind
from meteora.storage.data_directory import Identity

OWN = Identity(node_id=2, instance_id=22, cluster_id=7)


def added(index, node_id, instance_id):
    context = encode_context({node_id: Member("h:1", "h:2", instance_id)})
    change = ConfChange((Change(ChangeKind.ADD_VOTER, node_id),), context=context)
    return Entry(1, index, change.encode(), EntryKind.CONF_CHANGE)


LOG = [added(1, 1, 11), Entry(1, 2, b""), added(3, 2, 22)]
BEFORE_ADMISSION = members_after(LOG[:2], Members())
FOREIGN = members_after([added(1, 1, 99)], Members())


@pytest.mark.parametrize("applied_index", range(4))
def test_each_state_on_the_way_belongs(applied_index):
    members = members_after(LOG[:applied_index], Members())
    assert not is_foreign(members, applied_index, 1, LOG, OWN, is_catching_up=False)


def test_state_of_another_founder_is_foreign():
    assert is_foreign(FOREIGN, 2, 1, LOG, OWN, is_catching_up=True)


def test_state_beside_a_cut_log_must_know_the_member():
    assert is_foreign(FOREIGN, 3, 4, [], OWN, is_catching_up=False)


def test_admission_may_follow_in_a_cut_log():
    assert not is_foreign(BEFORE_ADMISSION, 2, 3, LOG[2:], OWN, is_catching_up=False)


def test_new_member_may_lack_its_admission():
    assert not is_foreign(BEFORE_ADMISSION, 2, 3, [], OWN, is_catching_up=True)
