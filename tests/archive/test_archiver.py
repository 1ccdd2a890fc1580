"""The archiver across restarts, errors, compactions, other copies and other clusters."""

import fcntl
import os
import signal
import subprocess
import sys
import time
import urllib.request
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from meteora.archive import archiver, recording
from meteora.archive.archiver import Archiver
from meteora.archive.layout import Changes, Gap, timelines_of
from meteora.archive.location import Directory
from meteora.client import Client
from meteora.errors import ArchiveUnavailable
from meteora.observability.archive_metrics import LAG
from tests.archive.site import Site, archived_keys, keys_of
from tests.certificates import LONG_AGO, YESTERDAY, Authority
from tests.cluster.earlier_release import RELEASE_0_5_0, unpacked
from tests.cluster.forks import ForkedCommand
from tests.cluster.processes import meteora
from tests.polling import wait_until
from tests.server.served import config_of, served_cluster, served_node


class FullDisk(Directory):
    is_full = False

    def write(self, name: str, parts: Iterable[bytes]) -> None:
        def filling() -> Iterator[bytes]:
            yield from parts
            if self.is_full:
                raise ArchiveUnavailable("No space left on device")

        super().write(name, filling())


def lag_of(copy: Archiver) -> float:
    (lag,) = (value for metric, _, value in copy.progress.samples() if metric is LAG)
    assert isinstance(lag, int | float)
    return lag


def test_restart_continues_without_a_base(site: Site) -> None:
    with site.archiving():
        site.write_files(2)
    unseen = site.client.put("unseen", "")
    with site.archiving():
        site.write_files(2)
    assert len(site.timeline.bases) == 1
    assert archived_keys(site.location, unseen) == keys_of(site.client, unseen)


def test_idle_cluster_gets_no_revision_and_no_file(site: Site) -> None:
    with site.archiving() as copy:
        site.wait_for_leases(set())
        files = site.location.sizes()
        time.sleep(2 * recording.BLOCK_SECONDS)  # No event shows that a block was not stored.
        assert (site.location.sizes(), site.revision) == (files, 1)
        wait_until(lambda: lag_of(copy) == 0, "there is no lag")


def test_full_disk_delays_and_loses_nothing(site: Site) -> None:
    disk = FullDisk(site.root)
    with site.archiving(location=disk) as copy:
        disk.is_full = True
        revision = site.client.put("key", "value")
        wait_until(lambda: copy.progress.failures > 2 and lag_of(copy) > 0, "the archiver fails")
        disk.is_full = False
        site.archived(revision)
    assert archived_keys(site.location, revision) == keys_of(site.client)
    assert list(site.root.rglob("*.partial")) == []


def test_old_line_makes_room_for_a_new_one(site: Site) -> None:
    with site.archiving():
        site.put("key")
        old = site.root / site.timeline.name(site.timeline.bases[0])
        site.take_base()
    site.location.put(site.timeline.claim_name, site.timeline.claim._replace(keep_ms=1).encode())

    class Disk(FullDisk):
        def delete(self, name: str) -> None:
            super().delete(name)
            self.is_full = old.exists()

    disk = Disk(site.root)
    disk.is_full = True
    with site.restored() as client, site.archiving(keep_seconds=0.001, location=disk, client=client):
        assert not old.exists()


def test_compaction_leaves_a_gap_and_a_new_base(site: Site) -> None:
    with site.archiving():
        before = site.put("key", "before")
    lost = site.client.put("key", "lost")
    site.client.compact(site.client.put("key", "after"))
    with site.archiving():
        wait_until(lambda: len(site.timeline.bases) == 2, "there is a new base")
        site.put("other")
    listed = site.command("archive", site.url, "--verify")
    assert (listed.status, f"gap: the cluster compacted revision {lost} " in listed.output) == (0, True)
    assert "has a gap" in site.read("get", "key", "--revision", lost).errors
    assert site.read("get", "key", "--revision", before).output == "before"
    assert site.read("get", "key").output == "after"


def test_missing_file_brings_a_new_base(site: Site) -> None:
    with site.archiving():
        revisions = site.write_files(3)
    (site.root / site.name_with(revisions[1])).unlink()
    with site.archiving():
        wait_until(lambda: len(site.timeline.bases) == 2, "there is a new base")
    assert archived_keys(site.location, revisions[2]) == keys_of(site.client)


@pytest.mark.parametrize("folder", ["backups", "changes", "users"])
def test_restart_replaces_what_verify_finds_damaged(site: Site, folder: str) -> None:
    with site.archiving():
        revision = site.put("key")
        site.client.add_role("reader")
        wait_until(lambda: site.timeline.users, "the users are archived")
    for path in (site.root / site.timeline.folder / folder).iterdir():
        path.write_bytes(path.read_bytes()[:-1])
    assert site.command("archive", site.url, "--verify").status == 1
    with site.archiving():
        wait_until(lambda: len(site.timeline.bases) == 2, "there is a new base")
    assert archived_keys(site.location, revision) == keys_of(site.client)


def test_gap_without_a_base_fails_the_check(site: Site) -> None:
    with site.archiving():
        revision = site.put("key")
    site.location.put(site.timeline.name(Gap(revision, revision + 5, site.timeline.unix_ms)))
    result = site.command("archive", site.url, "--verify")
    assert (result.status, "can't be restored" in result.output) == (1, True)


def test_location_that_refuses_deletes_gets_its_bases(site: Site) -> None:
    class Guarded(Directory):
        def delete(self, name: str) -> None:
            raise ArchiveUnavailable("Access denied")

    with site.archiving(keep_seconds=0.2, location=Guarded(site.root)) as copy:
        site.put("key")
        wait_until(lambda: copy.progress.failures, "a delete fails")
        revision = site.put("key")
        wait_until(lambda: site.timeline.bases[-1].revision == revision, "there is a new base")


def test_archiver_waits_for_an_archive_that_has_vanished(site: Site) -> None:
    with site.archiving() as copy:
        site.wait_for_leases(set())
        away = site.root.rename(site.folder / "unmounted")
        revision = site.client.put("key", "")
        wait_until(lambda: copy.progress.failures > 2 and lag_of(copy) > 0, "the archiver fails")
        assert not site.root.exists()
        away.rename(site.root)
        site.archived(revision)
        wait_until(lambda: lag_of(copy) == 0, "there is no lag")


def test_archive_goes_on_when_its_disk_is_mounted_late(site: Site, caplog: pytest.LogCaptureFixture) -> None:
    with site.archiving():
        first = site.put("first")
    away = site.root.rename(site.folder / "unmounted")
    caplog.clear()
    with site.archiving():
        assert "starting a new archive" in caplog.text
        site.wait_for_leases(set())
        site.put("second")
        site.root.rename(site.folder / "hidden")
        away.rename(site.root)
        last = site.put("third")
    for revision in range(first, last + 1):
        assert archived_keys(site.location, revision) == keys_of(site.client, revision)


@pytest.mark.long
def test_archive_of_release_0_5_0_is_continued(site: Site) -> None:
    environment = os.environ | {"PYTHONPATH": str(unpacked(site.folder, RELEASE_0_5_0))}
    old = [sys.executable, "-m", "meteora", "archive", site.url]
    with subprocess.Popen([*old, "-a", site.node.config.kv_address], env=environment) as process:
        try:
            wait_until(lambda: any(site.root.glob("*/bases/0*")), "the archive has a base")
            revisions = site.write_files(3)
        finally:
            process.terminate()
    with site.archiving():
        revisions += site.write_files(3)
    assert (site.timeline.breaks, len(site.timeline.bases)) == (0, 1)
    for revision in revisions:
        assert archived_keys(site.location, revision) == keys_of(site.client, revision)
    subprocess.run([*old, "--verify"], env=environment, check=True)


def test_one_copy_writes_and_the_other_takes_over(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(archiver, "STALL_SECONDS", 2.0)
    with site.archiving() as first:
        claim = site.timeline.claim
        with site.archiving():
            wait_until(lambda: site.timeline.claim != claim, "the second copy has claimed the line")
            revisions = site.write_files(5)
            wait_until(lambda: first.progress.role == "standby", "the first copy stands by")
            assert len({each.writer for each in site.timeline.changes if each.revision > each.after}) == 1
        revisions += site.write_files(1)
    assert archived_keys(site.location, revisions[-1]) == keys_of(site.client)


class SlowDisk(Directory):
    def write(self, name: str, parts: Iterable[bytes]) -> None:
        if "/changes/" in name:
            time.sleep(0.6)
        super().write(name, parts)


@pytest.mark.long
def test_slow_copies_stop_deposing_each_other(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(archiver, "STALL_SECONDS", 0.2)

    def has_one_writer() -> bool:
        site.client.put("k/busy", "")
        files = sorted(site.timeline.changes, key=lambda each: each.revision)[-6:]
        return len(files) == 6 and len({each.writer for each in files}) == 1

    with site.archiving(location=SlowDisk(site.root)), site.archiving(location=SlowDisk(site.root)):
        wait_until(has_one_writer, "one copy has written six files in a row")


def test_standby_takes_over_an_idle_cluster(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(archiver, "STALL_SECONDS", 0.05)
    for module in (archiver, recording):
        monkeypatch.setattr(module, "RENEW_SECONDS", 0.5)
    with site.archiving() as first:
        with site.archiving():
            wait_until(lambda: first.progress.role == "standby", "the first copy stands by")
        wait_until(lambda: first.progress.role == "writer", "the first copy writes again")


def test_late_file_of_a_deposed_writer_is_harmless(site: Site) -> None:
    with site.archiving():
        revisions = site.write_files(4)
    line = site.timeline
    files = [each for each in line.changes if each.revision > revisions[0]]
    late = Changes(1, files[0].first, files[-2].last, files[0].after, files[-2].revision, files[-2].unix_ms)
    site.location.put(line.name(late), b"".join((site.root / line.name(each)).read_bytes() for each in files[:-1]))
    assert archived_keys(site.location, revisions[-1]) == keys_of(site.client)
    listing = ("history", "--prefix", "k/")
    live = site.command(*listing, "-a", site.node.config.kv_address)
    assert site.read(*listing).output.count("\n") == live.output.count("\n")


@pytest.mark.parametrize("source", ["archive", "backup"])
def test_restored_cluster_begins_a_new_line(site: Site, source: str) -> None:
    backup = site.folder / "backup"
    site.command("backup", backup, "-a", site.node.config.kv_address)
    with site.archiving():
        old = site.put("key", "old")
    with site.restored(*([backup] if source == "backup" else [])) as client, site.archiving(client=client):
        site.archived(client.put("key", "new"))
    assert len(timelines_of(site.location)) == 2
    assert site.read("get", "key").output == "new"
    assert site.read("get", "key", "--revision", old).output == "old"
    assert [line.split()[-1] for line in site.read("history", "key").output.splitlines()] == ["new", "old"]


def test_other_cluster_is_refused(site: Site, tmp_path: Path, free_port: Callable[[], int]) -> None:
    with site.archiving():
        pass
    files = site.location.sizes()
    with served_cluster(tmp_path / "other", free_port, 1) as other:
        for command in (("archive", site.url), ("undo", "--from-archive", site.url, "--prefix", "", "--to", "1")):
            result = meteora(*command, "-a", other.nodes[0].config.kv_address)
            assert (result.returncode, "was not restored or recovered from it" in result.stderr) == (1, True)
    assert site.location.sizes() == files


def test_command_exports_its_lag_and_ends_on_a_signal(site: Site, free_port: Callable[[], int]) -> None:
    address, log = f"127.0.0.1:{free_port()}", site.folder / "log"
    arguments = ["archive", site.url, "-a", site.node.config.kv_address, "--metrics-address", address]
    command = ForkedCommand(arguments, log, log, {})
    command.start()
    try:
        wait_until(lambda: log.exists() and "took a base" in log.read_text(), "the command has taken a base")
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"http://{address}/metrics") as page:
            assert b"\nmeteora_archive_writer 1.0\n" in page.read()
        command.send_signal(signal.SIGTERM)
        assert command.wait(30) == 0
    finally:
        command.kill()
    assert {path.stat().st_mode & 0o077 for path in (site.root, *site.root.rglob("*"))} == {0}


@pytest.mark.long
def test_command_uses_a_renewed_certificate(tmp_path: Path, free_port: Callable[[], int]) -> None:
    authority, log = Authority(tmp_path / "certificates"), tmp_path / "log"
    node, own = authority.issue("node"), authority.issue("archiver", not_before=LONG_AGO, not_after=YESTERDAY)
    tls = {"cert_file": node.cert, "key_file": node.key, "trusted_ca_file": authority.ca}
    with served_cluster(tmp_path / "nodes", free_port, 1, **tls) as cluster:
        arguments = ["archive", str(tmp_path / "archive"), "-a", cluster.nodes[0].config.kv_address]
        arguments += ["--cacert", str(authority.ca), "--cert", str(own.cert), "--key", str(own.key)]
        command = ForkedCommand(arguments, log, log, {})
        command.start()
        try:
            wait_until(lambda: log.exists() and "certificate expired" in log.read_text(), "the node refuses")
            authority.issue("archiver")
            wait_until(lambda: "took a base" in log.read_text(), "the command has taken a base")
        finally:
            command.kill()


def test_command_goes_on_while_nobody_reads_its_log(site: Site) -> None:
    pipe = site.folder / "pipe"
    os.mkfifo(pipe)
    with pipe.open("r+b", buffering=0) as full:
        full.write(bytes(fcntl.fcntl(full, fcntl.F_GETPIPE_SZ)))
        command = ForkedCommand(["archive", site.url, "-a", site.node.config.kv_address], pipe, pipe, {})
        command.start()
        try:
            wait_until(lambda: any(site.root.glob("*/bases/0*")), "the archive has a base")
            site.write_files(2)
            command.send_signal(signal.SIGTERM)
            assert command.wait(30) == 0
        finally:
            command.kill()


@pytest.mark.long
def test_archiver_survives_a_move(site: Site, free_port: Callable[[], int], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("meteora.client.core.routing.STALE_SECONDS", 0.0)
    old = site.node
    new = config_of(site.folder, free_port, 2, peer_raft_address=old.config.raft_address)
    with ExitStack() as nodes, site.archiving(), Client(new.kv_address, timeout_seconds=30) as operator:
        nodes.enter_context(served_node(old.thread, new))
        wait_until(lambda: len(old.node.members.configuration.voters) == 2, "the new member votes")
        wait_until(lambda: new.kv_address in site.client._calls.routes.endpoints, "the archiver knows it")
        operator.leave(1)
        old.end()
        site.archived(operator.put("moved", ""))


@pytest.mark.long
def test_running_archiver_follows_a_recovery(site: Site, free_port: Callable[[], int]) -> None:
    first = site.node
    second = config_of(site.folder, free_port, 2, peer_raft_address=first.config.raft_address)
    with ExitStack() as nodes, Client(first.config.kv_address, timeout_seconds=30) as own:
        other = nodes.enter_context(served_node(first.thread, second))
        wait_until(lambda: len(first.node.members.configuration.voters) == 2, "the new member votes")
        with site.archiving(client=own):
            site.put("key", "old")
            other.end()
            first.end()
            result = site.command("recover", "--force-new-cluster", "--yes", "-d", first.config.data_directory)
            assert result.status == 0, result.errors
            nodes.enter_context(served_node(first.thread, first.config))
            wait_until(
                lambda: len(timelines_of(site.location)) == 2 and bool(site.timeline.bases), "a new line has a base"
            )
            site.put("key", "new")
