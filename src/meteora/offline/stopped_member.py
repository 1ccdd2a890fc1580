"""Read-only access to a stopped member's state, with its whole log applied.

An acknowledged write is in the logs of a quorum. In any quorum, the log with the highest last term, and then the
highest last index, therefore contains every acknowledged write. Raft could elect that member, which would commit its
whole log. Unacknowledged entries had an unknown outcome, so applying them is safe.
"""

import shutil
from collections.abc import Collection, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import NamedTuple, NoReturn

from meteora.errors import SALVAGE_ADVICE, DataDirectoryError
from meteora.node.cluster.members import Members
from meteora.node.disk.belonging import FOREIGN, is_foreign
from meteora.node.disk.recovery import apply_entries, members_after
from meteora.state.installation import current_state_path
from meteora.state.machine import StateMachine
from meteora.state.records import APPLIED_KEY, MEMBERSHIP_KEY, decode_position
from meteora.storage.directory_lock import LOCK, directory_errors, lock_read_only, store_of
from meteora.storage.identity import Identity, read_identity
from meteora.storage.layout import STAMP
from meteora.storage.legacy.log_migration import has_log
from meteora.storage.rocks import KEY_VALUE, Rocks, is_database
from meteora.storage.salvage import salvaged
from meteora.storage.salvaged_log import SalvagedLog
from meteora.storage.segment_files import has_segments
from meteora.storage.stopped_log import StoppedLog


class StoppedMember(NamedTuple):
    """A stopped member whose directory this process has opened."""

    root: Path
    identity: Identity
    log: StoppedLog | SalvagedLog
    state_path: Path
    stored_members: Members
    """The members in the state on disk."""
    members: Members
    """The members after the log's last entry."""

    @property
    def rank(self) -> tuple[int, int]:
        """The term and the index of the log's last entry."""
        return self.log.last_term, self.log.last_index

    @property
    def has_own_admission(self) -> bool:
        """Whether the data includes the entry that added this node. A new node may not have received it yet."""
        if self.members.has_instance(self.identity.node_id, self.identity.instance_id):
            return True
        records = (each.by_id.get(self.identity.node_id) for each in (self.stored_members, self.members))
        return any(each is not None and each.instance_id in (0, self.identity.instance_id) for each in records)

    def is_majority(self, identities: Collection[Identity]) -> bool:
        """Return whether `identities` form a quorum of both `stored_members` and `members`."""
        return all(_is_majority(identities, each) for each in (self.stored_members, self.members))

    @contextmanager
    def whole_state(self, scratch: Path) -> Iterator[Rocks]:
        """Yield the state after the log's last entry, in the empty directory `scratch`.

        Raises `StorageError` or `OSError`.
        """
        for path in self.state_path.iterdir():
            # SST files are immutable, so a link is enough.
            if path.suffix == ".sst":
                (scratch / path.name).symlink_to(path.absolute())
            elif not path.name.startswith("LOG"):
                shutil.copyfile(path, scratch / path.name)
        with closing(StateMachine.open(scratch)) as state_machine:
            apply_entries(self.log.entries_after(state_machine.applied_index), state_machine)
            yield state_machine.database.rocks


@contextmanager
def stopped_member(name: Path) -> Iterator[StoppedMember]:
    """Lock the directory `name` and yield its member. Raises `DataDirectoryError` or `StorageError`."""
    refuse_aside(name)
    refuse_member_folder(name)
    with lock_read_only(name) as lock:
        root = lock.path
        identity = member_identity(root)
        _refuse_outdated(root, identity)
        state_path = current_state_path(root)
        with salvaged(state_path, KEY_VALUE, refuse_state) as database:
            assert database is not None
            stored = Members.decode(database.get(MEMBERSHIP_KEY) or b"")
            applied_index, applied_term = decode_position(state_path, database.get(APPLIED_KEY))
        with closing(StoppedLog(root / "raft")) as log:
            if not (log.last_index or applied_index):
                raise DataDirectoryError(f"{root} belongs to a node that has received no data: use another member")
            if is_foreign(stored, applied_index, log.first_index, log.entries(), identity, root=root, vote=log.vote):
                raise DataDirectoryError(f"{state_path}: {FOREIGN}: use another member")
            members = members_after(log.entries_after(applied_index), stored)
            if applied_index >= log.first_index and next(log.entries_after(applied_index - 1)).term != applied_term:
                raise DataDirectoryError(f"{root}: state and log differ at entry {applied_index}. {SALVAGE_ADVICE}")
            yield StoppedMember(name, identity, log, state_path, stored, members)


def refuse_state(damage: str) -> NoReturn:
    """Raise `DataDirectoryError` for a state that can't be read."""
    raise DataDirectoryError(f"the state is corrupt or unreadable, so use another member, or a backup: {damage}")


def _is_majority(identities: Collection[Identity], members: Members) -> bool:
    # Match instance ids too: a replacement node lacks the entries that its predecessor acknowledged.
    found = {(each.node_id, instance_id) for each in identities for instance_id in (0, each.instance_id)}
    known = (node_id for node_id, member in members.by_id.items() if (node_id, member.instance_id) in found)
    return members.configuration.has_majority(known)


def member_identity(root: Path) -> Identity:
    """Return a store's identity. Raise `DataDirectoryError` if it has no cluster, is mid-recovery or has diverged."""
    identity = read_identity(root)
    if identity is None or not identity.cluster_id:
        raise DataDirectoryError(f"{root} is not the data directory of a cluster member")
    if identity.recovering:
        raise DataDirectoryError(f"the recovery of {root} was interrupted: run meteora recover again")
    if identity.diverged:
        raise DataDirectoryError(
            f"{root} does not match its cluster's data, so use another member: {identity.diverged}"
        )
    return identity


def _refuse_outdated(root: Path, identity: Identity) -> None:
    if cause := identity.claimed or ("it was removed from its cluster" * identity.removed):
        raise DataDirectoryError(
            f"{root} may not match its cluster's data, so use another member: {cause}. {SALVAGE_ADVICE}"
        )
    if is_database(root / "raft") and not has_segments(root / "raft"):
        raise DataDirectoryError(f"{root} has a log in an earlier format: start the node once, or use a backup")
    refuse_lost_log(root)


def refuse_lost_log(store: Path) -> None:
    """Raise `DataDirectoryError` if a member's store has no log."""
    if not has_log(store / "raft"):
        raise DataDirectoryError(
            f"{store} belongs to a member, but its log (raft/) is missing: use another member. {SALVAGE_ADVICE}"
        )


def refuse_aside(name: Path) -> None:
    """Raise `DataDirectoryError` if `name` is a former member's old state, or holds one and has not rejoined."""
    with directory_errors(name):
        aside = name if is_aside(name) else last_aside(store_of(name))
    if aside is not None:
        raise DataDirectoryError(
            f"{aside} is the state of a former member, which was set aside: use another member. {SALVAGE_ADVICE}"
        )


def refuse_member_folder(name: Path) -> None:
    """Raise `DataDirectoryError`, suggesting the correct `-d`, if `name` is a member/ folder with a store."""
    with directory_errors(name):
        if not (store_of(name) / LOCK).exists() and (name / "store" / "identity").exists():
            raise DataDirectoryError(
                f"{name} is only the member/ folder of a data directory: specify that directory, or use -d "
                f"{name / 'store'}"
            )


def is_aside(path: Path) -> bool:
    """Return whether `path` is a `removed-*` or `damaged-*` directory with a node's old state. Raises `OSError`."""
    is_named_so = any(path.absolute().match(f"{cause}-{STAMP}") for cause in ("removed", "damaged"))
    return is_named_so and (path / "identity").exists() and not (path / LOCK).exists()


def last_aside(store: Path) -> Path | None:
    """Return the newest `removed-*` or `damaged-*` directory, if any, unless the node rejoined. Raises `OSError`."""
    identity = read_identity(store)
    if identity is not None and identity.cluster_id:
        return None
    return max(filter(is_aside, store.glob("*")), key=lambda path: path.name.partition("-")[2], default=None)
