import json
import os
import resource
import shlex
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.unit.cli.conftest import Run
from tests.unit.offline.backups import backup_with
from tests.unit.state.state_machines import put

FEW_FILES = 40


@pytest.fixture
def file(tmp_path: Path) -> Path:
    path = tmp_path / "backup"
    path.write_bytes(backup_with(tmp_path / "old", put(b"a", b"1")))
    return path


def test_a_whole_backup_is_told_what_it_is(run: Run, file: Path) -> None:
    status, out, err = run("backup", "--verify", str(file))
    assert (status, err) == (0, "")
    assert out.startswith(b"complete: 4 records as of entry 4 of term 3; taken ")
    assert b"members 1 at raft1:1, 2 at raft2:1, 3 at raft3:1" in out


def test_to_verify_one_no_cluster_is_asked_and_nobody_for_a_password(
    run: Run, file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("METEORA_USER", "root")
    monkeypatch.setenv("METEORA_CACERT", "/nowhere")
    assert run("backup", "--verify", str(file)).status == 0


@pytest.mark.parametrize("command", [("backup", "--verify"), ("restore", "-d", "new")])
def test_a_file_that_is_no_whole_backup_is_named(
    run: Run, file: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, command: tuple[str, ...]
) -> None:
    monkeypatch.chdir(tmp_path)
    for content, what in ((b"nonsense", "it ends at byte 8"), (file.read_bytes()[:-1], "it ends at byte")):
        file.write_bytes(content)
        status, out, err = run(*command, str(file))
        assert (status, out) == (1, b"")
        assert err.startswith(f"meteora: error: {file} can't be used as a backup: {what}")
    assert not (tmp_path / "new").exists()


def test_a_file_that_is_not_there_is_named(run: Run, tmp_path: Path) -> None:
    status, _, err = run("restore", str(tmp_path / "nothing"), "-d", str(tmp_path / "new"))
    assert (status, err) == (1, f"meteora: error: {tmp_path / 'nothing'} can't be read: No such file or directory\n")


def test_a_backup_from_stdin_is_restored(run: Run, file: Path, tmp_path: Path) -> None:
    status, out, err = run("restore", "-", "-d", str(tmp_path / "new"), "-i", "4", stdin=file.read_bytes())
    assert (status, err) == (0, "")
    assert f"meteora start -i 4 -d {tmp_path / 'new'}".encode() in out


def test_dev_stdout_is_written_as_standard_output(run: Run, file: Path) -> None:
    assert run("export", "--from-backup", str(file), "/dev/stdout").out == b'{"key": "a", "value": "1"}\n'


def test_restore_warns_of_a_clock_before_the_backup(
    run: Run, file: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    yesterday = time.time() - 86_400
    monkeypatch.setattr(time, "time", lambda: yesterday)
    assert "clock is behind the timestamp of the data" in run("restore", str(file), "-d", str(tmp_path / "new")).err


def test_restore_of_a_directory_names_from_archive(run: Run, tmp_path: Path) -> None:
    status, _, err = run("restore", str(tmp_path), "--at", "1h ago", "-d", str(tmp_path / "new"))
    assert status == 2
    assert f"{tmp_path} is a directory: specify a backup file, or use --from-archive for an archive" in err


def test_restored_node_is_started_at_the_address_that_was_given(run: Run, file: Path, tmp_path: Path) -> None:
    place = ["-a", "0.0.0.0", "-r", "7101", "-k", "5101", "--advertise-address", "node1"]
    out = run("restore", str(file), "-d", str(tmp_path / "a new"), *place).out.decode()
    program, command, *arguments = shlex.split(out.split("Start it with: ")[1].splitlines()[0])
    assert (program, command) == ("meteora", "start")
    shown = json.loads(run("config", "show", "--format", "json", *arguments).out)
    expected = {"data-directory": str(tmp_path / "a new"), "raft-port": 7101, "kv-port": 5101}
    expected |= {"advertise-address": "node1", "address": "0.0.0.0", "id": 1}
    assert {key: shown[key]["value"] for key in expected} == expected


@contextmanager
def few_files() -> Iterator[None]:
    """This process may open few files, unless it asks for more."""
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (len(list(Path("/proc/self/fd").iterdir())) + FEW_FILES, limits[1]))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, limits)


def test_a_state_of_many_tables_is_restored_and_verified_though_few_files_may_be_open(
    run: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("meteora.storage.snapshot_files.TABLE_BYTES", 1)
    file, new = tmp_path / "backup", str(tmp_path / "new")
    file.write_bytes(
        backup_with(tmp_path / "old", *(put(b"%03d" % number, os.urandom(8192)) for number in range(2 * FEW_FILES)))
    )
    for command in (("restore", str(file), "-d", new), ("verify", "-d", new)):
        with few_files():
            assert run(*command).status == 0


def test_a_directory_that_is_not_empty_is_refused(run: Run, file: Path, tmp_path: Path) -> None:
    status, out, err = run("restore", str(file), "-d", str(tmp_path))
    assert (status, out) == (1, b"")
    assert f"{tmp_path} is not empty" in err


def test_refusal_names_only_the_files_that_are_in_the_way(run: Run, file: Path, tmp_path: Path) -> None:
    (tmp_path / "new" / ".before-1").mkdir(parents=True)
    (tmp_path / "new" / "LOCK").touch()
    assert "it has LOCK. " in run("restore", str(file), "-d", str(tmp_path / "new")).err


def test_a_node_that_takes_no_backups_is_named(run: Run, tmp_path: Path) -> None:
    status, _, err = run("backup", str(tmp_path / "new"), "-a", "127.0.0.1:1", "--timeout", "0.5")
    assert status == 3
    assert "no node served the backup within 0.5 s (127.0.0.1:1: " in err
    assert list(tmp_path.iterdir()) == []
