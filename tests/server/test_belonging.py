"""A member opens only with a state that names it. Releases up to 0.4.0 don't mark a member as new."""

import asyncio
import shutil
from contextlib import closing
from dataclasses import replace

import pytest

from meteora.errors import Corruption, StateDiverged
from meteora.node.cluster.members import Member, Members
from meteora.offline import recover
from meteora.offline.restore import restore_backup
from meteora.offline.verify import verify
from meteora.pb import peer_pb2, raft_pb2
from meteora.raft import Configuration
from meteora.server.start.confirmation import wait_for_confirmation
from meteora.state.database import StateDatabase
from meteora.state.installation import current_state_path
from meteora.state.records import MEMBERSHIP_KEY
from meteora.storage.data_directory import DataDirectory
from meteora.storage.identity import read_identity
from meteora.storage.rocks import KEY_VALUE, Rocks, WriteBatch
from tests.polling import wait_until
from tests.server.served import config_of, served_node
from tests.unit.offline.backups import backup_with, file_of
from tests.unit.state.state_machines import opened, put


@pytest.fixture
def first(tmp_path, free_port):
    """The settings of a restored node: its log is cut, so others begin with a snapshot."""
    config = config_of(tmp_path, free_port, 1)
    backup = file_of(backup_with(tmp_path / "old", put(b"a", b"1")))
    addresses = {"kv_address": config.kv_address, "raft_address": config.raft_address}
    restore_backup(backup, config.data_directory, node_id=1, on_progress=lambda _: None, **addresses)
    return config


def test_member_without_its_admission_starts_twice(first, tmp_path, free_port, loop_thread):
    config = config_of(tmp_path, free_port, 2)
    root = config.data_directory
    with closing(DataDirectory.open(root, 2)) as directory:
        directory.create_identity(2, 22)
        directory.set_cluster(read_identity(first.data_directory).cluster_id)
    for part in (first.data_directory / "raft", current_state_path(first.data_directory)):
        shutil.copytree(part, root / part.name)
    for _ in range(2):
        with served_node(loop_thread, config) as new:
            assert not new.node.opening.is_open
        (root / "promises").touch()


def test_read_after_a_snapshot_sees_its_members(first, tmp_path, free_port, loop_thread, monkeypatch):
    discard = StateDatabase.discard

    async def discard_slowly(*arguments):
        await asyncio.sleep(1)  # A large old state takes long to remove. The member must not open in that time.
        await discard(*arguments)

    monkeypatch.setattr(StateDatabase, "discard", discard_slowly)
    config = config_of(tmp_path, free_port, 2, peer_raft_address=first.raft_address, learner=True)
    with served_node(loop_thread, first), served_node(loop_thread, config) as second:
        wait_until(lambda: second.node.opening.is_open or second.node.failed.done(), "it has caught up")
        assert (second.node.opening.is_open, set(second.node.members.by_id)) == (True, {1, 2})


def remove_marks(root):
    for name in ("promises", "identity-in-state"):
        (root / name).unlink(missing_ok=True)


def give_members(root, by_id):
    with opened(current_state_path(root)) as machine:
        batch = WriteBatch()
        batch.put(MEMBERSHIP_KEY, Members(Configuration.of(by_id), by_id).encode())
        machine.database.rocks.write(batch)


def give_other_instance(root, node_id):
    with opened(current_state_path(root)) as machine:
        members = Members.decode(machine.membership)
        by_id = {**members.by_id, node_id: members.by_id[node_id]._replace(instance_id=99)}
        batch = WriteBatch()
        batch.put(MEMBERSHIP_KEY, members._replace(by_id=by_id).encode())
        machine.database.rocks.write(batch)


def test_foreign_state_stops_the_member_before_it_opens(first, tmp_path, free_port, loop_thread):
    config = config_of(tmp_path, free_port, 2, peer_raft_address=first.raft_address, learner=True)
    with served_node(loop_thread, first):
        with served_node(loop_thread, config) as second:
            wait_until(lambda: second.node.opening.is_open, "it has caught up")
        remove_marks(config.data_directory)
        give_other_instance(config.data_directory, 2)
        with served_node(loop_thread, config) as second:
            wait_until(second.node.failed.done, "it stops")
            assert not second.node.opening.is_open
            with pytest.raises(StateDiverged, match="does not belong to its log"):
                second.node.failed.result()
    damages = []
    verify(config.data_directory, damages.append)
    assert "does not belong to its log" in damages[0]


def test_lone_node_without_promises_refuses_a_foreign_state(first, free_port, loop_thread):
    root = first.data_directory
    with served_node(loop_thread, first) as one:
        wait_until(lambda: one.node.leads, "it leads")
    remove_marks(root)
    give_members(root, {node_id: Member("", f"127.0.0.1:{free_port()}", 99) for node_id in (1, 2)})
    damages = []
    verify(root, damages.append)
    assert "does not belong to the log" in damages[0]
    with pytest.raises(Corruption, match="does not belong to the log"), served_node(loop_thread, first):
        pass


def test_new_address_in_the_log_hides_no_foreign_state(first, tmp_path, free_port, loop_thread):
    moved = replace(first, kv_port=free_port())
    with served_node(loop_thread, moved) as one:
        wait_until(lambda: one.node.members.by_id[1].kv_address == moved.kv_address, "its address is on record")
    backup = file_of(backup_with(tmp_path / "other-old", put(b"a", b"2")))
    restore_backup(
        backup, tmp_path / "other", node_id=1, on_progress=lambda _: None, kv_address="h:1", raft_address="h:2"
    )
    shutil.rmtree(state := current_state_path(first.data_directory))
    shutil.copytree(current_state_path(tmp_path / "other"), state)
    with pytest.raises(Corruption, match="does not belong to the log"), served_node(loop_thread, moved):
        pass


@pytest.mark.parametrize("learner", [False, True])
def test_new_address_hides_no_state_without_the_member(first, tmp_path, free_port, loop_thread, learner):
    config = config_of(tmp_path, free_port, 2, peer_raft_address=first.raft_address, learner=learner)
    moved, root = replace(config, kv_port=free_port()), config.data_directory
    with served_node(loop_thread, first):
        with served_node(loop_thread, config) as second:
            wait_until(lambda: second.node.opening.is_open, "it has caught up")
        shutil.copytree(state := current_state_path(root), tmp_path / "foreign")
        with served_node(loop_thread, moved) as second:
            wait_until(lambda: second.node.members.by_id[2].kv_address == moved.kv_address, "its address is on record")
    shutil.rmtree(state)
    (tmp_path / "foreign").rename(state)
    give_members(root, {1: Member("", f"127.0.0.1:{free_port()}", 99)})
    damages = []
    verify(root, damages.append)
    assert "does not belong to the log" in "".join(damages)


def test_admission_is_durable_before_the_member_opens(tmp_path, free_port, loop_thread):
    founder = config_of(tmp_path, free_port, 1)
    config = config_of(tmp_path, free_port, 2, peer_raft_address=founder.raft_address, learner=True)
    with served_node(loop_thread, founder), served_node(loop_thread, config) as second:
        wait_until(lambda: second.node.opening.is_open, "it has caught up")
        with closing(Rocks(config.data_directory / "kv", KEY_VALUE, read_only=True)) as on_disk:
            member = Members.decode(on_disk.get(MEMBERSHIP_KEY)).by_id[2]
        assert (config.data_directory / "identity-in-state").read_text() == f"{member.instance_id}\n"


def test_start_notes_only_a_state_that_is_on_disk(tmp_path, free_port, loop_thread):
    founder = config_of(tmp_path, free_port, 1)
    for was_flushed in (False, True):
        with served_node(loop_thread, founder):
            assert (founder.data_directory / "identity-in-state").exists() == was_flushed


def test_move_after_the_start_hides_no_foreign_state(first, tmp_path, free_port, loop_thread):
    config = config_of(tmp_path, free_port, 2, peer_raft_address=first.raft_address, learner=True)
    moved = replace(config, raft_port=free_port())
    with served_node(loop_thread, first) as one:
        with served_node(loop_thread, config) as second:
            wait_until(lambda: second.node.opening.is_open, "it has caught up")
        remove_marks(config.data_directory)
        give_other_instance(config.data_directory, 2)
        address = second.address
        address.raft_address = moved.raft_address
        move = raft_pb2.ConfChange(node_id=2, context=address.SerializeToString(), is_move=True)
        one.raft.ChangeConfig(move, timeout=10)
        with served_node(loop_thread, moved) as second:
            wait_until(lambda: second.node.failed.done() or second.node.opening.is_open, "it stops or opens")
            assert not second.node.opening.is_open
            with pytest.raises(Corruption, match="does not belong to the log"):
                second.node.failed.result()


@pytest.fixture
def replica(first, tmp_path, free_port, loop_thread):
    """The settings of a stopped, unmarked replica of `first`. The entry after its state has its new address."""
    config = config_of(tmp_path, free_port, 2, peer_raft_address=first.raft_address, learner=True)
    moved, root = replace(config, kv_port=free_port()), config.data_directory
    with served_node(loop_thread, first):
        with served_node(loop_thread, config) as second:
            wait_until(lambda: second.node.opening.is_open, "it has caught up")
        shutil.copytree(state := current_state_path(root), tmp_path / "earlier")
        with served_node(loop_thread, moved) as second:
            wait_until(lambda: second.node.members.by_id[2].kv_address == moved.kv_address, "its address is on record")
    shutil.rmtree(state)
    (tmp_path / "earlier").rename(state)
    remove_marks(root)
    return moved


def give_only_member(config, first, instance_id):
    give_members(config.data_directory, {1: Member(first.kv_address, first.raft_address, instance_id)})


def opens(served):
    wait_until(lambda: served.node.failed.done() or served.node.opening.is_open, "it stops or opens")
    return served.node.opening.is_open


@pytest.mark.parametrize("earlier_starts", [0, 2])
def test_peer_exposes_a_foreign_state_that_the_log_admits(first, replica, loop_thread, earlier_starts):
    give_only_member(replica, first, 99)
    for _ in range(earlier_starts):
        with served_node(loop_thread, replica) as second:
            assert not second.node.opening.is_open
    with served_node(loop_thread, first), served_node(loop_thread, replica) as second:
        assert not opens(second)
    damages = []
    verify(replica.data_directory, damages.append)
    assert "does not belong to its log" in damages[0]


def test_peer_confirms_a_state_from_before_the_admission(first, replica, loop_thread):
    give_only_member(replica, first, read_identity(first.data_directory).instance_id)
    with served_node(loop_thread, first), served_node(loop_thread, replica) as second:
        assert opens(second)


def test_witnesses_of_an_earlier_start_confirm_no_other_state(first, replica, tmp_path, loop_thread):
    shutil.copytree(state := current_state_path(replica.data_directory), tmp_path / "foreign")
    give_only_member(replica, first, read_identity(first.data_directory).instance_id)
    with served_node(loop_thread, replica):
        pass
    shutil.rmtree(state)
    (tmp_path / "foreign").rename(state)
    give_only_member(replica, first, 99)
    with served_node(loop_thread, first), served_node(loop_thread, replica) as second:
        assert not opens(second)


def test_declined_recovery_hides_no_foreign_state(first, replica, loop_thread):
    give_only_member(replica, first, 99)
    with recover.opened(replica.data_directory):
        pass
    with served_node(loop_thread, first), served_node(loop_thread, replica) as second:
        assert not opens(second)


def test_recovery_warns_of_an_unconfirmed_state(first, replica):
    give_only_member(replica, first, 99)
    with recover.opened(replica.data_directory) as cluster:
        assert cluster.prospect.is_unconfirmed


def test_member_asks_again_after_a_lost_answer(first, replica, loop_thread):
    witness = read_identity(first.data_directory)
    answers = [None, peer_pb2.MeetReply(cluster_id=witness.cluster_id, instance_id=witness.instance_id)]

    async def ask(_address, _request):
        return answers.pop(0)

    with served_node(loop_thread, first), served_node(loop_thread, replica) as second:
        waiting = wait_for_confirmation(second.node, witness.cluster_id, {witness.instance_id}, ask)
        assert (loop_thread.run(waiting), answers) == (True, [])
