"""Validation that a data directory's state database and Raft log come from the same cluster.

They can mismatch if an operator copies `kv/` or restores part of a directory. Indexes and terms are not unique across
clusters, so the check uses random instance ids: the database's membership should include this directory's instance id.

A new member's database does not contain its id yet. Before serving clients, the member flushes the id to the database
and tries to write the `identity-in-state` marker file. Startup also tries to write the marker if it finds the id. If
the marker exists and the log is compacted, the id is required. Without the marker, the local check may be inconclusive,
and the node then verifies the membership with its peers (`meteora.server.start.confirmation`).

Earlier releases don't write the marker, and after a crash the id may be only in the log, even if the member has served
clients. Releases up to 0.4.0 also neither mark new members nor write the `promises` file. Startup tries to create that
file, after marking the member as new if the database still lacks its id after log replay.
"""

from collections.abc import Iterable
from contextlib import suppress
from itertools import takewhile
from pathlib import Path
from typing import Final

from meteora.errors import Corruption
from meteora.node.cluster.members import Members
from meteora.node.disk.recovery import entries_between, members_after
from meteora.raft import Entry, EntryKind
from meteora.state.machine import StateMachine
from meteora.storage.data_directory import DataDirectory, is_catching_up, was_identity_in_state
from meteora.storage.identity import Identity
from meteora.storage.layout import PROMISES
from meteora.storage.promises_file import create_promises
from meteora.storage.raft_log import RaftLog
from meteora.storage.rocks import CORRUPTION_ADVICE

FOREIGN: Final = "this state does not belong to the log: it has the members of another cluster"


def ensure_own_state(directory: DataDirectory, log: RaftLog, state_machine: StateMachine) -> None:
    """Raise `Corruption` if local data shows that the state does not belong to the log. This call blocks."""
    path, index, term = state_machine.database.path, state_machine.applied_index, state_machine.applied_term
    if index and log.term(index) != term:
        raise Corruption(
            f"{path}: this state does not belong to the log: its last entry is {index}@{term}, but the log has "
            f"{index}@{log.term(index)}. {CORRUPTION_ADVICE}"
        )
    assert directory.identity is not None
    members, first_index = Members.decode(state_machine.membership), log.first_index()
    entries = entries_between(log, first_index, log.last_index() + 1)
    if is_foreign(
        members, index, first_index, entries, directory.identity, root=directory.path, vote=log.hard_state.vote
    ):
        raise Corruption(f"{path}: {FOREIGN}. {CORRUPTION_ADVICE}")


def note_unconfirmed_members(directory: DataDirectory, log: RaftLog, stored: bytes) -> None:
    """Keep the member closed to clients if only its peers can confirm the state.

    `stored` is the membership record on disk. The caller must run this before the replay, which adds genuine members
    even to a foreign state. For the same reason, unconfirmed members from an earlier start are kept.

    This call blocks. Raises `DataDirectoryError`.
    """
    assert directory.identity is not None
    members = Members.decode(stored)
    if log.first_index() > 1 and not _has_instance(members, directory.identity) and not directory.unconfirmed_members:
        directory.note_unconfirmed_members(
            member.instance_id for member in members.by_id.values() if member.instance_id
        )


def mark_directory(directory: DataDirectory, stored: bytes, replayed: bytes) -> None:
    """Persist whether the member is new, for later starts. This call blocks. Raises `DataDirectoryError`.

    `stored` is the membership record on disk, and `replayed` is the record after the log replay.
    """
    assert directory.identity is not None
    if _has_instance(Members.decode(stored), directory.identity):
        directory.note_identity_in_state()
    elif not (directory.is_catching_up or _has_instance(Members.decode(replayed), directory.identity)):
        directory.begin_catch_up()
    with suppress(OSError):  # A full disk must not prevent startup.
        create_promises(directory.path)


def end_catch_up(directory: DataDirectory, members: Members) -> None:
    """Persist that a new member has caught up. This call blocks.

    Raises `Corruption` if the flushed `members` still lack its instance id.
    """
    directory.end_catch_up()  # First, so that `verify` and the next start refuse a foreign state, too.
    assert directory.identity is not None
    if not _has_instance(members, directory.identity):
        raise Corruption(f"{directory.path}: {FOREIGN}. {CORRUPTION_ADVICE}")
    directory.note_identity_in_state()


def is_foreign(
    members: Members,
    applied_index: int,
    first_index: int,
    entries: Iterable[Entry],
    identity: Identity,
    *,
    root: Path,
    vote: int = 0,
) -> bool:
    """Return whether local data shows that a state with `members` is from a different history than the log.

    The log starts at `first_index`, and `vote` is from its hard state. `entries` is read only if the state lacks the
    instance id of the data directory at `root`.
    """
    if _has_instance(members, identity):
        return False
    if first_index == 1:
        applied = takewhile(lambda entry: entry.index <= applied_index, entries)
        return _instances(members_after(applied, Members())) != _instances(members)
    if was_identity_in_state(root, identity):
        return True
    if identity.recovering:  # Recovery generates a new instance id first.
        return False
    has_entries, before = False, members
    for entry in entries:
        has_entries = True
        if entry.index > applied_index and entry.kind is EntryKind.CONF_CHANGE:
            after = members_after([entry], before)
            if _has_instance(after, identity):
                return before.lacks_admission(identity.node_id, identity.instance_id, after)
            before = after
    if is_catching_up(root):  # A new member's admission may be beyond the end of its log.
        return False
    # An unmarked member of an old release may be new, unless it bootstrapped or has campaigned.
    if (root / PROMISES).exists() or identity.founder or vote == identity.node_id:
        return True
    # A new member gets its state from another node: through entries, or a snapshot that lists that node.
    return not (members.by_id.keys() - {identity.node_id} or has_entries)


def _has_instance(members: Members, identity: Identity) -> bool:
    return members.has_instance(identity.node_id, identity.instance_id)


def _instances(members: Members) -> set[tuple[int, int]]:
    return {(node_id, member.instance_id) for node_id, member in members.by_id.items()}
