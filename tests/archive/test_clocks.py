"""Clocks that were wrong for a while: the times of readers, and retention."""

import random
from contextlib import suppress
from pathlib import Path

import pytest

from meteora.archive import recording
from meteora.archive.blocks import Block, Facts
from meteora.archive.claim import Claim, Claimant, decode_claim, now_ms
from meteora.archive.layout import ArchiveTimeline, Base, Changes, UsersFile
from meteora.archive.location import Directory
from meteora.archive.times import Stamp, choose_revision, revision_at
from meteora.archive.upkeep import Upkeep
from meteora.client.past import time_of
from meteora.errors import ArchiveRefused
from tests.archive.site import Site
from tests.polling import wait_until

HOUR_MS = 3_600_000
YEAR_MS = 365 * 24 * HOUR_MS


@pytest.mark.parametrize("seed", range(24))
def test_times_outside_a_wrong_stretch_are_exact(tmp_path: Path, seed: int) -> None:
    chance, line = random.Random(seed), ArchiveTimeline(Directory(tmp_path), 1, {})
    true = {revision: now_ms() - (41 - revision) * 24 * HOUR_MS for revision in range(1, 41)}
    wrong = range(begin := chance.randrange(4, 30), begin + chance.randrange(1, 8))
    offset = chance.choice((-1, 1)) * chance.choice((YEAR_MS // 4, YEAR_MS))
    times = [(revision, unix_ms + offset * (revision in wrong)) for revision, unix_ms in true.items()]
    line.location.put(line.name(Base(*times.pop(0), 0)))
    while part := times[: chance.choice((1, 3, 10))]:
        del times[: len(part)]
        facts = Facts(part[0][0] - 1, part[-1][0], max(dict(part).values()), part, [], [], has_all_leases=False)
        line.location.put(line.name(Changes(1, facts.after, facts.after, *facts[:3])), Block(facts, b"").encode())
    line = line.listed_again()
    for revision, unix_ms in true.items():
        with suppress(*[ArchiveRefused] * (revision in wrong or revision + 1 in wrong)):
            assert revision_at(line, unix_ms + 1_000) == revision


def test_time_that_the_clock_ran_through_twice_is_refused() -> None:
    stamps = [Stamp(revision, revision % 10 * 1_000) for revision in range(1, 20)]
    with pytest.raises(ArchiveRefused, match="revision 5 or 15"):
        choose_revision(stamps, 5_500, 10_000)


@pytest.mark.parametrize(
    ("minutes", "wanted"),
    [([0, 61, 70, 80, 90, 31, 32], 75), ([0, 100, 41, 45, 50, 111], 47), ([60, 70, 80, 21], 75)],
    ids=["ahead", "behind", "start"],
)
def test_quiet_time_does_not_pass_for_the_jump(minutes: list[int], wanted: int) -> None:
    stamps = [Stamp(revision, each * 60_000) for revision, each in enumerate(minutes, start=1)]
    with pytest.raises(ArchiveRefused):
        choose_revision(stamps, wanted * 60_000, 2 * HOUR_MS)


def test_time_long_after_a_last_step_back_is_placed() -> None:
    assert choose_revision([Stamp(1, 5_000), Stamp(2, 2_000)], HOUR_MS, 2 * HOUR_MS) == 2


def test_short_step_back_selects_no_later_write() -> None:
    assert choose_revision([Stamp(1, 0), Stamp(2, 5_000), Stamp(3, 4_000)], 4_500, 10_000) == 1


def test_writer_corrects_a_last_time_that_is_ahead(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(recording, "RENEW_SECONDS", 0.05)
    with site.archiving():
        pass
    (base,) = site.timeline.bases
    shift(site, base, YEAR_MS)
    with site.archiving():
        wait_until(lambda: revision_at(site.timeline, now_ms()) == base.revision, "the present has its revision")
        newest = max(site.timeline.changes)
        site.grant(600)
        wait_until(lambda: max(site.timeline.changes) > newest, "another file follows the correction")
    assert revision_at(site.timeline, now_ms()) == base.revision


@pytest.mark.parametrize("is_old", [False, True])
def test_base_that_is_ahead_hides_no_lease(site: Site, is_old: bool) -> None:
    with site.archiving():
        site.put("key")
        base = site.take_base()
        site.wait_for_leases({later := site.grant(600)})
    with site.archiving():
        wait_until(lambda: len({each.writer for each in site.timeline.changes}) == 2, "the first files can be merged")
    shift(site, base, YEAR_MS)
    if is_old:
        upkeep = Upkeep(lambda: None)
        upkeep.merge(site.timeline)
        upkeep.remove_redundant_files(site.timeline)
        upkeep.trim(site.timeline, Claim(b"", now_ms() + HOUR_MS, now_ms() + HOUR_MS, 1))
    site.location.delete(site.timeline.name(max(site.timeline.changes)))
    with site.restored() as client:
        assert [each.lease_id for each in client.leases()] == [later]


@pytest.mark.parametrize("is_missing", [False, True])
def test_base_replaces_a_lost_list_of_its_revision(site: Site, is_missing: bool) -> None:
    with site.archiving():
        site.wait_for_leases(set())
        site.wait_for_leases({lease := site.grant(600)})
    name = site.timeline.name(max(site.timeline.changes))
    site.location.delete(name) if is_missing else site.location.put(name, b"damaged")
    site.take_base()
    with site.restored() as client:
        assert [each.lease_id for each in client.leases()] == [lease]


def test_base_that_is_ahead_hides_no_users_of_its_version(site: Site) -> None:
    with site.put_back_later():
        site.client.add_user("lost", "a password")
        with site.archiving():
            pass
    shift(site, *site.timeline.bases, YEAR_MS)
    site.client.add_user("other", "a password")
    with site.archiving():
        wait_until(lambda: len(site.timeline.users) == 2, "the other users are archived")
    with site.restored() as client:
        assert client.users() == ("other",)


def test_users_that_are_ahead_hide_no_later_ones(site: Site) -> None:
    with site.archiving():
        site.client.add_user("first", "a password")
        wait_until(lambda: site.timeline.users, "the first user is archived")
        site.client.add_user("second", "a password")
        wait_until(lambda: len(site.timeline.users) == 2, "the second user is archived")
    shift(site, site.timeline.users[0], YEAR_MS)
    with site.restored("--from-archive", site.url, "--at", time_of(now_ms())) as client:
        assert client.users() == ("first", "second")


def test_lists_of_leases_go_although_no_key_changes(site: Site) -> None:
    with site.archiving():
        site.wait_for_leases({site.grant(600)})
    old = site.take_base()
    wait_until(lambda: now_ms() > old.unix_ms, "the clock has moved on")
    site.take_base()
    Upkeep(lambda: None).trim(site.timeline, Claim(b"", old.unix_ms + HOUR_MS, old.running_ms + HOUR_MS, HOUR_MS))
    assert site.timeline.changes == []


def shift(site: Site, base: Base | UsersFile, offset_ms: int) -> None:
    line = site.timeline
    (site.root / line.name(base)).rename(site.root / line.name(base._replace(unix_ms=base.unix_ms + offset_ms)))


@pytest.mark.parametrize(
    ("base_ms", "wall_ms", "running_ms", "bases"),
    [(0, YEAR_MS, 0, 2), (0, 0, YEAR_MS, 2), (-YEAR_MS, 0, 0, 2), (0, HOUR_MS, HOUR_MS, 1), (YEAR_MS, 0, HOUR_MS, 1)],
)
def test_retention_needs_two_clocks(site: Site, base_ms: int, wall_ms: int, running_ms: int, bases: int) -> None:
    with site.archiving():
        site.put("key")
    shift(site, site.take_base(), base_ms)
    Upkeep(lambda: None).trim(site.timeline, Claim(b"", now_ms() + wall_ms, now_ms() + running_ms, HOUR_MS // 2))
    assert len(site.timeline.bases) == bases


def test_running_time_goes_on_from_the_archive() -> None:
    claimant = Claimant(HOUR_MS)
    for running_ms in (YEAR_MS, 1, 0):
        claimant.resume(running_ms)
    assert decode_claim(claimant.claim().encode()).running_ms // HOUR_MS == YEAR_MS // HOUR_MS


@pytest.mark.parametrize(("content", "claim"), [(b"a 5\n", Claim(b"a", 5, 5)), (b"", Claim()), (b"a \xff", Claim())])
def test_old_or_damaged_claim_is_read(content: bytes, claim: Claim) -> None:
    assert decode_claim(content) == claim
