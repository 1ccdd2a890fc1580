"""Offline commands write only into the directory that they have locked, and leave its files to its owner."""

import errno
import os
import shutil
from contextlib import closing

import pytest

from meteora.errors import Corruption, DataDirectoryError, DirectoryDamaged, DirectoryMoved
from meteora.offline.recover import opened
from meteora.offline.stopped_member import stopped_member
from meteora.offline.verify import verify
from meteora.state.installation import current_state_path
from meteora.storage.data_directory import DataDirectory
from meteora.storage.disk_errors import classified
from meteora.storage.open_directory import OpenDirectory
from tests.unit.offline.backups import backup_with
from tests.unit.offline.test_restore import restore
from tests.unit.state.state_machines import put

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("no_leaks")]

SERVICE = (65534, 65533)

needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="needs root")


@pytest.fixture
def content(tmp_path):
    return backup_with(tmp_path / "old", put(b"a", b"1", 7, 1))


def owners(root):
    return {(found.st_uid, found.st_gid) for found in map(os.lstat, (root, *root.rglob("*")))}


def owned_by_service(path):
    path.mkdir()
    os.chown(path, *SERVICE)
    return path


def test_volume_over_a_running_restore_stays_intact(tmp_path, content):
    data = tmp_path / "data"

    def mount(_):
        data.rename(tmp_path / "beneath")
        data.mkdir()
        (data / "identity").write_text("precious")

    with pytest.raises(DirectoryMoved):
        restore(content, data, on_progress=mount)
    assert [(path.name, path.read_text()) for path in data.iterdir()] == [("identity", "precious")]


@needs_root
def test_restore_by_root_belongs_to_the_owner(tmp_path, content):
    restore(content, owned_by_service(tmp_path / "data"))
    assert owners(tmp_path / "data") == {SERVICE}


@needs_root
def test_new_directory_belongs_to_the_owner_above(tmp_path, content):
    restore(content, owned_by_service(tmp_path / "volume") / "new" / "data")
    assert owners(tmp_path / "volume") == {SERVICE}


@needs_root
def test_recovery_by_root_belongs_to_the_owner(tmp_path, content):
    data = owned_by_service(tmp_path / "data")
    restore(content, data)
    with closing(DataDirectory.open(data, 1)) as directory:
        directory.mark_claimed("an old copy")
    with opened(data) as new_cluster:
        new_cluster.make()
    assert owners(data) == {SERVICE}


@needs_root
def test_root_gives_away_no_file_of_others(tmp_path, content):
    data = owned_by_service(tmp_path / "data")
    restore(content, data)
    secrets = [tmp_path / "linked", tmp_path / "hard linked", data / "server.key"]
    for path in secrets:
        path.touch()
    (data / "raft/link").symlink_to(secrets[0])
    (data / "raft/name").hardlink_to(secrets[1])
    (data / "snapshot-in").symlink_to(tmp_path)
    DataDirectory.open(data, 1).close()
    assert [path.stat().st_uid for path in secrets] == [0, 0, 0]


def test_denial_in_an_open_directory_names_the_command(tmp_path):
    with closing(OpenDirectory(tmp_path)) as directory:
        error = classified(PermissionError(errno.EACCES, os.strerror(errno.EACCES)), directory.path / "raft/segment")
    assert f"`chown -R {os.geteuid()}:{os.getegid()} {tmp_path}/`" in str(error)


@needs_root
def test_log_of_another_user_is_named_and_no_damage(tmp_path, content, monkeypatch):
    data = owned_by_service(tmp_path / "data")
    restore(content, data)
    os.chown(data / "raft", 0, 0)
    monkeypatch.chdir(data)  # The directories above it are root's.
    os.seteuid(SERVICE[0])
    try:
        with pytest.raises(DataDirectoryError, match=r"can't access \./raft.*chown -R 65534:") as raised:
            DataDirectory.open(data.relative_to(data), 1)
    finally:
        os.seteuid(0)
    assert not isinstance(raised.value, DirectoryDamaged)


@pytest.fixture(params=[1, 2], ids=["same node id", "other node id"])
def mixed(request, tmp_path, content):
    """A member with the state of another cluster, at the same index and term."""
    restore(content, tmp_path / "data")
    restore(content, tmp_path / "other", node_id=request.param)
    shutil.rmtree(state := current_state_path(tmp_path / "data"))
    shutil.copytree(current_state_path(tmp_path / "other"), state)
    return tmp_path / "data"


def test_verify_notices_a_foreign_state(mixed):
    damages = []
    verify(mixed, damages.append)
    assert [damage.split(": ")[:2] for damage in damages] == [
        [str(current_state_path(mixed)), "this state does not belong to the log"]
    ]


def test_recover_refuses_a_foreign_state(mixed):
    with pytest.raises(Corruption, match="does not belong to the log"), opened(mixed):
        pass


def test_way_back_refuses_a_foreign_state(mixed):
    with pytest.raises(DataDirectoryError, match="does not belong to the log"), stopped_member(mixed):
        pass
