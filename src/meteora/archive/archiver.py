"""Keeps the archive of a cluster until it is cancelled.

A copy that starts becomes the writer. A writer that finds another's claim stands by, and claims the line again when the
archive stalls. After any error, a writer begins a new term from a new listing, as it would after a kill.
"""

import asyncio
import secrets
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final

from meteora.archive import bases
from meteora.archive.layout import Changes, Line, ensure_related, lines_of, parse
from meteora.archive.location import Location
from meteora.archive.progress import Progress
from meteora.archive.recording import RENEW_SECONDS, Deposed, Recording, read_claim
from meteora.archive.upkeep import Upkeep
from meteora.client import Client
from meteora.client.core.etcd_methods import REVISION_TIMES
from meteora.client.errors import NotSupported
from meteora.errors import ArchiveRefused, MeteoraError, PermissionDenied, Unauthenticated
from meteora.migrate.copying import store_of
from meteora.migrate.etcd_store import EtcdStore
from meteora.observability.logs import OnceLog, get_logger
from meteora.pb import maintenance_pb2

RETRY_SECONDS: Final = 0.5
"""Pause before a new term."""

STALL_SECONDS: Final = 4.0
"""Seconds that a standby waits for a new file while the archive lacks a revision."""

USERS_SECONDS: Final = 10.0
"""Seconds between checks of the users."""

ROUND_SECONDS: Final = 60.0
IDLE_ROUND_SECONDS: Final = 3_600.0
"""Seconds between rounds of upkeep while the cluster changes, and while it is idle; a quarter of the kept time at most.
"""

_FINAL: Final = (ArchiveRefused, NotSupported, PermissionDenied, Unauthenticated)
"""Errors that no retry helps against."""

_log = get_logger("archive")


class _Stopped(Exception):
    """The archiver was cancelled, so its thread must end."""


class Archiver:
    """One copy of `meteora archive`."""

    def __init__(self, client: Client, location: Location, keep_seconds: float) -> None:
        self.progress = Progress()
        self._client = client
        self._location = location
        self._keep_seconds = keep_seconds
        self._upkeep = Upkeep(round(keep_seconds * 1000), self._ensure_running)
        self._failures = OnceLog(_log, again_after_seconds=60.0)
        self._is_stopped = False
        self._copy = secrets.token_hex(8).encode()
        """The name of this process in its claims."""
        self._cluster_id = 0
        """The cluster of the last term."""
        self._term_began = asyncio.Event()
        self._users_version = 0

    async def run(self) -> None:
        """Archive until cancelled. Raises `ArchiveRefused`, or the `RequestError` of a cluster that refuses."""
        try:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(self._repeat(self._term, "archiving has failed", RETRY_SECONDS))
                await self._repeat(self._keep_up, "the archive's upkeep has failed", ROUND_SECONDS)
        except ExceptionGroup as errors:
            raise errors.exceptions[0] from None
        finally:
            self._is_stopped = True

    async def _repeat(self, work: Callable[[], Awaitable[None]], failure: str, longest_pause_seconds: float) -> None:
        """Do `work` for ever. The pause after a failure doubles, until `work` succeeds."""
        pause_seconds = RETRY_SECONDS
        while True:
            try:
                await work()
                pause_seconds = RETRY_SECONDS
            except _FINAL:
                raise
            except MeteoraError as error:
                self.progress.failures += 1
                self._failures.warning(failure, type(error).__name__, error=str(error))
                await asyncio.sleep(pause_seconds)
                pause_seconds = min(2 * pause_seconds, longest_pause_seconds)

    async def _term(self) -> None:
        """Stand by if another copy writes, and then write. Each term asks anew which cluster answers."""
        store = store_of(self._client)
        try:
            line = await self._line_of(store)
            claim = await asyncio.to_thread(read_claim, line)
            if line.cluster_id == self._cluster_id and claim and not claim.startswith(self._copy):
                await self._stand_by(store, line)
                line = await asyncio.to_thread(line.listed_again)
            recording = Recording(store, line, self.progress, self._copy)
            await recording.ensure_same_history()
            # The upkeep begins before the claim, for which a full disk has no space.
            self._cluster_id, self.progress.role = line.cluster_id, "writer"
            self._term_began.set()
            await recording.run()
        except Deposed:
            self.progress.role = "standby"
        finally:
            await store.close()

    async def _line_of(self, store: EtcdStore) -> Line:
        """Return the cluster's line, which may be empty. Raise `ArchiveRefused` if the archive is another's."""
        await store.revision()
        # This fails on an etcd, and below the feature level that has times.
        await store.ask(REVISION_TIMES, maintenance_pb2.RevisionTimesReq())
        lines = await asyncio.to_thread(lines_of, self._location)
        ensure_related(lines, store.cluster_id)
        return self._line_among(lines, store.cluster_id)

    def _line_among(self, lines: list[Line], cluster_id: int) -> Line:
        return next((each for each in lines if each.cluster_id == cluster_id), Line(self._location, cluster_id, {}))

    async def _stand_by(self, store: EtcdStore, line: Line) -> None:
        """Return when the archive lacks a revision and gets no file, or when the writer does not renew its claim."""
        progress = self.progress
        progress.role, progress.revision, progress.lacks_base_since = "standby", line.recorded_revision, None
        _log.info("another copy writes the archive", line=line.folder)
        newest = line.name(max(line.changes)) if line.changes else ""
        claim, check_at = b"", 0.0
        while True:
            if time.monotonic() >= check_at:
                before, claim = claim, await asyncio.to_thread(read_claim, line)
                if claim == before:
                    return
                check_at = time.monotonic() + 2 * RENEW_SECONDS
            if await store.revision() <= progress.revision:
                progress.complete_until(time.monotonic() + 2 * STALL_SECONDS)
                await asyncio.sleep(STALL_SECONDS)
                continue
            wanted = progress.revision + 1
            await asyncio.sleep(STALL_SECONDS)
            names = await asyncio.to_thread(self._location.sizes, f"{line.folder}/changes", newest)
            for file in filter(None, (parse(Changes, name) for name in sorted(names))):
                newest = line.name(file)
                progress.stored(max(progress.revision, file.revision), file.unix_ms)
            if progress.revision < wanted:
                return

    async def _keep_up(self) -> None:
        """Do one round of upkeep, and wait until the next is due."""
        self._term_began.clear()
        if self.progress.role != "writer":
            await self._term_began.wait()
            return
        began_at, revision = time.monotonic(), self.progress.revision
        await asyncio.to_thread(self._round, self._cluster_id)
        while self.progress.role == "writer":
            seconds = IDLE_ROUND_SECONDS if self.progress.revision == revision else ROUND_SECONDS
            left_seconds = began_at + min(seconds, self._keep_seconds / 4) - time.monotonic()
            with suppress(TimeoutError):
                await asyncio.wait_for(self._term_began.wait(), min(max(left_seconds, RETRY_SECONDS), USERS_SECONDS))
            if self._term_began.is_set() or left_seconds <= USERS_SECONDS:
                return
            if (await asyncio.to_thread(self._client.users_status)).revision > self._users_version:
                return

    def _round(self, cluster_id: int) -> None:
        """Remove files first, because the disk may be full. Then take what is due, and merge. Blocks."""
        lines, upkeep, progress = lines_of(self._location), self._upkeep, self.progress
        line = self._line_among(lines, cluster_id)
        upkeep.remove(line, [each for each in lines if each is not line], bases.now_ms())
        if not line.revision:
            return  # The first term has yet to begin the line.
        line = line.listed_again()
        lacks_base = upkeep.lacks_base(line)
        progress.lacks_base_since = (progress.lacks_base_since or time.monotonic()) if lacks_base else None
        with_keys = lacks_base or upkeep.is_base_due(line, bases.now_ms())
        version = self._client.users_status().revision
        if with_keys or version > bases.archived_users_version(line):
            base = bases.take(self._client, line, self._ensure_running, with_keys=with_keys)
            _log.info("took a base" if with_keys else "archived the users", revision=base.revision)
        progress.lacks_base_since, self._users_version = None, version
        upkeep.merge(line)

    def _ensure_running(self) -> None:
        if self._is_stopped:
            raise _Stopped
