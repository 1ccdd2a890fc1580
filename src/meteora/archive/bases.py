"""Base backups and user files, which both use the backup format. All I/O blocks.

The user API does not return password hashes. When users change, the archiver therefore downloads a full backup and
keeps only the user records.
"""

import io
from collections import deque
from collections.abc import Iterable, Iterator
from contextlib import closing, suppress
from typing import Protocol

from meteora.archive.claim import now_ms
from meteora.archive.layout import ArchiveTimeline, Backup, Base, UsersFile
from meteora.archive.location import Chunks
from meteora.client import Client
from meteora.client.core.etcd_methods import REVISION_TIMES
from meteora.errors import ArchiveDamaged, BackupDamaged, ChangeRefused
from meteora.pb import maintenance_pb2
from meteora.state.backup import BackupReader, BackupWriter, Pair
from meteora.state.legacy.conversion import UNCONVERTED_KEY
from meteora.state.records import APPLIED_KEY, decode_revisions
from meteora.state.users import USERS_PREFIX, Users


class BackupValidator(Protocol):
    """Hooks that abort a backup by raising, for example if it does not belong to the timeline."""

    def note_beginning(self) -> None:
        """Validate the backup once the node has fixed its point in time."""

    def note_part(self) -> None:
        """Check whether to continue after a chunk has arrived."""

    def note_end(self, revision: int) -> None:
        """Validate the backup after its last chunk has arrived, before it becomes visible in the archive."""


def take(
    client: Client, timeline: ArchiveTimeline, backup: Backup, validator: BackupValidator, *, with_keys: bool
) -> Base:
    """Store the users if they changed, and a base backup if `with_keys`. Return the backup's point in time."""
    location = timeline.location
    with closing(client.backup()) as parts:
        download = _Download((part.data for part in parts), validator)
        # The node fixes the backup's point in time before it sends the header.
        header, taken_ms = download.header, now_ms()
        validator.note_beginning()
        if int(header.cluster_id, 16) != timeline.cluster_id:
            raise ChangeRefused(f"cluster {header.cluster_id} has replaced {timeline.cluster_id:016x}")
        if with_keys:
            location.write(timeline.name(backup), download)
        else:
            deque(download, maxlen=0)
    # This host's clock may be behind the cluster's, and a backup must not be dated before a write that it contains.
    request = maintenance_pb2.RevisionTimesReq(revisions=[download.revision])
    (written_ms,) = client._calls.ask(REVISION_TIMES, request).unix_ms  # noqa: SLF001  not in the public API
    base = Base(download.revision, max(taken_ms, written_ms), *backup)
    version = users_version(download.users.items())
    if version > timeline.users_version or _has_other_users(timeline, download.users):
        writer = BackupWriter()
        content = writer.begin(header) + writer.add(download.users.items()) + writer.end(0, 0)
        location.put(timeline.name(_users_file(timeline, version, base)), content)
    if with_keys:
        location.put(timeline.name(base))
    return base


def _users_file(timeline: ArchiveTimeline, version: int, moment: Base) -> UsersFile:
    """Name a new user file. It sorts after files of the same version and revision, regardless of the clock."""
    others: list[Base | UsersFile] = [*timeline.bases, *timeline.users] if version == timeline.users_version else []
    unix_ms = max([moment.unix_ms, *(each.unix_ms + 1 for each in others if each.revision == moment.revision)])
    return UsersFile(version, timeline.users_version, moment.revision, unix_ms)


def _has_other_users(timeline: ArchiveTimeline, users: dict[bytes, bytes]) -> bool:
    with suppress(ArchiveDamaged):
        return any(dict(records_of(timeline, each)) != users for each in timeline.users[-1:])
    return False


class _Download:
    """An iterable that yields and verifies a backup's bytes. `revision` and `users` are valid once it is exhausted."""

    def __init__(self, parts: Iterable[bytes], validator: BackupValidator) -> None:
        self._validator = validator
        self._read: deque[bytes] = deque()
        self._reader = BackupReader(io.BufferedReader(Chunks(map(self._keep, parts))))
        self.header = self._reader.header
        self.revision = 0
        self.users: dict[bytes, bytes] = {}

    def _keep(self, part: bytes) -> bytes:
        self._validator.note_part()
        self._read.append(part)
        return part

    def __iter__(self) -> Iterator[bytes]:
        wanted = (APPLIED_KEY, UNCONVERTED_KEY, USERS_PREFIX)
        for key, record in self._reader.records():
            if key.startswith(wanted):
                self.users[key] = record
            while self._read:
                yield self._read.popleft()
        revisions = decode_revisions(self.users.pop(APPLIED_KEY))
        if revisions is None or UNCONVERTED_KEY in self.users:
            raise ChangeRefused("the cluster is still converting the keys of an earlier release")
        self.revision = revisions.latest
        self._validator.note_end(self.revision)
        yield from self._read


def users_version(records: Iterable[Pair]) -> int:
    """Return the auth revision in these records, which increases when users or roles change."""
    return Users().load(records).revision


def records_of(timeline: ArchiveTimeline, file: Base | UsersFile) -> Iterator[Pair]:
    """Yield a file's records. They are valid only if the iteration completes without `ArchiveDamaged`."""
    name = timeline.name(Backup(file.backup) if isinstance(file, Base) else file)
    with timeline.location.open(name) as source:
        try:
            yield from BackupReader(source).records()
        except BackupDamaged as error:
            raise ArchiveDamaged(f"{name} is corrupt: {error}") from None


def verify(timeline: ArchiveTimeline, file: Base | UsersFile) -> None:
    """Raise `ArchiveDamaged` if a file is missing or corrupt."""
    for _ in records_of(timeline, file):
        pass
