"""The archiver, which archives a cluster continuously until it is cancelled.

A newly started archiver becomes the writer. A writer that finds another archiver's claim becomes a standby, and
reclaims the timeline when archiving stalls. After an error or a lost connection, the writer starts a new *term* (one
recording session, unrelated to Raft terms) from a fresh listing, as it would after a crash.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Final

from meteora.archive import bases
from meteora.archive.claim import RENEW_SECONDS, Claim, Claimant
from meteora.archive.continuity import Interrupted
from meteora.archive.layout import ArchiveTimeline, Backup, Changes, ensure_related, parse, timeline_of, timelines_of
from meteora.archive.location import Location
from meteora.archive.progress import Progress
from meteora.archive.recording import Deposed, Recording, TermValidator
from meteora.archive.upkeep import Upkeep
from meteora.client import Client
from meteora.client.core.etcd_methods import REVISION_TIMES
from meteora.client.errors import NotSupported
from meteora.errors import (
    ArchiveRefused,
    ArchiveUnavailable,
    ConfigurationError,
    MeteoraError,
    PermissionDenied,
    Unauthenticated,
)
from meteora.migrate.etcd_store import EtcdStore
from meteora.observability.logs import OnceLog, get_logger
from meteora.pb import maintenance_pb2

RETRY_SECONDS: Final = 0.5
"""Seconds before a new term starts, and the initial backoff after a failure."""

STALL_SECONDS: Final = 4.0
"""Seconds between a standby's checks for new files while the archive is behind the cluster."""

MAX_STALL_MULTIPLIER: Final = 32
"""Maximum multiple of `STALL_SECONDS`.

A takeover after a stall doubles the wait, so that slow archivers stop deposing each other.
"""

USERS_SECONDS: Final = 10.0
"""Seconds between checks for changes to users and roles, while waiting for the next maintenance round."""

ROUND_SECONDS: Final = 60.0
IDLE_ROUND_SECONDS: Final = 3_600.0
"""Seconds between maintenance rounds for a busy and an idle cluster, capped at a quarter of the retention period."""

_NON_RETRYABLE: Final = (ArchiveRefused, NotSupported, PermissionDenied, Unauthenticated)

_log = get_logger("archive")


class _Stopped(Exception):
    """The archiver was cancelled, so its worker thread must exit."""


class Archiver:
    """One instance of `meteora archive`."""

    def __init__(self, client: Client, location: Location, keep_seconds: float) -> None:
        if location.timeline:
            raise ConfigurationError(
                f"the archiver selects the timeline automatically: remove /{location.timeline} from the location"
            )
        self.progress = Progress()
        self._client = client
        self._location = location
        self._keep_seconds = keep_seconds
        self._upkeep = Upkeep(self._ensure_running)
        self._failures = OnceLog(_log, again_after_seconds=60.0)
        self._is_stopped = False
        self._claimant = Claimant(round(keep_seconds * 1000))
        self._recording: Recording | None = None
        """The most recent term that started maintenance."""
        self._has_seen_files = False
        self._term_began = asyncio.Event()
        self._timeline_began = asyncio.Event()
        self._users_version = 0
        self._stall_multiplier = 1
        """Multiples of `STALL_SECONDS` without a new file before the next takeover."""

    async def run(self) -> None:
        """Archive until cancelled. Raises non-retryable errors such as `ArchiveRefused` and `PermissionDenied`."""
        try:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(self._repeat(self._term, "archiving failed", RETRY_SECONDS, asyncio.Event()))
                # A new timeline cannot be restored until it has a base backup, so it cuts the backoff short.
                await self._repeat(
                    self._run_maintenance, "archive maintenance failed", ROUND_SECONDS, self._timeline_began
                )
        except ExceptionGroup as errors:
            raise errors.exceptions[0] from None
        finally:
            self._is_stopped = True

    async def _repeat(
        self, work: Callable[[], Awaitable[None]], failure: str, longest_pause_seconds: float, hurry: asyncio.Event
    ) -> None:
        """Run `work` in a loop with exponential backoff, which resets on success or when `hurry` is set."""
        pause_seconds = RETRY_SECONDS
        while True:
            try:
                await work()
                pause_seconds = RETRY_SECONDS
            except Interrupted:
                await asyncio.sleep(RETRY_SECONDS)
            except _NON_RETRYABLE:
                raise
            except MeteoraError as error:
                self._report(failure, error)
                with suppress(TimeoutError):
                    async with asyncio.timeout(pause_seconds):
                        await hurry.wait()
                pause_seconds = RETRY_SECONDS if hurry.is_set() else min(2 * pause_seconds, longest_pause_seconds)
                hurry.clear()

    def _report(self, failure: str, error: MeteoraError) -> None:
        self.progress.failures += 1
        self._failures.warning(failure, type(error).__name__, error=str(error))

    async def _term(self) -> None:
        """Run one term, standing by first if another archiver took over. Each term rereads the cluster id."""
        calls = self._client._calls  # noqa: SLF001  terms and base backups must share one member list
        store = EtcdStore(calls.target, calls.login, routes=calls.routes)
        try:
            timeline = await self._timeline_of(store)
            has_written = self._recording is not None and self._recording.timeline.cluster_id == timeline.cluster_id
            if has_written and timeline.sizes and timeline.claim.copy not in (b"", self._claimant.copy):
                await self._stand_by(store, timeline)
                before, timeline = timeline, await self._timeline_of(store)
                if timeline.id != before.id:
                    return
            recording = Recording(store, timeline, self.progress, self._claimant)
            await recording.run(lambda: self._start_maintenance(recording))
        except Deposed:
            self.progress.role = "standby"
        finally:
            await store.close()

    def _start_maintenance(self, recording: Recording) -> None:
        """Start maintenance before writing the claim, because a full disk has no space for the claim."""
        if self._recording is None or self._recording.timeline.id != recording.timeline.id:
            self._timeline_began.set()
        self._recording, self.progress.role = recording, "writer"
        self._term_began.set()

    async def _timeline_of(self, store: EtcdStore) -> ArchiveTimeline:
        """Return the cluster's timeline, which may be empty. Raise `ArchiveRefused` for an unrelated archive."""
        await store.revision()
        # This request fails on etcd, and at feature levels without revision timestamps.
        await store.ask(REVISION_TIMES, maintenance_pb2.RevisionTimesReq())
        timelines = await asyncio.to_thread(self._timelines)
        ensure_related(timelines, store.cluster_id)
        if not timelines:
            self._failures.warning(
                "starting a new archive", "", remedy="if this location already had an archive, mount its disk"
            )
        return timeline_of(self._location, timelines, store.cluster_id)

    def _timelines(self) -> list[ArchiveTimeline]:
        """Return all timelines with their claims loaded. This call blocks."""
        had_files, timelines = self._has_seen_files, timelines_of(self._location)
        has_files = any(each.bases or each.gaps for each in timelines)
        if had_files and not has_files:
            self.progress.mark_unrestorable()
            raise ArchiveUnavailable(
                "the archive has vanished: mount its disk again, or restart the archiver to begin a new archive"
            )
        self._has_seen_files |= has_files
        self._claimant.resume(max((each.running_ms for each in timelines), default=0))
        return timelines

    def _lacks_base(self, timeline: ArchiveTimeline) -> bool:
        """Return whether a timeline lacks a usable base backup, and reflect that in the lag metric."""
        if lacks_base := self._upkeep.lacks_base(timeline):
            self.progress.mark_unrestorable()
        return lacks_base

    async def _stand_by(self, store: EtcdStore, timeline: ArchiveTimeline) -> None:
        """Wait until archiving stalls, the writer stops renewing its claim, or the cluster's revision regresses."""
        progress = self.progress
        progress.role, progress.revision = "standby", timeline.recorded_revision
        _log.info("standing by for another archiver", timeline=timeline.folder)
        newest = timeline.name(max(timeline.changes)) if timeline.changes else ""
        claim, check_at, lacks_base, stalls = Claim(), 0.0, True, 0
        while True:
            if lacks_base or time.monotonic() >= check_at:
                lacks_base = self._lacks_base(await asyncio.to_thread(timeline.listed_again))
            if not lacks_base:
                progress.mark_restorable()
            if time.monotonic() >= check_at:
                before, claim = claim, await asyncio.to_thread(timeline.read_claim)
                if claim == before:
                    return
                check_at = time.monotonic() + 2 * RENEW_SECONDS
            if (revision := await store.revision()) < progress.revision:
                return
            if revision == progress.revision:
                progress.complete_until(time.monotonic() + 2 * STALL_SECONDS)
                await asyncio.sleep(STALL_SECONDS)
                continue
            wanted = progress.revision + 1
            await asyncio.sleep(STALL_SECONDS)
            newest = await self._note_files(timeline, newest)
            if not stalls and progress.revision >= revision:
                self._stall_multiplier = 1
            stalls = stalls + 1 if progress.revision < wanted else 0
            if stalls >= self._stall_multiplier:
                self._stall_multiplier = min(2 * self._stall_multiplier, MAX_STALL_MULTIPLIER)
                return

    async def _note_files(self, timeline: ArchiveTimeline, newest: str) -> str:
        """Update the progress from the change files whose names sort after `newest`. Return the last name."""
        names = await asyncio.to_thread(self._location.sizes, f"{timeline.folder}/changes", newest)
        for file in filter(None, (parse(Changes, name) for name in sorted(names))):
            newest = timeline.name(file)
            self.progress.stored(max(self.progress.revision, file.revision), file.unix_ms)
        return newest

    async def _run_maintenance(self) -> None:
        """As the writer, run one maintenance round and wait until the next is due. Otherwise wait for a new term."""
        self._term_began.clear()
        if self._recording is None or self.progress.role != "writer":
            await self._term_began.wait()
            return
        began_at, revision = time.monotonic(), self.progress.revision
        await asyncio.to_thread(self._round, self._recording)
        while self.progress.role == "writer":
            seconds = IDLE_ROUND_SECONDS if self.progress.revision == revision else ROUND_SECONDS
            left_seconds = began_at + min(seconds, self._keep_seconds / 4) - time.monotonic()
            with suppress(TimeoutError):
                await asyncio.wait_for(self._term_began.wait(), min(max(left_seconds, RETRY_SECONDS), USERS_SECONDS))
            if self._term_began.is_set() or left_seconds <= USERS_SECONDS:
                return
            if (await asyncio.to_thread(self._client.users_status)).revision > self._users_version:
                return

    def _round(self, term: Recording) -> None:
        """Run one maintenance round. This call blocks.

        Files are removed first, because the disk may be full. If the term is connected, any due backup, merge and audit
        follow.
        """
        timelines, upkeep, now = self._timelines(), self._upkeep, self._claimant.claim()
        timeline = next((each for each in timelines if each.id == term.timeline.id), term.timeline)
        with self._maintenance_step("merged files can't be removed"):
            upkeep.remove_redundant_files(timeline)
        for each in timelines:
            with self._maintenance_step("old files can't be removed"):
                if each is timeline:
                    upkeep.trim(timeline, now)
                else:
                    upkeep.retire(each, timeline, now)
        if not term.is_connected:
            return  # The next term triggers another round.
        timeline = timeline.listed_again()
        try:
            self._ensure_restorable(timeline, term)
        finally:
            with self._maintenance_step("files can't be merged"):
                upkeep.merge(timeline)
        if not upkeep.lacks_base(timeline):
            with self._maintenance_step("files can't be checked"):
                upkeep.audit(timeline, now)
            if upkeep.lacks_base(timeline):
                self._ensure_restorable(timeline.listed_again(), term)

    @contextmanager
    def _maintenance_step(self, failure: str) -> Iterator[None]:
        """Log and suppress `ArchiveUnavailable`, so that the next maintenance step still runs."""
        try:
            yield
        except ArchiveUnavailable as error:
            self._report(failure, error)

    def _ensure_restorable(self, timeline: ArchiveTimeline, term: Recording) -> None:
        """Take a base backup or archive the users, if either is due."""
        now, lacks_base = self._claimant.claim(), self._lacks_base(timeline)
        with_keys = lacks_base or self._upkeep.is_base_due(timeline, now)
        version = self._client.users_status().revision
        if version > timeline.users_version:
            self.progress.mark_unrestorable()
        elif not lacks_base and term.is_connected:
            self.progress.mark_restorable()
        if with_keys or version > timeline.users_version or term.must_compare_users:
            backup, validator = Backup(self._claimant.running_ns()), TermValidator(term, self._ensure_running)
            base = bases.take(self._client, timeline, backup, validator, with_keys=with_keys)
            _log.info("took a base backup" if with_keys else "archived the users", revision=base.revision)
        if with_keys:
            self._upkeep.postpone_audit(now)
        if term.is_connected:
            self.progress.mark_restorable()
        self._users_version, term.must_compare_users = version, False

    def _ensure_running(self) -> None:
        if self._is_stopped:
            raise _Stopped
