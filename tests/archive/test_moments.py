"""Reads and restores of an archive's moments."""

import json
import tarfile
import time
from datetime import UTC, datetime
from pathlib import Path

import pytest

from meteora.archive.choice import Target, place_of
from meteora.archive.layout import Backup
from meteora.client import Client
from meteora.errors import ArchiveRefused
from tests.archive.site import Site, archived_keys, keys_of
from tests.archives import extract
from tests.house.source import ROOT
from tests.polling import wait_until


def time_of(unix_ms: int) -> str:
    return datetime.fromtimestamp(unix_ms / 1000, UTC).isoformat()


def test_each_revision_equals_the_cluster(site: Site) -> None:
    site.client.put("before", "x" * 2_000)
    with site.archiving():
        revisions = site.write_files(15)
    for revision in [revisions[0] - 1, *revisions]:
        assert archived_keys(site.location, revision) == keys_of(site.client, revision)


def test_restored_node_serves_the_moment(site: Site) -> None:
    with site.archiving():
        revision = site.write_files(20)[14]
    with site.restored("--from-archive", site.url, "--revision", revision) as client:
        assert keys_of(client) == keys_of(site.client, revision)
        assert client.put("new", "") > site.revision


def test_time_selects_no_later_write(site: Site) -> None:
    with site.archiving():
        site.put("key", "old")
        between_ms = site.timeline.unix_ms + 1
        wait_until(lambda: time.time() * 1000 > between_ms + 1, "the clock has moved on")
        site.put("key", "new")
    assert site.read("get", "key", "--at", time_of(between_ms)).output == "old"
    assert site.read("get", "key").output == "new"


def test_moment_outside_the_archive_is_refused(site: Site) -> None:
    with site.archiving():
        revision = site.put("key")
    for moment in (("--revision", revision + 1), ("--at", "1h ago")):
        assert (
            "does not contain this point in time: it ranges from revision 1 " in site.read("get", "key", *moment).errors
        )


def test_time_before_the_first_base_of_a_line_is_refused(site: Site) -> None:
    with site.archiving():
        site.put("key", "old")
    with site.restored() as client:
        client.put("key", "new")
        with site.archiving(client=client):
            (base,) = site.timeline.bases
    with pytest.raises(ArchiveRefused, match=site.timeline.folder):
        place_of(site.location, Target(unix_ms=base.unix_ms - 1), pytest.fail)


def test_time_between_two_lines_gets_a_warning(site: Site) -> None:
    with site.archiving():
        site.put("key", "old")
    with site.restored() as client, site.archiving(client=client):
        pass
    warnings: list[str] = []
    place_of(site.location, Target(unix_ms=site.timeline.first_ms - 1), warnings.append)
    assert ["between two timelines" in each for each in warnings] == [True]


def test_history_warns_only_of_changes_from_an_earlier_line(site: Site) -> None:
    with site.archiving():
        revision = site.put("key", "good")
        site.put("key", "taken back")
    with site.restored("--from-archive", site.url, "--revision", revision) as client, site.archiving(client=client):
        site.archived(client.put("later", ""))
    assert ["earlier timeline" in site.read("history", key).errors for key in ("key", "later")] == [True, False]


def test_empty_location_is_refused_and_not_made(site: Site) -> None:
    assert "there is no archive" in site.read("history", "key").errors
    assert not site.root.exists()


def test_commands_print_as_for_the_cluster(site: Site) -> None:
    with site.archiving():
        revision = site.write_files(12)[8]
    cluster = ("-a", site.node.config.kv_address)
    for command in (("get", "--prefix", "k/", "--revision", revision), ("export", "--revision", revision)):
        assert site.read(*command) == site.command(*command, *cluster)
    listing = ("history", "--prefix", "k/", "--limit", 9, "-o", "json")
    archived, live = (
        [{**json.loads(line), "time": None} for line in result.output.splitlines()]
        for result in (site.read(*listing), site.command(*listing, *cluster))
    )
    assert archived == live


def test_leases_are_restored_with_their_seconds(site: Site) -> None:
    ended = site.grant(500)
    with site.archiving():
        with_key, without_key = site.grant(300), site.grant(400)
        site.put_leased(b"held", with_key)
        site.put_leased(b"lost", ended)
        site.client.revoke_lease(ended)
        site.wait_for_leases({with_key, without_key})
    with site.restored() as client:
        found = {each.lease_id: (each.ttl_seconds, each.keys) for each in client.leases()}
        assert found == {with_key: (300, ("held",)), without_key: (400, ())}


def test_key_keeps_a_lease_that_ended_unseen(site: Site) -> None:
    with site.archiving():
        pass
    lease = site.grant(300)
    revision = site.put_leased(b"held", lease)
    site.client.revoke_lease(lease)
    with site.archiving():
        site.archived(site.revision)
    with site.restored("--from-archive", site.url, "--revision", revision) as client:
        client.revoke_lease(lease)
        assert client.get("held") is None


@pytest.mark.parametrize("auth", ["enabled", "disabled"])
def test_restore_says_whether_auth_is_enabled(site: Site, auth: str) -> None:
    site.client.add_user("root", "a password")
    site.client.grant_role("root", "root")
    if auth == "enabled":
        site.client.enable_users()
        site.client.close()
        site.client = Client(site.node.config.kv_address, username="root", password="a password", timeout_seconds=30)
    with site.archiving():
        backup = site.root / site.timeline.name(Backup(site.timeline.bases[0].backup))
    assert f"; auth is {auth}" in site.read("restore", "-d", site.folder / "of archive").output
    assert f"; auth is {auth}" in site.command("restore", backup, "-d", site.folder / "of backup").output


def test_users_are_those_of_the_moment(site: Site) -> None:
    site.client.add_user("root", "first password")
    site.client.grant_role("root", "root")
    site.client.enable_users()
    site.client.close()
    site.client = Client(site.node.config.kv_address, username="root", password="first password", timeout_seconds=30)
    with site.archiving():
        before = site.put("key")
        site.put("key")
        site.client.add_user("alice", "her password")
        wait_until(lambda: len(site.timeline.users) == 2, "the users are archived")
    assert len(site.timeline.bases) == 1
    with site.restored(username="alice", password="her password") as client:
        assert client.roles_of("alice") == ()
    with site.restored(
        "--from-archive", site.url, "--revision", before, username="root", password="first password"
    ) as client:
        assert client.users() == ("root",)


def test_restore_warns_of_users_that_were_archived_later(site: Site) -> None:
    with site.archiving():
        pass
    site.client.add_user("alice", "her password")
    revision = site.client.put("key", "1")
    site.client.put("key", "2")
    with site.archiving():
        wait_until(lambda: site.timeline.users, "the users are archived")
    assert "lacks a change to users" in site.read("restore", "--revision", revision, "-d", site.folder / "new").errors


@pytest.mark.long
def test_restore_does_not_warn_of_a_later_login(site: Site) -> None:
    site.client.add_user("root", "password")
    site.client.grant_role("root", "root")
    site.client.enable_users()

    def archive_login(number: int) -> None:
        site.client.close()
        site.client = Client(site.node.config.kv_address, username="root", password="password", timeout_seconds=30)
        with site.archiving():
            wait_until(lambda: len(site.timeline.users) >= number, "the token is archived")

    archive_login(1)
    archive_login(2)
    restored = site.read("restore", "--at", time_of(site.timeline.users[0].unix_ms + 1), "-d", site.folder / "new")
    assert (restored.status, restored.errors) == (0, "")


def test_damage_is_named_with_the_last_moment(site: Site) -> None:
    with site.archiving():
        revisions = site.write_files(4)
    name = site.name_with(revisions[2])
    whole = (site.root / name).read_bytes()
    for damaged in (whole[:-1], whole + b"\0", b"", whole[:-1] + bytes([whole[-1] ^ 1]), b"\xff" + whole[1:]):
        (site.root / name).write_bytes(damaged)
        verified = site.command("archive", site.url, "--verify")
        assert (verified.status, f"{name} is corrupt" in verified.output) == (1, True)
        assert f"{name} is corrupt" in site.read("restore", "-d", site.folder / "new").errors
        assert not (site.folder / "new").exists()
    assert f"to revision {revisions[1]} at" in verified.output
    assert f"--revision {revisions[1]}" in site.read("get", "key").errors
    assert archived_keys(site.location, revisions[1]) == keys_of(site.client, revisions[1])


def test_missing_file_is_named(site: Site) -> None:
    with site.archiving():
        revisions = site.write_files(4)
    (site.root / site.name_with(revisions[2])).unlink()
    for result in (site.command("archive", site.url, "--list"), site.read("export"), site.read("history", "")):
        assert (
            f"is missing, so the archive lacks revisions {revisions[2]} to {revisions[2]}"
            in result.output + result.errors
        )
    with site.restored("--from-archive", site.url, "--revision", revisions[1]) as client:
        assert keys_of(client) == keys_of(site.client, revisions[1])


def test_earlier_base_replaces_a_damaged_one(site: Site) -> None:
    with site.archiving():
        site.write_files(2)
        base = site.take_base()
        revision = site.write_files(2)[-1]
    path = site.root / site.timeline.name(Backup(base.backup))
    path.write_bytes(path.read_bytes()[:-40])
    warnings: list[str] = []
    assert archived_keys(site.location, revision, warnings.append) == keys_of(site.client)
    assert path.name in warnings[0]


def test_later_format_is_refused(site: Site) -> None:
    site.location.put("v2-0123456789abcdef/writer")
    assert "has format 2" in site.command("archive", site.url, "--list").errors


def test_stored_sample_with_a_break_is_read(site: Site, tmp_path: Path) -> None:
    with tarfile.open(ROOT / "tests" / "data" / "archive-with-a-break.tar.xz") as tar:
        extract(tar, tmp_path)
    assert site.read("get", "schema").output == "other"
    assert (site.timeline.breaks, site.timeline.claim.keep_ms) == (1, 7 * 86_400_000)


def test_stored_sample_is_restored(site: Site, tmp_path: Path) -> None:
    with tarfile.open(ROOT / "tests" / "data" / "archive-format-1.tar.xz") as tar:
        extract(tar, tmp_path)
    assert site.command("archive", site.url, "--verify").status == 0
    assert site.read("get", "color", "--revision", 2).output == "blue"
    with site.restored(username="root", password="sample password") as client:
        assert [(each.key, each.value) for each in client.entries("")] == [("held", b"x"), ("long", b"x" * 2_000)]
        assert sorted(each.ttl_seconds for each in client.leases()) == [300, 400]
