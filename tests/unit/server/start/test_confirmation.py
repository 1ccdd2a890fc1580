"""The verdict of the peers on the state of node 3. Node N has the instance id NN."""

import shutil
from contextlib import closing
from pathlib import Path

import pytest

from meteora.errors import StateDiverged
from meteora.node.cluster.members import Member, Members
from meteora.pb.peer_pb2 import MeetReply
from meteora.raft import Configuration
from meteora.server.start.confirmation import is_confirmed
from meteora.storage.data_directory import DataDirectory

SAMPLE = Path(__file__).parents[3] / "data" / "catching-up"


def voters(*node_ids, removed=()):
    return Members(Configuration.of(node_ids), {each: Member("", "", 11 * each) for each in node_ids}, removed)


def reply(node_id, verdict=None):
    return MeetReply(instance_id=11 * node_id, knows_witnesses=verdict)


def test_later_member_confirms_while_the_witness_is_down():
    assert is_confirmed({11}, [reply(2, verdict=True)], voters(1, 2, 3), 33)


def test_minority_confirms_nothing():
    assert not is_confirmed({11}, [reply(2, verdict=True)], voters(1, 2, 3, 4, 5), 33)


def test_one_objection_outweighs_a_confirmation():
    with pytest.raises(StateDiverged):
        is_confirmed({11}, [reply(2, verdict=True), reply(4, verdict=False)], voters(1, 2, 3, 4), 33)


@pytest.mark.parametrize(("peer", "confirms"), [(1, True), (2, False)])
def test_earlier_release_confirms_only_as_a_witness(peer, confirms):
    assert is_confirmed({11}, [reply(peer)], voters(1, 2, 3), 33) == confirms


def test_last_member_needs_no_peer():
    assert is_confirmed({11}, [], voters(3, removed=((1, 11),)), 33)


def test_removal_of_the_witnesses_overrules_no_objection():
    with pytest.raises(StateDiverged):
        is_confirmed({99}, [reply(2, verdict=False)], voters(2, 3, removed=((1, 99),)), 33)


@pytest.mark.parametrize("members", [voters(2, 3), voters(1, 2)], ids=["witness", "node"])
def test_current_state_must_name_the_node_and_its_witnesses(members):
    with pytest.raises(StateDiverged):
        is_confirmed({11}, [], members, 33)


@pytest.fixture
def directory(tmp_path):
    with closing(DataDirectory.open(tmp_path, 3)) as directory:
        directory.create_identity(3, 33)
        directory.set_cluster(7)
        shutil.copy(SAMPLE, tmp_path)
        yield directory


def test_stored_witnesses_are_read(directory):
    assert directory.unconfirmed_members == {11, 2**63 - 1}


def test_recovered_node_has_no_witnesses(directory):
    directory.begin_recovery(8, 34)
    directory.end_recovery()
    assert not directory.unconfirmed_members
