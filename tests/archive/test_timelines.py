"""Several histories in one location: disks that were put back, and drills."""

from collections.abc import Iterator

import pytest

from meteora.archive import archiver, continuity
from meteora.archive.bases import take
from meteora.archive.choice import Target
from meteora.archive.claim import Claim, now_ms
from meteora.archive.layout import Backup, timelines_of
from meteora.archive.location import Directory
from meteora.archive.recording import TermValidator
from meteora.archive.undo import ArchiveUndo
from meteora.archive.upkeep import Upkeep
from meteora.client import Client
from meteora.errors import ArchiveRefused, ArchiveUnavailable, ChangeRefused
from tests.archive.site import WEEK_SECONDS, Site, archived_keys, keys_of
from tests.cluster.processes import meteora
from tests.polling import wait_until


def upgrade(client: Client, schema: str) -> int:
    """Make revisions of which only the first depends on `schema`."""
    client.put("schema", schema)
    client.put("lock", "")
    return client.delete("lock")


@pytest.mark.parametrize("upgrades", [0, 1, 2])
def test_disk_that_was_put_back_begins_a_timeline(site: Site, upgrades: int) -> None:
    with site.put_back_later(), site.archiving():
        site.archived(upgrade(site.client, "lost"))
    lost = f"{site.url}/{site.timeline.folder}"
    for _ in range(upgrades):
        upgrade(site.client, "other")
    with site.archiving():
        site.put("later")
    assert archived_keys(site.location, float("inf")) == keys_of(site.client)
    assert site.command("get", "schema", "--from-archive", lost).output == "lost"
    verified = site.command("archive", site.url, "--verify")
    assert (verified.status, verified.output.count("after a break")) == (0, 1)


def test_running_archiver_checks_each_connection(site: Site) -> None:
    with site.archiving():
        with site.put_back_later():
            site.put("key", "lost")
        site.client.put("key", "other")
        wait_until(lambda: site.timeline.breaks and site.timeline.bases, "a new timeline has a base")
        site.put("later")
    assert archived_keys(site.location, float("inf")) == keys_of(site.client)


def test_base_of_a_new_timeline_waits_for_no_pause_after_a_failure(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    failures = [ArchiveUnavailable("the disk is away")]

    class Faltering(Directory):
        def write(self, name, parts):
            if "/backups/" in name and failures:
                raise failures.pop()
            super().write(name, parts)

    monkeypatch.setattr(archiver, "RETRY_SECONDS", 3_600)
    with site.archiving(location=Faltering(site.root)):
        assert site.timeline.bases
    assert not failures


def test_each_new_timeline_ends_the_pause(site: Site) -> None:
    with site.archiving() as running:
        with site.put_back_later():
            site.put("key", "lost")
            signals = []
            running._timeline_began.set = lambda: signals.append("set")
        site.client.put("key", "other")
        wait_until(lambda: signals, "the upkeep is told")


def test_lost_user_is_a_break(site: Site) -> None:
    with site.put_back_later(), site.archiving():
        site.client.add_role("lost")
        wait_until(lambda: site.timeline.users, "the users are archived")
    with site.archiving():
        assert site.timeline.breaks == 1


def test_other_users_of_the_same_version_are_archived(site: Site) -> None:
    with site.put_back_later(), site.archiving():
        site.client.add_user("lost", "a password")
        wait_until(lambda: site.timeline.users, "the users are archived")
    site.client.add_user("other", "a password")
    with site.archiving():
        wait_until(lambda: len(site.timeline.users) == 2, "the other users are archived")
    with site.restored() as client:
        assert client.users() == ("other",)


def test_equal_events_before_a_gap_prove_nothing(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    with site.archiving():
        site.put("common")
    with site.put_back_later():
        site.client.compact(upgrade(site.client, "lost"))
        with site.archiving():
            wait_until(lambda: len(site.timeline.bases) == 2, "there is a new base")
    upgrade(site.client, "other")
    monkeypatch.setattr(continuity, "JITTER_MS", 0)
    with site.archiving():
        assert site.timeline.breaks


def test_undo_across_a_gap_warns(site: Site) -> None:
    with site.archiving():
        revision = site.put("key")
    site.client.compact(upgrade(site.client, "unseen"))
    with site.archiving():
        assert "a gap follows" in site.read("undo", "--prefix", "", "--to", revision, "--dry-run").errors


@pytest.mark.parametrize("upgrades", [0, 1])
def test_undo_finds_a_break_by_itself(site: Site, upgrades: int) -> None:
    with site.put_back_later(), site.archiving():
        revision = site.archived(upgrade(site.client, "lost"))
    for _ in range(upgrades):
        upgrade(site.client, "other")
    with pytest.raises(ArchiveRefused, match=site.timeline.folder):
        ArchiveUndo(site.client, site.location, pytest.fail).plan(b"", Target(revision))


def test_reader_names_an_idle_cluster_that_may_still_run(site: Site) -> None:
    with site.archiving():
        folder = site.timeline.folder
        with site.restored() as client, site.archiving(client=client):
            assert folder in site.read("export").errors


def test_reader_names_a_cluster_whose_archiver_was_down_during_a_drill(site: Site) -> None:
    with site.archiving():
        production = site.timeline
    site.location.put(production.claim_name, Claim(b"down", now_ms() - 3_600_000).encode())
    with site.restored() as client, site.archiving(client=client):
        assert f"/{production.folder}" in site.read("export").errors


def test_compacted_difference_shows_in_the_times(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    with site.put_back_later(), site.archiving():
        site.archived(upgrade(site.client, "lost"))
    site.client.compact(upgrade(site.client, "other"))
    with monkeypatch.context() as patch:
        patch.setattr(continuity, "JITTER_MS", 0)
        with site.archiving():
            assert site.timeline.breaks


@pytest.mark.parametrize("is_delete", [False, True])
def test_cluster_that_has_compacted_all_goes_on(site: Site, is_delete: bool) -> None:
    with site.archiving():
        revision = site.put("key")
        site.client.compact(site.archived(site.client.delete("key")) if is_delete else revision)
    with site.archiving():
        site.put("later")
    assert (site.timeline.breaks, len(site.timeline.bases)) == (0, 1)


def test_base_needs_the_connection_of_its_term(site: Site) -> None:
    with site.archiving() as copy:
        validator, line = TermValidator(copy._recording, lambda: None), site.timeline
    with pytest.raises(ChangeRefused):
        take(site.client, line, Backup(1), validator, with_keys=True)
    with pytest.raises(ChangeRefused):
        validator.note_end(site.client.put("unseen", ""))


def test_undo_asks_before_it_uses_a_lost_history(site: Site) -> None:
    with site.put_back_later(), site.archiving():
        revision = site.put("key", "lost")
    folder, undo = site.timeline.folder, ("undo", "--prefix", "key", "--to", revision, "--yes")
    with site.archiving():
        assert f"/{folder}" in site.read(*undo).errors
    site.url += f"/{folder}"
    site.read(*undo)
    assert site.client.get("key") == b"lost"


@pytest.fixture
def drill(site: Site) -> Iterator[int]:
    """The last revision of a restored copy that has archived beside its source, which goes on."""
    with site.archiving():
        site.put("key", "production")
        with site.restored() as client, site.archiving(client=client):
            revision = site.archived(client.put("key", "drill"))
        put_in_production(site, "order")
        yield revision


def put_in_production(site: Site, key: str) -> None:
    revision = site.client.put(key, "")
    wait_until(lambda: timelines_of(site.location)[0].recorded_revision >= revision, "production's write is archived")


def test_readers_ask_which_timeline_is_meant(site: Site, drill: int) -> None:
    folders = [each.folder for each in timelines_of(site.location)]
    for command in (("get", "key"), ("export",), ("history", "key"), ("restore", "-d", site.folder / "new")):
        result = site.read(*command)
        assert (result.status, [f"/{each}" in result.errors for each in folders]) == (1, [True, True])
    values = [site.command("get", "key", "--from-archive", f"{site.url}/{each}/").output for each in folders]
    assert values == ["production", "drill"]


def test_undo_uses_its_own_timeline(site: Site, drill: int) -> None:
    moment = now_ms()
    wait_until(lambda: now_ms() > moment + 1, "the clock has moved on")
    put_in_production(site, "mistake")
    plan = ArchiveUndo(site.client, site.location, pytest.fail).plan(b"", Target(unix_ms=moment))
    assert [each.key for each in plan.steps] == ["mistake"]


def test_undo_refuses_a_revision_of_a_drill(site: Site, drill: int) -> None:
    with pytest.raises(ArchiveRefused, match="does not contain this point in time"):
        ArchiveUndo(site.client, site.location, pytest.fail).plan(b"", Target(drill))


def test_restored_cluster_can_undo_to_its_source(site: Site) -> None:
    with site.archiving():
        revision = site.put("key", "wanted")
        site.put("mistake")
    with site.restored() as client, site.archiving(client=client):
        plan = ArchiveUndo(client, site.location, lambda _: None).plan(b"", Target(revision))
    assert [each.key for each in plan.steps] == ["mistake"]


@pytest.mark.parametrize(("days", "is_live"), [(6, False), (100, True)])
def test_drill_removes_nothing_that_its_source_keeps(site: Site, days: int, is_live: bool) -> None:
    with site.archiving():
        site.put("key")
    with site.restored() as client, site.archiving(client=client):
        source, own = timelines_of(site.location)
    later_ms = now_ms() + days * 86_400_000
    if is_live:
        site.location.put(source.claim_name, Claim(b"idle", later_ms, later_ms, WEEK_SECONDS * 1000).encode())
    Upkeep(lambda: None).retire(source, own, Claim(b"drill", later_ms, later_ms, 1))
    assert archived_keys(site.location, site.revision) == keys_of(site.client)


def test_archiver_takes_no_timeline(site: Site) -> None:
    result = meteora("archive", f"{site.url}/v1-0123456789abcdef", "-a", site.node.config.kv_address)
    assert "remove /v1-" in result.stderr
