"""A node's locked data directory, with its identity file and marker files.

`meteora.storage.layout` lists the files. This module writes two markers:

- `identity-in-state` records that the state on disk contains this node's instance id. It holds that id in decimal.
- `catching-up` records that the node must catch up before it serves clients. It may be empty. If the node is about to
  replace a member, it may hold that member's role ("voter" or "replica"). If peers must confirm that the state belongs
  to their cluster, it lists the instance ids of the state's members, one "witness ID" line each (16 hex digits).

Crash safety:

- `identity` and `catching-up` are written by an atomic, fsynced rename. A crash may lose `promises` and
  `identity-in-state`.
- This module removes `identity` after raft/ and kv/, because databases without an identity count as corrupt.
- A removed-* or damaged-* directory without `identity` is left over from an interrupted move. A retry reuses it.
"""

import itertools
import re
import shutil
import threading
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import replace
from datetime import datetime
from pathlib import Path
from typing import Any, Final

from meteora.durable_files import make_directory, move, replace_file, sync_directory
from meteora.observability.logs import get_logger
from meteora.raft.errors import ensure
from meteora.storage import etcd_files
from meteora.storage.directory_checks import checked_identity, refuse_foreign_files
from meteora.storage.directory_lock import LOCK, DirectoryLock, unusable
from meteora.storage.identity import (
    FIRST_FORMAT,
    FORMAT_VERSION,
    FORMAT_WITH_LEVELS,
    Identity,
    encode_identity,
    identity_or_unknown,
    read_identity,
)
from meteora.storage.layout import AUTO_TLS, NESTED, STAMP, UNFINISHED_RESTORE, databases, give_to_owner
from meteora.storage.layout_migration import nest_store
from meteora.storage.modes import restrict_permissions

_CATCHING_UP: Final = "catching-up"
"""A separate file, because earlier releases reject unknown identity fields, and deletion works on a full disk."""

_FORMER_ROLES: Final = {None: b"", False: b"voter\n", True: b"replica\n"}
"""Content of `catching-up` for each value of `DataDirectory.replaces_replica`."""

_IN_STATE: Final = "identity-in-state"
"""Earlier releases tolerate names that start with "identity". Not fsynced: the next start recreates a lost file."""

_REMOVED: Final = "removed-"
_DAMAGED: Final = "damaged-"

_log = get_logger("storage")


class DataDirectory:
    """A data directory locked by this process."""

    def __init__(self, lock: DirectoryLock, identity: Identity | None) -> None:
        """Use `open`."""
        self._path = lock.path
        self.lock = lock
        self._identity = identity
        self._changing = threading.Lock()

    @classmethod
    def open(cls, path: Path, node_id: int, *, is_etcds: bool = False) -> "DataDirectory":
        """Lock the directory `path` for node `node_id` (0 for any node), creating it if necessary.

        The directory may belong to a different node id if that node never joined a cluster. With `is_etcds`, the store
        is nested where possible, and the directory may also contain etcd's data and installer files. Raises
        `DataDirectoryError` if it is in use, is not writable, or holds foreign data.
        """
        if is_etcds:
            nest_store(path)
        lock = DirectoryLock.for_writing(path) if is_etcds else DirectoryLock.for_writing(path, refuse_foreign_files)
        try:
            identity = checked_identity(lock, node_id, is_etcds=is_etcds)
            for each in {lock.root, lock.path}:
                restrict_permissions(each)
        except BaseException:
            _release(lock)
            raise
        return cls(lock, identity)

    @classmethod
    def open_damaged(cls, path: Path) -> "DataDirectory":
        """Lock a corrupt directory to set its state aside. If the identity is lost, its ids are 0."""
        lock = DirectoryLock.for_writing(path)
        try:
            return cls(lock, identity_or_unknown(lock.path))
        except BaseException:
            _release(lock)
            raise

    @property
    def identity(self) -> Identity | None:
        """The identity of the node that owns this state, or None in a new directory."""
        return self._identity

    @property
    def cluster_id(self) -> int:
        """The node's cluster id, or 0 until it joins a cluster."""
        return self._identity.cluster_id if self._identity else 0

    @property
    def instance_id(self) -> int:
        """The node's instance id, or 0 if it has no identity."""
        return self._identity.instance_id if self._identity else 0

    @property
    def path(self) -> Path:
        """The store's path, valid until `close`. With /proc, it is unaffected by renames or mounts at `name`."""
        return self._path

    @property
    def root(self) -> Path:
        """The data directory's path, with the same guarantees as `path`. It is the parent of member/."""
        return self.lock.root

    @property
    def name(self) -> Path:
        """The path that the user gave."""
        return self.lock.name

    @property
    def former(self) -> Identity | None:
        """The identity of the state most recently set aside, or None if there is no such state.

        It has `removed` set, unless the state was set aside as corrupt. May raise `DataDirectoryError`.
        """
        asides = [*self._asides(_REMOVED), *self._asides(_DAMAGED)]
        last = max(asides, key=lambda path: (path.name.partition("-")[2], path.name), default=None)
        if last is None:
            return None
        return read_identity(last) if last.name.startswith(_REMOVED) else identity_or_unknown(last)

    @property
    def damaged_states(self) -> list[Path]:
        """The directories holding states that were set aside as corrupt."""
        return self._asides(_DAMAGED)

    def _asides(self, prefix: str, *, are_finished: bool = True) -> list[Path]:
        paths = self._path.glob(f"{prefix}{STAMP}")
        return sorted(path for path in paths if (path / "identity").exists() == are_finished)

    @property
    def raft_path(self) -> Path:
        """The directory of the Raft log."""
        return self._path / "raft"

    def create_identity(self, node_id: int, instance_id: int) -> Identity:
        """Persist a new identity. Any existing identity must not belong to a cluster.

        `instance_id` must be random and nonzero.
        """
        ensure(self._identity is None or not self._identity.cluster_id, f"{self._path} already has an identity")
        ensure(instance_id != 0, "instance id 0")
        return self._store(Identity(node_id=node_id, instance_id=instance_id))

    def discard_state(self) -> None:
        """Durably delete the log and state of a node in no cluster. Raises `OSError` or `DataDirectoryError`."""
        ensure(self._identity is None or not self._identity.cluster_id, f"{self._path} belongs to a cluster member")
        for path in (*databases(self._path), *self._path.glob(UNFINISHED_RESTORE)):
            shutil.rmtree(path)
        self.end_catch_up()

    def discard_identity(self) -> None:
        """Durably delete the log, the state and the identity. Raises `OSError` or `DataDirectoryError`."""
        self.discard_state()
        (self._path / "identity").unlink(missing_ok=True)
        sync_directory(self._path)
        self._identity = None

    def set_cluster(self, cluster_id: int, *, founder: bool = False, node_id: int = 0) -> Identity:
        """Persist the node's cluster id, and the node id that the cluster assigned, if any."""
        identity = self._known_identity()
        ensure(
            cluster_id != 0 and identity.cluster_id in (0, cluster_id),
            f"{self._path} already has a cluster id, or the new id is 0",
        )
        return self._store(
            replace(identity, cluster_id=cluster_id, founder=founder, node_id=node_id or identity.node_id)
        )

    @property
    def is_catching_up(self) -> bool:
        """Whether the `catching-up` marker exists."""
        return is_catching_up(self._path)

    @property
    def replaces_replica(self) -> bool | None:
        """Whether the member that the node is about to replace is a read replica, or None if not recorded."""
        content = self._read_catching_up()
        return next((is_replica for is_replica, role in _FORMER_ROLES.items() if role == content), None)

    @property
    def unconfirmed_members(self) -> set[int]:
        """The instance ids of the members in this node's state, while no peer has confirmed that state's cluster."""
        return {int(each, 16) for each in re.findall(rb"witness ([0-9a-f]{16})", self._read_catching_up())}

    def begin_catch_up(self, *, replaces_replica: bool | None = None) -> None:
        """Durably write the `catching-up` marker. A joining node must call this before `set_cluster`."""
        self._write_catching_up(_FORMER_ROLES[replaces_replica])

    def note_unconfirmed_members(self, instance_ids: Iterable[int]) -> None:
        """Durably record `unconfirmed_members` in the `catching-up` marker."""
        self._write_catching_up(b"".join(b"witness %016x\n" % each for each in sorted(instance_ids)))

    def _read_catching_up(self) -> bytes:
        try:
            return (self._path / _CATCHING_UP).read_bytes() if self.is_catching_up else b""
        except OSError as error:
            raise unusable(self._path, error) from error

    def _write_catching_up(self, content: bytes) -> None:
        try:
            replace_file(self._path / _CATCHING_UP, content)
        except OSError as error:
            raise unusable(self._path, error) from error

    def end_catch_up(self) -> None:
        """Durably remove the `catching-up` marker."""
        try:
            (self._path / _CATCHING_UP).unlink(missing_ok=True)
            sync_directory(self._path)
        except OSError as error:
            raise unusable(self._path, error) from error

    def note_identity_in_state(self) -> None:
        """Record that the state on disk contains this instance id. If the write fails, the next start retries."""
        identity = self._known_identity()
        if was_identity_in_state(self._path, identity) or self.lock.is_lost():
            return
        try:
            (self._path / _IN_STATE).unlink(missing_ok=True)
            with (self._path / _IN_STATE).open("xb") as file:
                file.write(b"%d\n" % identity.instance_id)
        except OSError as error:
            _log.warning("can't write identity-in-state: the next start retries", path=self.name, cause=error.strerror)

    def mark_removed(self, peers: Iterable[str]) -> Identity:
        """Durably mark the node as removed, and record the Raft addresses of the remaining members."""
        return self._update(removed=True, peers=tuple(peers))

    def mark_diverged(self, how: str) -> Identity:
        """Durably record that this node's state has diverged from the other replicas."""
        return self._update(diverged=how)

    def mark_claimed(self, error: str) -> Identity:
        """Durably record a peer's evidence that this directory is a stale copy or has bootstrapped a second cluster."""
        return self._update(claimed=error)

    def note_other_cluster(self, addresses: Iterable[str]) -> Identity:
        """Persist the Raft addresses at which this single-member cluster has discovered another cluster."""
        return self._update(peers=tuple(addresses))

    def note_level(self, level: int) -> Identity:
        """Persist the cluster's feature level."""
        return self._update(level=level)

    def note_format(self) -> Identity:
        """Persist the current format version. Releases that predate it then reject the directory."""
        return self._update()

    def note_earlier_format(self) -> Identity:
        """Persist the format version used by releases up to 0.2.0."""
        identity = self._known_identity()
        return self._store(identity, FORMAT_WITH_LEVELS if identity.level else FIRST_FORMAT)

    def begin_recovery(self, cluster_id: int, instance_id: int, committed_revision: int = 0) -> Identity:
        """Durably record that the node has started recovering as a new instance in a new single-member cluster.

        Both ids must be nonzero.
        """
        ensure(cluster_id != 0 and instance_id != 0, "id 0")
        return self._update(
            cluster_id=cluster_id, instance_id=instance_id, recovering=True, committed_revision=committed_revision
        )

    def end_recovery(self) -> Identity:
        """Durably record that recovery is complete."""
        # A single member can't diverge. `diverged` is cleared only now, so that a resumed recovery still reports it.
        self.end_catch_up()
        return self._update(recovering=False, diverged="", founder=False, claimed="", peers=(), committed_revision=0)

    def set_aside(self, now: datetime) -> Path:
        """Move a removed node's state to a directory named after `now`, and return its path. Nothing is deleted.

        The databases must be closed. The data directory then counts as new. Raises `DataDirectoryError`.
        """
        ensure(self._known_identity().removed, f"{self._path} does not belong to a removed node")
        return self._set_aside(_REMOVED, now)

    def set_damaged_aside(self, now: datetime) -> Path:
        """Move a corrupt state aside, like `set_aside`."""
        return self._set_aside(_DAMAGED, now)

    def _set_aside(self, prefix: str, now: datetime) -> Path:
        self.lock.ensure_held()
        try:
            if not (self._path / "identity").exists():
                replace_file(self._path / "identity", b"")  # Moving this file marks completion.
            aside = next(iter(self._asides(prefix, are_finished=False)), None) or _new_aside(self._path, prefix, now)
            for source in (*databases(self._path), self._path / "identity"):
                move(source, aside / source.name)
        except OSError as error:
            raise unusable(self._path, error) from error
        self._identity = None
        return self.name / self.lock.layout / aside.name

    def close(self) -> None:
        """Release the lock. If the directory has etcd data and no identity, first try to remove the unused store."""
        with suppress(OSError):
            if self._identity is None and not self.lock.is_lost() and etcd_files.has_etcd_data(self.root):
                shutil.rmtree(self._path / AUTO_TLS, ignore_errors=True)
                (self._path / LOCK).unlink()
                (self.root / NESTED).rmdir()
        _release(self.lock)

    def _known_identity(self) -> Identity:
        ensure(self._identity is not None, f"{self._path} has no identity yet")
        assert self._identity is not None
        return self._identity

    def _update(self, **changes: Any) -> Identity:
        with self._changing:
            return self._store(replace(self._known_identity(), **changes))

    def _store(self, identity: Identity, version: int = FORMAT_VERSION) -> Identity:
        self.lock.ensure_held()
        try:
            replace_file(self._path / "identity", encode_identity(identity, version))
        except OSError as error:
            raise unusable(self._path, error) from error
        self._identity = identity
        return identity


def _new_aside(root: Path, prefix: str, now: datetime) -> Path:
    name = f"{prefix}{now:%Y%m%d-%H%M%S}"
    names = itertools.chain((name,), (f"{name}-{number}" for number in itertools.count(1)))
    aside = next(root / each for each in names if not (root / each).exists())
    make_directory(aside)
    return aside


def _release(lock: DirectoryLock) -> None:
    """Restore file ownership with `give_to_owner`, unless the lock is lost. Then release the lock."""
    if not lock.is_lost():
        give_to_owner(lock.root, lock.layout)
    lock.close()


def is_catching_up(path: Path) -> bool:
    """Return whether the store at `path` has the `catching-up` marker."""
    return (path / _CATCHING_UP).exists()


def was_identity_in_state(path: Path, identity: Identity) -> bool:
    """Return whether the marker file shows that the state on disk once contained this instance id."""
    with suppress(OSError):
        return (path / _IN_STATE).read_bytes() == b"%d\n" % identity.instance_id
    return False
