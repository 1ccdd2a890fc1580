"""Reconstruction of the state at a point in time, from a base backup and later events. All I/O blocks.

A scratch database holds the records of a node's state, so the keys and events need not fit in memory.
"""

from collections.abc import Callable, Generator, Iterable, Iterator
from contextlib import closing, contextmanager, nullcontext, suppress
from dataclasses import replace
from math import inf
from pathlib import Path
from typing import Final

from meteora.archive.bases import records_of, users_version
from meteora.archive.blocks import Block, read_blocks
from meteora.archive.choice import Place
from meteora.archive.claim import now_ms
from meteora.archive.layout import ArchiveTimeline, Base, Changes, moment_text
from meteora.archive.times import JITTER_MS
from meteora.errors import ArchiveDamaged
from meteora.migrate.etcd_store import Warn
from meteora.migrate.leases import ENDED_TTL_SECONDS
from meteora.offline.export import scratch_directory
from meteora.pb.etcd import kv_pb2
from meteora.state.backup import Pair
from meteora.state.keyspace import records
from meteora.state.keyspace.reads import KeyValue, pair_of, versions
from meteora.state.keyspace.store import Revisions
from meteora.state.keyspace.transaction import FROM_KEY
from meteora.state.records import (
    APPLIED_KEY,
    END,
    LEVEL_KEY,
    MEMBERSHIP_KEY,
    ROLLING_HASH_KEY,
    SESSIONS_DROPPED_KEY,
    decode_level,
    decode_position,
    encode_position,
)
from meteora.state.users import USERS_PREFIX
from meteora.storage.bulk_writes import SCRATCH, Write, write_all
from meteora.storage.rocks import MEBIBYTE, Rocks
from meteora.storage.snapshot_files import remove

_SCRATCH: Final = replace(SCRATCH, memtable_bytes=16 * MEBIBYTE)

_OF_CLUSTER: Final = frozenset({APPLIED_KEY, LEVEL_KEY, MEMBERSHIP_KEY, ROLLING_HASH_KEY})

Pairs = Generator[KeyValue, None, None]

Wants = Callable[[bytes], bool]
"""A predicate that selects the keys to load."""


def blocks_after(timeline: ArchiveTimeline, base: Base) -> Iterator[tuple[Changes, Block]]:
    """Yield the blocks from a base backup to the timeline's end; some may overlap. Raises `ArchiveDamaged`.

    A merge may have removed a listed file, so an error is raised only if a retry with a new listing makes no progress.
    """
    revision, failed_at = base.revision, None
    while True:
        try:
            for file in timeline.changes:
                if file.after > revision:
                    raise timeline.hole(revision, file.after)
                for block in () if file.revision < revision else _blocks_of(timeline, file, base):
                    if block.facts.revision >= revision:
                        yield file, block
                        revision = block.facts.revision
            if revision < timeline.revision:
                raise timeline.hole(revision, timeline.revision)
        except ArchiveDamaged:
            if failed_at == revision:
                raise
            timeline, failed_at = timeline.listed_again(), revision
        else:
            return


def _blocks_of(timeline: ArchiveTimeline, file: Changes, base: Base) -> Iterator[Block]:
    """Yield a file's blocks, ignoring corruption if the base backup makes the file redundant."""
    with suppress(ArchiveDamaged) if base.includes(file) else nullcontext():
        yield from read_blocks(timeline, file)


@contextmanager
def moment_of(place: Place, wants: Wants, warn: Warn, folder: Path | None = None) -> Iterator["Moment"]:
    """Yield the state at `place` with the selected keys, built in `folder` or in a temporary directory.

    Falls back to an earlier base backup if one is corrupt. Raises `ArchiveError` or `StorageError`.
    """
    # A base backup at the same revision has the right keys, regardless of its timestamp.
    bases = [each for each in place.timeline.bases if each.revision <= place.revision]
    usable = sorted(bases, key=lambda each: place.includes(each.revision, each.unix_ms))
    with scratch_directory() if folder is None else nullcontext(folder) as scratch:
        path = scratch / "moment"
        while True:
            remove(path)
            with closing(Rocks(path, _SCRATCH)) as database:
                try:
                    moment = Moment(database, place, usable.pop(), wants)
                except ArchiveDamaged as error:
                    if not usable:
                        raise
                    warn(f"{error}; trying the previous base backup")
                    continue
                moment.advance()
                yield moment
                return


class Moment:
    """The state of a timeline at `revision`."""

    def __init__(self, database: Rocks, place: Place, base: Base, wants: Wants) -> None:
        """Load the base backup into `database`. Create instances with `moment_of`."""
        self.timeline = place.timeline
        self.revision, self.unix_ms = base.revision, base.unix_ms
        self._database = database
        self._base = base
        self._wants = wants
        self._place = place
        self._users: list[Pair] = []
        self._leases: set[int] = set()
        """Ids of the leases to restore. The database also keeps the TTLs of leases that no longer exist."""
        write_all(database, self._base_records())
        self._level = decode_level(Path(self.timeline.name(base)), database.get(LEVEL_KEY))

    def _base_records(self) -> Iterator[Pair]:
        for record_key, record in records_of(self.timeline, self._base):
            kind = record_key[:1]
            if kind == USERS_PREFIX:
                self._users.append((record_key, record))
            elif kind == records.LEASES:
                self._leases.add(records.decode_lease_key(record_key))
                yield record_key, record
            elif record_key in _OF_CLUSTER or (
                kind in (records.LATEST, records.LARGE)
                and self._wants(record_key[1:] if kind == records.LATEST else records.decode_garbage_key(record_key))
            ):
                yield record_key, record

    def advance(self) -> None:
        """Apply blocks up to the target.

        If a needed block is unreadable, raise `ArchiveDamaged` with the last good revision.
        """
        try:
            write_all(self._database, self._block_writes(self._place))
        except ArchiveDamaged as error:
            last = moment_text(self.revision, self.unix_ms)
            advice = (
                f"The last restorable point before that is {last}: read or restore it with --revision {self.revision}"
            )
            raise ArchiveDamaged(f"{error}. {advice}") from None

    def _block_writes(self, place: Place) -> Iterator[Write]:
        writer, of_base = 0, frozenset(self._leases)
        try:
            for file, block in blocks_after(self.timeline, self._base):
                facts = block.facts
                last = int(min(facts.revision, place.revision))
                if last > self.revision:
                    yield from _lease_writes(facts.ttls)
                    yield from self._of_events(block.events(), last)
                    self.revision, self.unix_ms = last, facts.time_of(last)
                if last < facts.revision:
                    return
                # A deposed writer's lease deltas do not apply to its successor's list.
                if place.includes(facts.revision, facts.unix_ms) and file.writer >= writer:
                    writer, self._leases = file.writer, set() if facts.has_all_leases else self._leases
                    self._leases.update(lease for lease, _ in facts.leases)
                    self._leases.difference_update(lease for lease, ttl_seconds in facts.leases if not ttl_seconds)
                    if self._base.includes(file):
                        # This lease list predates the base backup only by timestamps, which may be wrong, so keep the
                        # leases of both. An extra lease has no keys and expires.
                        self._leases |= of_base
                    yield from _lease_writes(facts.leases)
        except ArchiveDamaged:
            if self.revision < place.revision or self.unix_ms < place.unix_ms < inf:
                raise

    def _of_events(self, events: Iterable[kv_pb2.Event], last: int) -> Iterator[Write]:
        for event in events:
            pair = event.kv
            key, revision = pair.key, pair.mod_revision
            if not (self.revision < revision <= last and self._wants(key)):
                continue
            if event.type == kv_pb2.Event.DELETE:
                yield records.latest_key(key), None
                continue
            value = pair.value
            apart_bytes = records.apart_bytes_of(value)
            version = records.Version(revision, pair.create_revision, pair.version, 0, pair.lease, apart_bytes)
            yield records.latest_key(key), version.encode(value)
            if apart_bytes:
                yield records.large_key(revision, key), value

    def pairs(self) -> Pairs:
        """Yield the selected key-value pairs in key order."""
        with closing(self._database.view(fills_cache=False)) as view:
            for found in versions(view, FROM_KEY, FROM_KEY, 0):
                yield pair_of(view, found)

    def state(self, warn: Warn) -> Iterator[Pair]:
        """Yield the records of a node's state in key order. Call this only once."""
        database = self._database
        index, term = decode_position(Path(self.timeline.name(self._base)), database.get(APPLIED_KEY))
        applied = encode_position(index, term, self._level, Revisions(self.revision, self.revision))
        # Events carry no request ids, so sessions are dropped. The cluster then reports a retry's outcome as unknown.
        write_all(database, [(APPLIED_KEY, applied), (SESSIONS_DROPPED_KEY, b""), *self._latest_users(warn)])
        write_all(database, self._attachments())
        write_all(
            database, _lease_writes((each, ENDED_TTL_SECONDS) for each in self._leases if not self._has_ttl(each))
        )
        with closing(database.scan(b"", END, fills_cache=False)) as scan:
            yield from (pair for pair in scan if self._is_live(pair[0]))

    def _attachments(self) -> Iterator[Write]:
        """Attach keys to their leases. A lease with keys is kept even if the last lease list omits it."""
        for record_key, record in self._database.scan(*records.latest_range(b"", FROM_KEY), fills_cache=False):
            if lease := records.lease_of(record):
                self._leases.add(lease)
                yield records.attached_key(lease, record_key[1:]), b""

    def _has_ttl(self, lease: int) -> bool:
        """Return whether the lease's TTL is known. It is not if the lease was gone before the writer fetched it."""
        return self._database.get(records.lease_key(lease)) is not None

    def _is_live(self, record_key: bytes) -> bool:
        """Return False for a lease that is not restored, and for a large value that was overwritten or deleted."""
        if record_key[:1] == records.LEASES:
            return records.decode_lease_key(record_key) in self._leases
        if record_key[:1] != records.LARGE:
            return True
        key = records.decode_garbage_key(record_key)
        latest = self._database.get(records.latest_key(key))
        return latest is not None and records.value_key(key, latest) == record_key

    def _latest_users(self, warn: Warn) -> list[Pair]:
        users = self._users
        version = users_version(users)
        for file in self.timeline.users:
            if (file.version, file.revision, file.unix_ms) <= (version, *self._base[:2]):
                continue
            if file.previous > version:
                warn(f"the file before {self.timeline.name(file)} can't be used: check the users and roles")
            if not self._place.includes(file.revision, file.unix_ms):
                if file.revision > self._place.revision or file.unix_ms <= now_ms() + JITTER_MS:
                    self._warn_of_users_after(version, warn)
                    break
                warn(f"the time of {self.timeline.name(file)} is in the future: check the users and roles")
                version = file.version
                continue
            try:
                users, version = list(records_of(self.timeline, file)), file.version
            except ArchiveDamaged as error:
                warn(f"{error}: check the users and roles")
        return users

    def _warn_of_users_after(self, version: int, warn: Warn) -> None:
        """Warn about a later change to users: after an outage, the change may be much older than its file.

        A login can also produce a user file, but does not increase the version.
        """
        later = (each for each in self.timeline.users if not self._place.includes(each.revision, each.unix_ms))
        if file := next((each for each in later if each.version > version), None):
            warn(
                "this restore lacks a change to users, roles or authentication that was made no later than "
                f"{moment_text(file.revision, file.unix_ms)}: check them before clients connect"
            )


def _lease_writes(ttls: Iterable[tuple[int, int]]) -> Iterator[Write]:
    return ((records.lease_key(lease), records.Lease(seconds).encode()) for lease, seconds in ttls if seconds)
