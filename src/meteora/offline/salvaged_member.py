"""Salvage of the last copy of a cluster's data: an intact state, plus the log entries that follow it.

Rules: the directory is never modified, so a node that refused to start in it still does. Salvage rejects a state that
it finds to be corrupt, diverged or from another cluster. It warns of the known reasons why the result may differ from
the cluster's data.
"""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from meteora.directory_names import with_names
from meteora.errors import DataDirectoryError
from meteora.node.cluster.members import Members
from meteora.node.disk.recovery import members_after
from meteora.offline.stopped_member import (
    StoppedMember,
    is_aside,
    last_aside,
    member_identity,
    refuse_member_folder,
    refuse_state,
)
from meteora.state.check import check_state
from meteora.storage.data_directory import is_catching_up
from meteora.storage.directory_lock import LOCK, directory_errors, lock_read_only, store_of
from meteora.storage.identity import Identity
from meteora.storage.layout import NESTED, databases
from meteora.storage.raft_log_check import check_raft_log
from meteora.storage.rocks import is_database
from meteora.storage.salvage import ReportProblem
from meteora.storage.salvaged_log import SalvagedLog, named_states, salvage_log


@contextmanager
def salvaged_member(name: Path, warn: ReportProblem) -> Iterator[StoppedMember]:
    """Yield the member in `name`, which may be a `removed-*` or `damaged-*` directory.

    Raises `DataDirectoryError` or `StorageError`.
    """
    refuse_member_folder(name)
    with ExitStack() as parts:
        with directory_errors(name):
            if is_aside(name):  # No node uses such a directory, and it has no lock.
                root, store = name, name.absolute().parent
                name = store.parent.parent if store.match(NESTED) else store
            else:
                store = store_of(name)
                if (store / LOCK).exists() or not (store / "identity").exists():  # A copy may lack its lock.
                    store = parts.enter_context(lock_read_only(name)).path
                root = last_aside(store) or store
            member = _read(name, root, lambda line: warn(with_names(line)))
        yield member


def _read(name: Path, root: Path, warn: ReportProblem) -> StoppedMember:
    identity, state_path = member_identity(root), _state_path(root)
    state = check_state(state_path, refuse_state)
    assert state.position is not None
    (applied_index, applied_term), stored = state.position, Members.decode(state.membership)
    if applied_index and not stored.has_instance(identity.node_id, identity.instance_id):
        raise DataDirectoryError(
            f"{state_path}: this state belongs to another cluster, or is older than this member: use another member"
        )
    check_raft_log(root / "raft", warn)
    log = salvage_log(root / "raft", applied_index, applied_term)
    if not log.last_index:
        raise DataDirectoryError(f"{root} has no data in its state, and no log to rebuild it: use another member")
    for caveat in _caveats(root, identity, log):
        warn(f"{root}: {caveat}")
    members = members_after(log.entries_after(applied_index), stored)
    return StoppedMember(name, identity, log, state_path, stored, members)


def _state_path(root: Path) -> Path:
    """Return the newest state that the log refers to, or else the oldest: a newer one may be partly installed."""
    states = sorted((each.name for each in databases(root) if each.name != "raft"), key=lambda each: (len(each), each))
    if not states:
        raise DataDirectoryError(f"{root} has no state (kv/): use another member, or a backup")
    named = named_states(root / "raft")
    return root / next((each for each in reversed(states) if each in named), states[0])


def _caveats(root: Path, identity: Identity, log: SalvagedLog) -> Iterator[str]:
    applied_index = log.first_index - 1
    added = f"extends it to entry {log.last_index}" if log.last_index > applied_index else "has no usable later entries"
    if log.last_index == applied_index and is_database(root / "raft"):
        added = "was not applied, because it has an earlier format: if the node still starts, start it once first"
    yield f"the state is intact at entry {applied_index}, and the log {added}"
    if log.written_index > log.last_index:
        yield f"entries {log.last_index + 1} to {log.written_index} are lost"
    if log.commit_index < log.last_index:
        yield f"entries {log.commit_index + 1} to {log.last_index} are included, but may never have been committed"
    if identity.removed:
        yield "this member was removed, and lacks all later writes of its cluster"
    if identity.claimed:
        yield "a peer has reported that this directory is an old copy, or a second cluster"
    if is_catching_up(root):
        yield "this member has never caught up, and its peers have not confirmed its state"
