"""The file of the audit log: rotation, and disks that take nothing."""

import os
import stat
from contextlib import contextmanager
from pathlib import Path
from types import SimpleNamespace

import pytest

from meteora.errors import ConfigurationError
from meteora.observability.audit_file import MAX_WAITING_BYTES, SPARE_WAITING_BYTES, AuditFile
from tests.polling import wait_until


@contextmanager
def opened(path):
    file = AuditFile(path, lambda lines: b"lost %d\n" % lines)
    try:
        yield file
    finally:
        assert file.finish()


def test_lines_are_appended_to_a_private_file(tmp_path):
    for line in (b"first\n", b"second\n"):
        with opened(tmp_path / "audit") as file:
            file.write(line)
    assert (tmp_path / "audit").read_bytes() == b"first\nsecond\n"
    assert stat.S_IMODE((tmp_path / "audit").stat().st_mode) == 0o600


@pytest.mark.parametrize(
    "rotate",
    [
        pytest.param(lambda path: path.rename(path.with_suffix(".1")), id="nocreate"),
        pytest.param(lambda path: (path.rename(path.with_suffix(".1")), path.touch()), id="create"),
        pytest.param(lambda path: os.truncate(path, 0), id="copytruncate"),
    ],
)
def test_lines_after_a_rotation_begin_the_new_file(tmp_path, rotate):
    path = tmp_path / "audit"
    with opened(path) as file:
        file.write(b"before\n")
        wait_until(path.read_bytes, "the line is written")
        rotate(path)
        file.write(b"after\n")
    assert path.read_bytes() == b"after\n"


def test_lines_that_a_full_disk_loses_are_counted(tmp_path, caplog):
    path = tmp_path / "audit"
    path.symlink_to(Path("/dev/full"))
    with opened(path) as file:
        file.write(b"one\ntwo\n")
        wait_until(lambda: file.lost_lines == 2, "the lines are lost")
        path.unlink()
        file.write(b"three\n")
    assert path.read_bytes() == b"three\nlost 2\n"
    assert "No space left on device" in caplog.text


def test_stalled_file_blocks_no_writer(tmp_path):
    os.mkfifo(tmp_path / "pipe")
    reader = os.open(tmp_path / "pipe", os.O_RDONLY | os.O_NONBLOCK)
    with opened(tmp_path / "pipe") as file:
        for _ in range(3):
            file.write(b"x" * (MAX_WAITING_BYTES // 2) + b"\n")
        lost_lines = file.lost_lines
        os.close(reader)
    assert lost_lines == 2


def test_missing_directory_is_named(tmp_path):
    with pytest.raises(ConfigurationError, match=r"--audit-log .*nowhere.* No such file"):
        AuditFile(tmp_path / "nowhere" / "audit", bytes)


def test_lines_go_to_the_old_file_until_it_is_deleted(tmp_path, caplog):
    (tmp_path / "logs").mkdir()
    with opened(tmp_path / "logs" / "audit") as file:
        old = (tmp_path / "logs").rename(tmp_path / "old") / "audit"
        file.write(b"kept\n")
        wait_until(old.read_bytes, "the line is written")
        assert "No such file" in caplog.text
        old.unlink()
        file.write(b"one\ntwo\n")
        wait_until(lambda: file.lost_lines == 2, "the lines are lost")
        (tmp_path / "logs").mkdir()
        file.write(b"three\n")
    assert (tmp_path / "logs" / "audit").read_bytes() == b"three\nlost 2\n"


def test_file_of_a_rotation_is_closed_to_other_users(tmp_path):
    path = tmp_path / "audit"
    with opened(path) as file:
        path.unlink()
        path.touch()
        path.chmod(0o644)
        file.write(b"line\n")
    assert stat.S_IMODE(path.stat().st_mode) == 0o640


def test_file_that_is_behind_has_no_spare_room(tmp_path):
    os.mkfifo(tmp_path / "pipe")
    reader = os.open(tmp_path / "pipe", os.O_RDONLY | os.O_NONBLOCK)
    with opened(tmp_path / "pipe") as file:
        before = file.has_spare_capacity
        file.write(b"x" * SPARE_WAITING_BYTES + b"\n")
        after = file.has_spare_capacity
        os.close(reader)
    assert (before, after) == (True, False)


def test_nearly_full_disk_has_no_spare_room_until_it_is_freed(tmp_path, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(os, "fstatvfs", lambda _: SimpleNamespace(f_frsize=4096, f_blocks=1000, f_bavail=99))
        with opened(tmp_path / "audit") as file:
            assert not file.has_spare_capacity
            patch.undo()
            file.write(b"line\n")
            wait_until(lambda: file.has_spare_capacity, "the file has seen the space")
