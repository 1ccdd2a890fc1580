"""The directory that a node's state lives in: whose it is, and that only one process uses it.

    LOCK                        held while a process uses the directory (see `meteora.storage.directory_lock`)
    identity                    whose state this is, as JSON with a checksum
    identity-in-state           the instance id, as a decimal line, once the state on disk names that instance
    catching-up                 the node has a place in a cluster, and has never caught up with it. The file is empty,
                                or has the role of the member that the node is about to replace (voter or replica),
                                or the witnesses of its state: a line "witness INSTANCE_ID" for each, in 16 hex digits
    promises                    what the peers have promised (see `meteora.storage.promises_file`)
    raft/, kv/                  the log and the state; kv-INDEX/ in place of kv/ once a snapshot was installed
    snapshot-in/, snapshot-out/ a snapshot that is received, and one that was made (see `meteora.state.installation`)
    unfinished-restore/         a directory like this one, as a backup is restored (see `meteora.offline.restore`)
    removed-YYYYmmdd-HHMMSS/    identity, log and state of a node that was removed and joined anew
    damaged-YYYYmmdd-HHMMSS/    the same, of a node that has replaced its former self
    reset-YYYYmmdd-HHMMSS/      all of the above, after member/ was deleted
    member/, has-member, etcd-* etcd's files, and those that keep etcd out (see `meteora.storage.etcd_files`)
    swap                        the way from etcd's data to a cluster (see `meteora.server.swap.note`)

A crash may lose `promises` and `identity-in-state`. Every other change is one atomic rename, fsynced, and a crash
between two of them leaves a directory that opens:

- `identity` comes first and goes last: raft/ or kv/ without it are not ours to touch.
- An aside directory without `identity` in it is unfinished; setting aside goes on with it.
"""

import errno
import itertools
import json
import os
import re
import shlex
import shutil
import threading
import zlib
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import asdict, dataclass, replace
from datetime import datetime
from pathlib import Path
from typing import Any, Final

from meteora.directory_names import with_names
from meteora.errors import DataDirectoryError, DirectoryDamaged
from meteora.features import ensure_supported
from meteora.observability.logs import get_logger
from meteora.raft.errors import ensure
from meteora.storage import etcd_files
from meteora.storage.directory_lock import LOCK, DirectoryLock, held_anew, held_still, may_write, unusable
from meteora.storage.durable_files import make_directory, move, replace_file, sync_directory
from meteora.storage.modes import close_to_others
from meteora.storage.owners import give_to_owner_of

FORMAT_VERSION: Final = 3
"""Earlier formats have the log in a database (`meteora.storage.legacy.log_migration`)."""

FIRST_FORMAT: Final = 1
FORMAT_WITH_LEVELS: Final = 2
"""Releases that know no feature level refuse this format, and say why."""

_CATCHING_UP: Final = "catching-up"
"""A file of its own, because earlier releases reject an unknown field of the identity, and a full disk can delete."""

_FORMER_ROLES: Final = {None: b"", False: b"voter\n", True: b"replica\n"}
"""The contents of that file, by `DataDirectory.replaces_replica`."""

_IN_STATE: Final = "identity-in-state"
"""Earlier releases tolerate a name that begins with "identity". The file is not fsynced: a start makes a lost one."""

PROMISES: Final = "promises"

SWAP: Final = "swap"

_RESET: Final = "reset-"
_REMOVED: Final = "removed-"
_DAMAGED: Final = "damaged-"

_STAMP: Final = "[0-9]" * 8 + "-" + "[0-9]" * 6 + "*"
"""Matches the time in the name of an aside directory, and no file of an installer."""

UNFINISHED_RESTORE: Final = "unfinished-restore"
"""While it is there, and no identity, no node may start."""

_FROM_OTHERS: Final = re.compile(r"\..*|lost\+found")
"""Names that count as nothing in a directory: hidden files, and those of file systems."""

_DATABASES: Final = re.compile(r"raft|kv(-[0-9]+)?")

_OF_MEMBER: Final = re.compile(
    rf"{_DATABASES.pattern}|(identity|catching-up|swap)(\.new)?|promises|snapshot-(in|out)|{UNFINISHED_RESTORE}"
    rf"|{_IN_STATE}|(removed|damaged)-[0-9]{{8}}-[0-9-]+"
)
"""Names of all that a node knows about its cluster."""

_MAY_BE_THERE: Final = re.compile(
    rf"{_FROM_OTHERS.pattern}|{_OF_MEMBER.pattern}|LOCK|auto-tls|identity.*|(removed|damaged|reset)-.*"
)
"""Names that a directory may have before a node takes it: hidden files, those of file systems, and Meteora's own."""

_MADE_HERE: Final = re.compile(rf"{_OF_MEMBER.pattern}|LOCK|auto-tls|(has-)?member|(reset|etcd)-[0-9]{{8}}-[0-9-]+")
"""Names of all that a node or a command makes."""

_log = get_logger("storage")


@dataclass(frozen=True, slots=True, kw_only=True)
class Identity:
    """Whose state a data directory holds."""

    node_id: int
    """0 until a cluster has chosen it."""
    instance_id: int
    """Drawn once for this state; tells a node that joins again from another with the same id. Never 0."""
    cluster_id: int = 0
    """0 while the node has not joined one."""
    removed: bool = False
    """The node was removed from its cluster: it must not take part with this state again."""
    recovering: bool = False
    """The node is being made a cluster of its own, `cluster_id`, and that is not done yet: it must not take part."""
    diverged: str = ""
    """How its state was found to differ from that of the others: it must not take part. Empty if it was not."""
    peers: tuple[str, ...] = ()
    """Of a removed node: the Raft addresses of the members that it knew last, any of which can let it in anew."""
    level: int = 0
    """The feature level that its cluster had at least, so that an older release is told so before it opens anything."""
    founder: bool = False
    """The node founded its cluster from an empty directory. Since feature level 3."""
    claimed: str = ""
    """The error with which a peer's call has shown that the member is another directory: this one is an old copy, or
    has founded a second cluster. It must not start. Since feature level 3."""
    committed_revision: int = 0
    """While `recovering`: the last revision that was known to be committed before. Since feature level 3."""


_UNKNOWN: Final = Identity(node_id=0, instance_id=0)
"""Stands for an identity that is damaged or gone."""


class DataDirectory:
    """A directory that this process holds the lock of."""

    def __init__(self, lock: DirectoryLock, identity: Identity | None) -> None:
        """Use `open`."""
        self._path = lock.path
        self.lock = lock
        self._identity = identity
        self._changing = threading.Lock()

    @classmethod
    def open(cls, path: Path, node_id: int, *, is_etcds: bool = False) -> "DataDirectory":
        """Lock the directory at `path`, made if it isn't there, for the node `node_id`; 0: for any node.

        It may be that of a node with another id if that one never became a member of a cluster. With `is_etcds` it
        may have etcd's data in place of a state, and the files of etcd's installer. Raises `DataDirectoryError` if it
        is in use, can't be written, or holds anything but this node's state.
        """
        lock = DirectoryLock.for_writing(path) if is_etcds else DirectoryLock.for_writing(path, _refuse_strangers)
        try:
            _refuse_closed_parts(lock.path)
            refuse_unfinished_restore(lock.path)
            identity = read_identity(lock.path)
            _refuse_two_stores(lock.path, identity, is_etcds=is_etcds)
            _refuse_foreign(lock, identity, node_id)
            close_to_others(lock.path)
        except BaseException:
            _release(lock)
            raise
        return cls(lock, identity)

    @classmethod
    def open_damaged(cls, path: Path) -> "DataDirectory":
        """Lock a directory that was found damaged, to set its state aside. A lost identity has the ids 0."""
        lock = DirectoryLock.for_writing(path)
        try:
            return cls(lock, _identity_or_unknown(lock.path))
        except BaseException:
            _release(lock)
            raise

    @property
    def identity(self) -> Identity | None:
        """Whose state this is; None in a new directory."""
        return self._identity

    @property
    def cluster_id(self) -> int:
        """The node's cluster; 0 while it has none."""
        return self._identity.cluster_id if self._identity else 0

    @property
    def instance_id(self) -> int:
        """The instance id of the identity; 0 without one."""
        return self._identity.instance_id if self._identity else 0

    @property
    def path(self) -> Path:
        """The path for all access, until `close`. It leads to this directory, wherever `name` leads by now."""
        return self._path

    @property
    def name(self) -> Path:
        """The path that the user gave."""
        return self.lock.name

    @property
    def former(self) -> Identity | None:
        """Whose state was set aside last; None if none was. Raises `DataDirectoryError` if that can't be told.

        It is `removed` unless it was set aside as damaged.
        """
        asides = [*self._asides(_REMOVED), *self._asides(_DAMAGED)]
        last = max(asides, key=lambda path: (path.name.partition("-")[2], path.name), default=None)
        if last is None:
            return None
        return read_identity(last) if last.name.startswith(_REMOVED) else _identity_or_unknown(last)

    @property
    def damaged_states(self) -> list[Path]:
        """The directories of the states that were set aside as damaged."""
        return self._asides(_DAMAGED)

    def _asides(self, prefix: str, *, are_finished: bool = True) -> list[Path]:
        paths = self._path.glob(f"{prefix}{_STAMP}")
        return sorted(path for path in paths if (path / "identity").exists() == are_finished)

    @property
    def raft_path(self) -> Path:
        """Where the raft log is."""
        return self._path / "raft"

    def create_identity(self, node_id: int, instance_id: int) -> Identity:
        """Make a directory this node's, durably, whose node, if it has one, is in no cluster.

        `instance_id` is random and not 0.
        """
        ensure(self._identity is None or not self._identity.cluster_id, f"{self._path} has an identity already")
        ensure(instance_id != 0, "instance id 0")
        return self._store(Identity(node_id=node_id, instance_id=instance_id))

    def discard_state(self) -> None:
        """Delete log and state of a node that is in no cluster, durably. Raises `OSError`."""
        ensure(self._identity is None or not self._identity.cluster_id, f"{self._path} is of a member")
        for path in (*_databases(self._path), *self._path.glob(UNFINISHED_RESTORE)):
            shutil.rmtree(path)
        self.end_catch_up()

    def discard_identity(self) -> None:
        """Delete the identity, too, durably. Raises `OSError`."""
        self.discard_state()
        (self._path / "identity").unlink(missing_ok=True)
        sync_directory(self._path)
        self._identity = None

    def set_cluster(self, cluster_id: int, *, founder: bool = False, node_id: int = 0) -> Identity:
        """Note, durably, which cluster the node belongs to, now that it does, and the id that it got there, if any."""
        identity = self._known_identity()
        ensure(cluster_id != 0 and identity.cluster_id in (0, cluster_id), f"{self._path} has a cluster already")
        return self._store(
            replace(identity, cluster_id=cluster_id, founder=founder, node_id=node_id or identity.node_id)
        )

    @property
    def is_catching_up(self) -> bool:
        """Whether the node has a place in a cluster, and has never caught up with it."""
        return is_catching_up(self._path)

    @property
    def replaces_replica(self) -> bool | None:
        """Whether the member that the node is about to replace is a read replica; None if that was not noted."""
        content = self._read_catching_up()
        return next((is_replica for is_replica, role in _FORMER_ROLES.items() if role == content), None)

    @property
    def witnesses(self) -> set[int]:
        """The instance ids of the members in a state that the peers have yet to confirm."""
        return {int(each, 16) for each in re.findall(rb"witness ([0-9a-f]{16})", self._read_catching_up())}

    def begin_catch_up(self, *, replaces_replica: bool | None = None) -> None:
        """Note, durably, that the node is a new member. Call this before `set_cluster`."""
        self._write_catching_up(_FORMER_ROLES[replaces_replica])

    def note_witnesses(self, instance_ids: Iterable[int]) -> None:
        """Note, durably, that the node is a new member, whose state the peers have yet to confirm."""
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
        """Note, durably, that the new member has caught up."""
        try:
            (self._path / _CATCHING_UP).unlink(missing_ok=True)
            sync_directory(self._path)
        except OSError as error:
            raise unusable(self._path, error) from error

    def note_identity_in_state(self) -> None:
        """Note that the state on disk names this instance. After a failed write, the next start tries again."""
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
        """Note, durably, that the node was removed from its cluster, and the Raft addresses of those who stay."""
        return self._update(removed=True, peers=tuple(peers))

    def mark_diverged(self, how: str) -> Identity:
        """Note, durably, that the state here is not what the log led to elsewhere."""
        return self._update(diverged=how)

    def mark_claimed(self, error: str) -> Identity:
        """Note, durably, that a peer knows another directory as this member."""
        return self._update(claimed=error)

    def note_level(self, level: int) -> Identity:
        """Note, durably, the feature level of the cluster."""
        return self._update(level=level)

    def note_format(self) -> Identity:
        """Note, durably, that the directory has the format of this release: older ones refuse it from now on."""
        return self._update()

    def note_earlier_format(self) -> Identity:
        """Note, durably, that the directory has the format of earlier releases."""
        identity = self._known_identity()
        return self._store(identity, FORMAT_WITH_LEVELS if identity.level else FIRST_FORMAT)

    def begin_recovery(self, cluster_id: int, instance_id: int, committed_revision: int = 0) -> Identity:
        """Note, durably, that this becomes another node, in a new cluster of its own, and that this is not done yet.

        Both ids are random and not 0.
        """
        ensure(cluster_id != 0 and instance_id != 0, "id 0")
        return self._update(
            cluster_id=cluster_id, instance_id=instance_id, recovering=True, committed_revision=committed_revision
        )

    def end_recovery(self) -> Identity:
        """Note, durably, that the node is in its new cluster."""
        # In a cluster of one there is nobody to differ from. Until then, whoever goes on with it is told.
        self.end_catch_up()
        return self._update(recovering=False, diverged="", founder=False, claimed="", committed_revision=0)

    def set_aside(self, now: datetime) -> Path:
        """Move the state of a removed node to a directory named for `now`, and return that; nothing is deleted.

        The databases must be closed. Afterwards the directory is as new. Raises `DataDirectoryError`.
        """
        ensure(self._known_identity().removed, f"{self._path} is not of a removed node")
        return self._set_aside(_REMOVED, now)

    def set_damaged_aside(self, now: datetime) -> Path:
        """Move a damaged state as `set_aside` does."""
        return self._set_aside(_DAMAGED, now)

    def _set_aside(self, prefix: str, now: datetime) -> Path:
        self.lock.ensure_held()
        try:
            if not (self._path / "identity").exists():
                replace_file(self._path / "identity", b"")  # Its move marks the end.
            aside = next(iter(self._asides(prefix, are_finished=False)), None) or _new_aside(self._path, prefix, now)
            for source in (*_databases(self._path), self._path / "identity"):
                move(source, aside / source.name)
        except OSError as error:
            raise unusable(self._path, error) from error
        self._identity = None
        return self.name / aside.name

    def close(self) -> None:
        """Let another process use the directory. A directory that is still etcd's keeps no file of this node."""
        with suppress(OSError):
            if self._identity is None and etcd_files.has_etcd_data(self._path):
                (self._path / LOCK).unlink()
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
            replace_file(self._path / "identity", _encode(identity, version))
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


def finish_reset(path: Path, now: datetime) -> Path | None:
    """If the member/ that a node has made was deleted, set its state aside, and return where. Else return None.

    Scripts reset a member of etcd so. The file `has-member` moves last, so a crash can be resumed. Raises
    `DataDirectoryError`.
    """
    try:
        if not etcd_files.was_reset(path):
            return None
        with held_still(path) if (path / LOCK).exists() else held_anew(path) as lock:
            root = lock.path
            if not etcd_files.was_reset(root):
                return None
            begun = (each for each in root.glob(f"{_RESET}{_STAMP}") if not (each / etcd_files.HAS_MEMBER).exists())
            aside = next(begun, None) or _new_aside(root, _RESET, now)
            own = [each for each in root.iterdir() if _OF_MEMBER.fullmatch(each.name)]
            for source in (*own, root / etcd_files.HAS_MEMBER):
                move(source, aside / source.name)
    except OSError as error:
        raise unusable(path, error) from error
    return path / aside.name


def give_to_owner(path: Path) -> None:
    """Give the files that root has made in a data directory to the directory's owner."""
    give_to_owner_of(path, (each for each in path.glob("*") if _MADE_HERE.fullmatch(each.name)))


def _release(lock: DirectoryLock) -> None:
    """Leave a directory that this process may have written."""
    if not lock.is_lost():
        give_to_owner(lock.path)
    lock.close()


def _refuse_closed_parts(path: Path) -> None:
    """Raise `DataDirectoryError` if log or state are another user's: they must not count as lost."""
    for part in _databases(path):
        if part.is_dir() and not may_write(part):
            raise unusable(path, PermissionError(errno.EACCES, os.strerror(errno.EACCES), str(part)))


def read_identity(path: Path) -> Identity | None:
    """Whose state is in the directory at `path`; None if nobody's. Changes nothing. Raises `DataDirectoryError`."""
    try:
        content = (path / "identity").read_bytes()
    except FileNotFoundError:
        return None
    except OSError as error:
        raise unusable(path, error) from error
    try:
        return _decode(path, content)
    except (ValueError, TypeError, KeyError, AttributeError) as error:
        raise DirectoryDamaged(
            f"data directory {path}: the file identity is damaged ({error!r}): restore it from a copy, or remove this "
            "node from the cluster and let it join anew with an empty directory"
        ) from error


def is_catching_up(path: Path) -> bool:
    """Return whether the directory's node has a place in a cluster, and has never caught up with it."""
    return (path / _CATCHING_UP).exists()


def was_identity_in_state(path: Path, identity: Identity) -> bool:
    """Return whether the directory's state is known to have named this instance, durably."""
    with suppress(OSError):
        return (path / _IN_STATE).read_bytes() == b"%d\n" % identity.instance_id
    return False


def _identity_or_unknown(path: Path) -> Identity:
    with suppress(DirectoryDamaged):
        return read_identity(path) or _UNKNOWN
    return _UNKNOWN


def _refuse_strangers(path: Path) -> None:
    """Raise `DataDirectoryError` if the directory is somebody else's; before anything is written there."""
    try:
        names = sorted(each.name for each in path.iterdir()) if path.is_dir() else []
        if "identity" in names or etcd_files.is_taken_over(path):
            return
        refuse_etcd(path)
    except OSError as error:
        raise unusable(path, error) from error
    strangers = [name for name in names if not _MAY_BE_THERE.fullmatch(name)]
    if strangers:
        more = f" and {len(strangers) - 3} more" if len(strangers) > 3 else ""
        raise DataDirectoryError(
            f"data directory {path} has things in it that are not Meteora's ({', '.join(strangers[:3])}{more}): choose "
            "an empty one with -d"
        )


def refuse_etcd(path: Path) -> None:
    """Raise `DataDirectoryError`, with the commands that move the data, if etcd has its data here. Raise `OSError`."""
    if etcd_files.has_etcd_data(path):
        raise DataDirectoryError(
            f"data directory {path} has the data of etcd; nothing was changed. To go on with that data, run meteora "
            "etcd with etcd's flags on every member. To go on with a snapshot instead, save it while etcd runs: "
            f"`etcdctl snapshot save etcd.db`. Stop etcd, and on every member run `{_hiding(path)}`. Then, on one "
            f"member only, run `meteora restore etcd.db -d {_quoted(path)}`, and start that member first"
        )


def _hiding(path: Path) -> str:
    """Return the command that hides etcd's data. It then counts as nothing here, and stays on its volume."""
    return f"mv {_quoted(path / etcd_files.MEMBER)} {_quoted(path / etcd_files.HIDDEN)}"


def _quoted(path: Path) -> str:
    return shlex.quote(with_names(str(path)))


def _refuse_two_stores(path: Path, identity: Identity | None, *, is_etcds: bool) -> None:
    """Raise `DataDirectoryError` if etcd's data is beside a member's state, unless a swap has yet to set it aside."""
    try:
        is_member = identity is not None and identity.cluster_id != 0
        is_swapping = (path / SWAP).exists() and etcd_files.is_barred(path) and not etcd_files.is_taken_over(path)
        if is_member and not is_swapping and etcd_files.has_etcd_data(path):
            # The operator who now removes member/ wants to keep this node's state.
            etcd_files.forget_member(path)
            raise two_stores_error(path)
        if not is_etcds:
            refuse_etcd(path)
    except OSError as error:
        raise unusable(path, error) from error


def two_stores_error(path: Path) -> DataDirectoryError:
    """Return the error of a directory that has etcd's data beside a member's state."""
    return DataDirectoryError(
        f"data directory {path} has both Meteora's data and etcd's, and this node can't tell which counts. If "
        "etcd was started here by accident, move member/ out of the directory: Meteora's data is unchanged. "
        "If member/ was restored to replace that data, move everything else out"
    )


def refuse_unfinished_restore(path: Path) -> None:
    """Raise `DataDirectoryError` if a restore into the directory has not come to its end; to be asked with its lock."""
    if (path / UNFINISHED_RESTORE).exists() and not (path / "identity").exists():
        raise DataDirectoryError(
            f"data directory {path}: the restore of a backup into it was not finished: remove what is in it, and "
            "restore again"
        )


def contents(path: Path) -> list[Path]:
    """Return the files in `path`, without those that count as nothing; none if it is missing. Raise `OSError`."""
    return [each for each in path.iterdir() if not _FROM_OTHERS.fullmatch(each.name)] if path.exists() else []


def old_data_in(path: Path) -> str:
    """Return the name of the last directory in which a runbook has set data aside; empty if there is none."""
    return max((each.name for each in path.glob(".before-[0-9]*")), default="")


def _databases(path: Path) -> list[Path]:
    """Return the directories of the log and of the states."""
    return [*path.glob("raft"), *sorted(each for each in path.glob("kv*") if _DATABASES.fullmatch(each.name))]


def _refuse_foreign(lock: DirectoryLock, identity: Identity | None, node_id: int) -> None:
    path = lock.path
    if identity is None:
        databases = [each.name for each in _databases(path)]
        # A restore builds the state before the identity.
        if databases and lock.name.name != UNFINISHED_RESTORE:
            raise DirectoryDamaged(
                f"data directory {path} has {' and '.join(databases)} but no identity, so it is not Meteora's, or not "
                "whole: restore identity from a copy, or choose another directory with -d"
            )
    elif node_id not in (0, identity.node_id) and identity.cluster_id:
        raise DataDirectoryError(
            f"data directory {path} belongs to node {identity.node_id}, and this is node {node_id}: start it with "
            f"-i {identity.node_id}, or choose another directory with -d"
        )


def _encode(identity: Identity, version: int) -> bytes:
    fields = {"format_version": version, **asdict(identity)}
    if version == FIRST_FORMAT:
        del fields["level"]
    # Earlier releases reject unknown fields, and must be able to start a member whose cluster is still at their level.
    if not (identity.founder or identity.claimed) or version < FORMAT_VERSION:
        del fields["founder"], fields["claimed"]
    if not identity.committed_revision:
        del fields["committed_revision"]
    return json.dumps({**fields, "checksum": checksum_of(fields)}, indent=2).encode() + b"\n"


def _decode(path: Path, content: bytes) -> Identity:
    """The identity in a file. Raises `ValueError` and its like if there is none."""
    fields: dict[str, Any] = json.loads(content)
    if fields.pop("checksum") != checksum_of(fields):
        raise ValueError("its checksum does not match")
    version = fields.pop("format_version")
    if version > FORMAT_VERSION:
        raise DataDirectoryError(
            f"data directory {path} has format {version}, and this release knows formats up to {FORMAT_VERSION}: start "
            "it with the newer release that wrote it"
        )
    ensure_supported(fields.get("level", 0), f"data directory {path}")
    return Identity(**{**fields, "peers": tuple(fields.get("peers", ()))})


def checksum_of(fields: dict[str, Any]) -> str:
    """Return the checksum of the other fields of a JSON file."""
    return f"{zlib.crc32(json.dumps(fields, sort_keys=True).encode()):08x}"
