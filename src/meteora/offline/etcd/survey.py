"""A full scan of an etcd database, for migration blockers and for the digests that members compare.

The key digest at a revision is the sum of the checksums of all versions live at that revision. It therefore matches
across members that stopped or compacted at different revisions, if each still has that revision.

The scan keeps the live keys and three numbers per change in memory, comparable to etcd's own index.
"""

from array import array
from bisect import bisect_right
from collections.abc import Callable
from typing import Final

from zlib_ng.zlib_ng import crc32

from meteora.offline.etcd.bolt import Bolt
from meteora.offline.etcd.obstacles import Obstacles
from meteora.offline.etcd.snapshot import Snapshot
from meteora.pb.swap_pb2 import Digests, Report

_PROGRESS_ITEMS: Final = 1000
"""Items between progress reports."""


class Survey:
    """The scan results for one database. Only the constructor reads the file."""

    def __init__(self, bolt: Bolt, on_progress: Callable[[int], object]) -> None:
        """Scan the database, reporting progress in bytes to the callback.

        This call blocks. Raises `BackupDamaged`.
        """
        snapshot = Snapshot(bolt)
        self._revisions, self._digests, self._checksums = array("Q", [0]), array("Q", [0]), array("I", [0])
        self.keys, self.obstacles = self._read_keys(snapshot, lambda: on_progress(bolt.walked_bytes))
        self.revision = snapshot.revision
        self.leases = sum(1 for _ in snapshot.leases())
        self.users, self.roles = dict(snapshot.users()), dict(snapshot.roles())
        self.alarms = list(snapshot.alarms())
        meta, auth = ({key: value for key, value, _ in bolt.bucket(name) or ()} for name in (b"meta", b"auth"))
        self.applied_index = int.from_bytes(meta.get(b"consistent_index", b"")[:8])
        self.has_storage_version = b"storageVersion" in meta
        compacted = meta.get(b"finishedCompactRev", b"")
        is_compacting = compacted != meta.get(b"scheduledCompactRev", b"")
        self._scope = "" if is_compacting else f"compacted at {int.from_bytes(compacted[:8])}"
        self.whole_checksum = _checksum_of_rest(bolt, self._checksums[-1])
        """The checksum of keys, leases and auth data, for comparing restored directories that etcd has never used."""
        self._others = Digests(
            first_revision=snapshot.compacted_revision,
            rights=self._permissions_checksum(),
            auth_revision=int.from_bytes(auth.get(b"authRevision", b"")[:8]),
            rest=_checksum_of_rest(bolt, int(snapshot.is_auth_enabled())),
        )

    def _read_keys(self, snapshot: Snapshot, on_progress: Callable[[], object]) -> tuple[int, list[str]]:
        obstacles, digest, checksum = Obstacles(snapshot), 0, 0
        versions: dict[bytes, int] = {}
        for count, change in enumerate(snapshot.changes()):
            obstacles.take(change)
            key, item = change.pair.key, change.item
            digest -= versions.pop(key, 0)
            # Members differ in which tombstones survive a compaction.
            if not change.is_deletion:
                version = versions[key] = crc32(item.value)
                digest, checksum = digest + version, crc32(item.value, checksum)
            self._revisions.append(int.from_bytes(item.key[:8]))
            self._digests.append(digest)
            self._checksums.append(checksum)
            if not count % _PROGRESS_ITEMS:
                on_progress()
        return len(versions), list(obstacles)

    def _permissions_checksum(self) -> int:
        users = [(name, sorted(user.roles)) for name, user in self.users.items()]
        roles = [
            (name, sorted((int(access), key, end) for access, key, end in role.permissions))
            for name, role in self.roles.items()
        ]
        return crc32(ascii((users, roles)).encode())

    def keys_at(self, revision: int) -> int:
        """Return the key digest at `revision`, which the database must contain."""
        return self._digests[bisect_right(self._revisions, revision) - 1]

    def report_at(self, revision: int) -> Report:
        """Return the database fields of a report, covering keys up to `revision`, which the database must contain."""
        report = Report(
            applied_index=self.applied_index,
            revision=revision,
            checksum=self._checksums[bisect_right(self._revisions, revision) - 1],
            checksum_scope=self._scope,
            digests=self._others,
        )
        report.digests.keys = self.keys_at(revision)
        return report


def _checksum_of_rest(bolt: Bolt, checksum: int) -> int:
    for name in (b"lease", b"auth", b"authUsers", b"authRoles"):
        for item in bolt.bucket(name) or ():
            checksum = crc32(item.value, checksum)
    return checksum
