"""Reads and undos at a time that thinning or an outage has made uncertain, in the cluster and in an archive."""

import asyncio
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from meteora.archive import recording
from meteora.archive.claim import now_ms
from meteora.archive.location import Directory
from meteora.client import AsyncClient
from meteora.client.net import async_pool
from meteora.client.past import time_of
from meteora.state.keyspace import past
from meteora.state.timeline import Mark
from tests.archive.site import Result, Site
from tests.polling import wait_until

pytestmark = pytest.mark.long

BEFORE_MS = now_ms() // 1_000 * 1_000 - 20 * 3_600_000
AFTER_MS = BEFORE_MS + 100_000
AT = str(time_of(BEFORE_MS + 80_000))

REFUSED = ("created/", "deleted/", "passing/", "restored/", "leased-then/")
PLANNED = ("quiet/", "same/", "lock/", "leased-now/")


def write_around_the_time(site: Site) -> int:
    """Change each prefix as its name says. Return the last revision."""
    client, lease = site.client, site.grant(600)
    client.put("created/new", "")
    client.delete("deleted/key")
    client.put("passing/new", "")
    client.delete("passing/new")
    client.put("restored/key", "other")
    client.put("restored/key", "old")
    site.put_leased(b"leased-then/key", lease)
    client.put("same/key", "old")
    site.put_leased(b"lock/new", lease)
    client.delete("lock/new")
    client.put("leased-now/new", "")
    return site.put_leased(b"leased-now/new", lease)


def archive_at_the_earlier_time(site: Site) -> None:
    """Make an archive with only a base, dated `BEFORE_MS`."""
    with site.archiving():
        pass
    line = site.timeline
    for file in (*line.changes, *line.gaps, *line.bases):
        site.location.delete(line.name(file))
    site.location.put(line.name(line.bases[0]._replace(unix_ms=BEFORE_MS)))


@pytest.fixture
def candidates(site: Site, monkeypatch: pytest.MonkeyPatch) -> tuple[int, int]:
    """The first and the last revision that `AT` may mean. The archiver was down from before them until now."""
    monkeypatch.setattr(past, "SEARCHED_CHANGES", 3)
    first = max(site.client.put(f"{each}key", "old") for each in REFUSED + PLANNED)
    archive_at_the_earlier_time(site)
    last = write_around_the_time(site)
    site.client.put("unrelated", "")
    latest = max(site.client.put(f"{each}key", "mistake") for each in REFUSED + PLANNED)
    timeline = site.node.node.revision_times.timeline
    wait_until(lambda: timeline.marks[-1].revision == latest, "the last write has a mark")
    timeline.marks[:-1] = Mark(first, 0, BEFORE_MS - AFTER_MS, BEFORE_MS), Mark(last + 1, 0, 0, AFTER_MS)
    timeline._unix_times = None
    with site.archiving():
        site.archived(latest)
    return first, last


@pytest.fixture(params=["cluster", "archive"])
def run(site: Site, request: pytest.FixtureRequest) -> Callable[..., Result]:
    if request.param == "archive":
        return site.read
    return lambda *words: site.command(*words, "-a", site.node.config.kv_address)


def test_read_warns_with_its_revision_and_time(run, candidates) -> None:
    used = f"using revision {candidates[0]} of {time_of(BEFORE_MS).astimezone().isoformat()}"
    for words in (["get", "quiet/key"], ["get", "--prefix", "quiet/"], ["export"]):
        status, output, errors = run(*words, "--at", AT)
        assert (status, "old" in output, errors.count("meteora: warning:"), used in errors) == (0, True, 1, True)


def test_read_at_a_recorded_time_does_not_warn(run, candidates) -> None:
    status, _, errors = run("get", "quiet/key", "--at", time_of(BEFORE_MS + 1_000))
    assert (status, "warning" in errors) == (0, False)


def test_undo_refuses_an_uncertain_plan(site: Site, run, candidates) -> None:
    revision, (first, last) = site.revision, candidates
    if run == site.read:
        last += 1  # An archive can't rule out that an outage has delayed the mark itself.
    for prefix in (*REFUSED, ""):
        status, _, errors = run("undo", "--prefix", prefix, "--to", AT, "--yes")
        assert (status, site.revision) == (1, revision), prefix
        assert all(f"revision {each} to" in errors for each in (first, last))


def test_refusal_of_an_archive_points_to_its_history(site: Site, candidates) -> None:
    assert "`meteora history --from-archive`" in site.read("undo", "--prefix", "", "--to", AT).errors


def test_undo_accepts_a_plan_that_all_candidates_share(site: Site, run, candidates) -> None:
    for prefix in PLANNED:
        assert run("undo", "--prefix", prefix, "--to", AT, "--yes").errors == ""
        assert site.client.get(f"{prefix}key") == b"old"


def test_client_warns_at_the_line_of_its_caller(site: Site, candidates) -> None:
    async def read() -> None:
        async with AsyncClient(site.node.config.kv_address) as client:
            await client.keys("", at=AT)

    with pytest.warns(RuntimeWarning, match=f"up to revision {candidates[1]}") as given:
        asyncio.run(read())
    assert [each.filename for each in given] == [__file__]


def test_restore_warns(site: Site, candidates) -> None:
    result = site.read("restore", "--at", AT, "-d", site.folder / "restored")
    assert (result.status, f"up to revision {candidates[1] + 1}" in result.errors) == (0, True)


def test_times_of_a_prompt_archiver_stay_certain(site: Site, candidates) -> None:
    line = site.timeline
    for file in line.changes:
        (site.root / line.name(file)).rename(site.root / line.name(file._replace(writer=BEFORE_MS * 1_000_000)))
    status, _, errors = site.read("get", "quiet/key", "--at", AT)
    assert (status, "warning" in errors) == (0, False)


@pytest.mark.parametrize(("renewed_ms", "warns"), [(BEFORE_MS, True), (now_ms(), False)], ids=["stopped", "idle"])
def test_read_warns_if_the_archiver_had_stopped(site: Site, renewed_ms: int, warns: bool) -> None:
    revision = site.client.put("key", "old")
    archive_at_the_earlier_time(site)
    site.location.put(site.timeline.claim_name, site.timeline.claim._replace(unix_ms=renewed_ms).encode())
    status, output, errors = site.read("get", "key", "--at", "10h ago")
    assert (status, output, "warning:" in errors, f"using revision {revision} " in errors) == (0, "old", warns, warns)


def marked_put(site: Site, value: str) -> int:
    revision, times = site.client.put("key", value), site.node.node.revision_times
    wait_until(lambda: times.timeline.marks and times.timeline.marks[-1].revision == revision, "the write has a mark")
    return revision


def put_before_a_pause(site: Site) -> int:
    """Pause the node between a write and its mark. Return a time late in the pause."""

    async def put_and_pause() -> int:
        async with AsyncClient(site.node.config.kv_address, timeout_seconds=30) as client:
            await client.put("key", "good")
            at_ms = int(time.time() * 1_000) + 3_000
            time.sleep(5)  # noqa: ASYNC251  this is the pause
            return at_ms

    return site.node.thread.run(put_and_pause())


class HangingDisk(Directory):
    def __init__(self, root: Path, part: str) -> None:
        super().__init__(root)
        self._part = part
        self.works, self.hangs = threading.Event(), threading.Event()
        self.works.set()

    def write(self, name: str, pieces: Iterable[bytes]) -> None:
        if self._part in name and not self.works.is_set():
            self.hangs.set()
            self.works.wait()
        super().write(name, pieces)


@contextmanager
def archiver_that_is(state: str, site: Site) -> Iterator[None]:
    """Run a block beside such an archiver, which catches up afterwards."""
    disk = HangingDisk(site.root, "/changes/")
    with site.archiving(location=disk) as archiver:
        site.archived(marked_put(site, "old"))
        try:
            if state == "behind":
                disk.works.clear()
                site.client.put("stored", "")
                wait_until(disk.hangs.is_set, "the disk hangs")
                read = site.client.put("read", "")
                wait_until(lambda: archiver._recording._revision == read, "the next block waits for the disk")
            if state in ("behind", "connected"):
                yield
        finally:
            disk.works.set()
        site.archived(site.revision)
    if state == "stopped":
        yield
        with site.archiving():
            site.archived(site.revision)
    elif state == "starting":
        disk = HangingDisk(site.root, site.timeline.claim_name)
        disk.works.clear()
        with site.archiving(location=disk):
            try:
                yield
            finally:
                disk.works.set()
            site.archived(site.revision)


@pytest.fixture
def lasting_connection(monkeypatch: pytest.MonkeyPatch) -> None:
    """A lost connection would start a new writer by itself."""
    monkeypatch.setattr(async_pool, "KEEPALIVE_SECONDS", 60.0)


@pytest.mark.usefixtures("lasting_connection")
@pytest.mark.parametrize(
    ("state", "skew_seconds"), [("stopped", 0), ("starting", 0), ("behind", 0), ("behind", -20), ("connected", 0)]
)
def test_undo_to_a_time_within_an_outage_keeps_its_write(site: Site, state: str, skew_seconds: int) -> None:
    with pytest.MonkeyPatch.context() as patch:
        # The archiver reads this clock, and the node does not.
        patch.setattr(time, "time_ns", lambda: int((time.time() + skew_seconds) * 1e9))
        with archiver_that_is(state, site):
            marked_put(site, "old")
            at_ms = put_before_a_pause(site)
            marked_put(site, "mistake")
    for source in (("--from-archive", site.url), ()):
        undo = "undo", "--prefix", "", "--to", time_of(at_ms), "--yes", "-a", site.node.config.kv_address
        # The node or the archiver may have read the clock just before the pause.
        assert "to keep them" in site.command(*undo, *source).errors or site.client.get("key") == b"good"


@pytest.mark.usefixtures("lasting_connection")
@pytest.mark.parametrize(("unthinned_ms", "warns"), [(0, True), (recording.UNTHINNED_MS, False)])
def test_read_warns_if_the_archiver_was_far_behind(site: Site, monkeypatch, unthinned_ms: int, warns: bool) -> None:
    with archiver_that_is("behind", site):
        marked_put(site, "old")
        at_ms = now_ms() + 2_500
        wait_until(lambda: now_ms() > at_ms + 100, "the requested time has passed")
        marked_put(site, "new")
        monkeypatch.setattr(recording, "UNTHINNED_MS", unthinned_ms)
    _, output, errors = site.read("get", "key", "--at", time_of(at_ms))
    assert (output, "warning:" in errors) == ("old", warns)
