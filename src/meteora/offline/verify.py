"""Verification of a stopped node's identity, log and current state.

The check writes nothing to the directory, and locks it so that no node can start. Corruption in one component does not
stop the other components from being checked.
"""

from contextlib import closing
from pathlib import Path
from typing import NamedTuple

from meteora.directory_names import with_names
from meteora.errors import Corruption, DataDirectoryError
from meteora.node.cluster.members import Members
from meteora.node.disk.belonging import FOREIGN, is_foreign
from meteora.state.check import FoundState, check_state
from meteora.storage.directory_checks import refuse_unfinished_restore
from meteora.storage.directory_lock import lock_read_only
from meteora.storage.etcd_files import has_etcd_data
from meteora.storage.found_log import FoundLog
from meteora.storage.identity import read_identity
from meteora.storage.raft_log_check import check_raft_log
from meteora.storage.salvage import ReportProblem
from meteora.storage.segment_files import has_segments
from meteora.storage.stopped_log import StoppedLog

_FIRST_STATE = "kv"


class Verified(NamedTuple):
    """Counts of the readable records and of the problems found."""

    entries: int
    keys: int
    sessions: int
    damages: int


def verify(name: Path, on_problem: ReportProblem) -> Verified:
    """Verify the data directory `name`, passing one line per problem to the callback. May block for a long time.

    Raises `DataDirectoryError` if a node is using the directory, or if it is not a data directory.
    """
    damages: list[str] = []

    def note(damage: str) -> None:
        damages.append(damage)
        on_problem(with_names(damage))

    with lock_read_only(name) as lock:
        root = lock.path
        if not _has_begun(root, note):
            if has_etcd_data(lock.root):
                raise DataDirectoryError(f"{name} contains etcd data that was not migrated, so nothing was checked")
            return Verified(0, 0, 0, len(damages))
        log = check_raft_log(root / "raft", note)
        state_path = root / (log.state_directory or _FIRST_STATE)
        state = check_state(state_path, note)
        _check_membership(state_path, state, note)
        _check_state_matches_log(state_path, log, state, note)
        if not damages and has_segments(root / "raft") and _is_foreign(root, state):
            note(f"{state_path}: {FOREIGN}")
    return Verified(len(log.terms), state.keys, state.sessions, len(damages))


def _has_begun(root: Path, on_problem: ReportProblem) -> bool:
    """Return whether the directory should hold a member's complete data. Report problems with its identity."""
    try:
        refuse_unfinished_restore(root)
        identity = read_identity(root)
    except DataDirectoryError as error:
        on_problem(str(error))
        return True
    if identity is None and not any((root / name).exists() for name in ("raft", _FIRST_STATE)):
        return False
    if identity is None:
        on_problem(f"{root}: there is state, but no identity file")
    elif identity.diverged:
        on_problem(f"{root}: {identity.diverged}")
    return identity is None or identity.cluster_id != 0


def _check_membership(path: Path, state: FoundState, on_problem: ReportProblem) -> None:
    try:
        Members.decode(state.membership)
    except Corruption as error:
        on_problem(f"{path}: {error}")


def _check_state_matches_log(path: Path, log: FoundLog, state: FoundState, on_problem: ReportProblem) -> None:
    """Check that the state's last applied entry is within the log, and that its term matches."""
    if state.position is None or log.state is None:
        return
    index, term = state.position
    if index > log.state.last_index:
        on_problem(f"{path}: entry {index} was applied, but the log ends at {log.state.last_index}")
    elif index < log.state.base.index:
        on_problem(f"{path}: entry {index} was applied last, but the log begins after {log.state.base.index}")
    elif (expected := log.term(index)) not in (None, term) and index:
        on_problem(f"{path}: the last applied entry is {index}@{term}, but the log has {index}@{expected}")


def _is_foreign(root: Path, state: FoundState) -> bool:
    identity = read_identity(root)
    assert identity is not None
    assert state.position is not None
    members, applied_index = Members.decode(state.membership), state.position[0]
    with closing(StoppedLog(root / "raft")) as log:
        return is_foreign(members, applied_index, log.first_index, log.entries(), identity, root=root, vote=log.vote)
