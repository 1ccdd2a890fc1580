"""Merges and retention, also when they are killed, or run beside a reader."""

import os
import shutil
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from itertools import count

import pytest

from meteora.archive import location, upkeep
from meteora.archive.choice import Place
from meteora.archive.claim import Claim
from meteora.archive.coverage import Coverage
from meteora.archive.history import history_of
from meteora.archive.layout import Backup, timelines_of
from meteora.archive.moment import moment_of
from meteora.archive.upkeep import Upkeep
from tests.archive.site import WEEK_SECONDS, Site, archived_keys, keys_of
from tests.polling import wait_until

KEEP_MS = WEEK_SECONDS * 1000


class Killed(Exception):
    pass


@pytest.fixture(autouse=True)
def short_spans(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(upkeep, "SPANS", (16, 4))


def tidy(site: Site, first_kept_ms: int = 0, check: Callable[[], object] = lambda: None) -> None:
    """Do two rounds: the second removes the files that the first has merged."""
    keeper, now = Upkeep(check), Claim(b"", first_kept_ms + KEEP_MS, first_kept_ms + KEEP_MS, KEEP_MS)
    for _ in range(2):
        *others, line = timelines_of(site.location)
        keeper.remove_redundant_files(line)
        keeper.trim(line, now)
        for each in others:
            keeper.retire(each, line, now)
        keeper.merge(line.listed_again())


def test_merge_leaves_few_files_and_all_moments(site: Site) -> None:
    with site.archiving():
        revisions = site.write_files(21)
    tidy(site)
    assert (len(site.timeline.changes) < 8, site.timeline.merged) == (True, [])
    for revision in revisions[::4]:
        assert archived_keys(site.location, revision) == keys_of(site.client, revision)


def test_no_merge_reaches_across_a_base(site: Site) -> None:
    with site.archiving():
        site.write_files(5)
        base = site.take_base()
        site.write_files(12)
    tidy(site)
    assert not any(each.after < base.revision < each.revision for each in site.timeline.changes)


def test_kill_at_any_step_spares_the_kept_moments(site: Site) -> None:
    with site.archiving():
        site.write_files(5)
        base = site.take_base()
        last = site.write_files(6)[-1]
    shutil.copytree(site.root, site.folder / "before")

    def check(steps: "count[int]") -> None:
        if not next(steps):
            raise Killed

    for number in count():
        shutil.rmtree(site.root)
        shutil.copytree(site.folder / "before", site.root)
        with suppress(Killed):
            tidy(site, base.unix_ms, partial(check, count(-number)))
            break
        coverage = Coverage(site.timeline, reads_files=True)
        assert coverage.problems == []
        assert [(each.base.revision <= base.revision, each.revision) for each in coverage.spans] == [(True, last)]
    assert (number > 10, site.timeline.bases, len(site.timeline.backups)) == (True, [base], 1)
    assert all(each.revision >= base.revision for each in site.timeline.changes)
    assert archived_keys(site.location, last) == keys_of(site.client)


def test_moment_before_a_base_keeps_the_earlier_one(site: Site) -> None:
    with site.archiving():
        first = site.write_files(2)[0]
        base = site.take_base()
    tidy(site, base.unix_ms - 1)
    assert archived_keys(site.location, first) == keys_of(site.client, first)


def test_damaged_base_keeps_the_earlier_one(site: Site) -> None:
    with site.archiving():
        last = site.write_files(2)[-1]
        base = site.take_base()
    (site.root / site.timeline.name(Backup(base.backup))).write_bytes(b"damaged")
    tidy(site, base.unix_ms)
    assert archived_keys(site.location, last, lambda _: None) == keys_of(site.client)


def test_damaged_file_is_not_merged_and_needs_a_base(site: Site) -> None:
    with site.archiving():
        revisions = site.write_files(9)
    path = site.root / site.name_with(revisions[0])
    path.write_bytes(path.read_bytes()[:-1])
    keeper = Upkeep(lambda: None)
    keeper.merge(site.timeline)
    assert site.name_with(revisions[0]).endswith(path.name)
    assert keeper.lacks_base(site.timeline)


def test_readers_go_on_after_a_merge(site: Site) -> None:
    with site.archiving():
        last = site.write_files(10)[-1]
    listed, whole = site.timeline, list(history_of(site.location, lambda _: True, pytest.fail))
    changes = history_of(site.location, lambda _: True, pytest.fail)
    newest = next(changes)
    tidy(site)
    assert [newest, *changes] == whole
    assert Coverage(listed, reads_files=True).problems == []
    with moment_of(Place(listed), lambda _: True, pytest.fail) as moment:
        assert moment.revision == last


def test_old_line_ends_when_no_kept_moment_is_in_it(site: Site) -> None:
    with site.archiving():
        site.put("key")
    with site.restored() as client, site.archiving(client=client):
        begun_ms = site.timeline.bases[0].unix_ms
    tidy(site, begun_ms - 1)
    assert len(timelines_of(site.location)) == 2
    tidy(site, begun_ms)
    assert [each.bases[0].unix_ms for each in timelines_of(site.location)] == [begun_ms]


def test_damaged_base_keeps_the_old_line(site: Site) -> None:
    with site.archiving():
        site.put("key")
    with site.restored() as client, site.archiving(client=client):
        (base,) = site.timeline.bases
    (site.root / site.timeline.name(Backup(base.backup))).write_bytes(b"damaged")
    tidy(site, base.unix_ms)
    assert len(timelines_of(site.location)) == 2


def test_partial_file_goes_only_when_abandoned(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    with site.archiving():
        pass
    old, fresh = (site.root / site.timeline.folder / "backups" / f"tmp{name}.partial" for name in ("old", "fresh"))
    old.touch()
    fresh.touch()
    monkeypatch.setattr(location, "ABANDONED_SECONDS", 0.0)
    directory = site.location
    directory.remove_partial_files()
    fresh.write_bytes(b"more")
    os.utime(fresh, (0, 0))
    directory.remove_partial_files()
    assert (old.exists(), fresh.exists()) == (False, True)


def test_archiver_renews_its_base_and_drops_the_old(site: Site) -> None:
    with site.archiving(keep_seconds=1):
        first = site.timeline.bases[0]
        revision = site.put("key")
        wait_until(lambda: first not in site.timeline.bases, "the first base is removed")
    assert archived_keys(site.location, revision) == keys_of(site.client)
