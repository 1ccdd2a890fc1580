"""Crash-safe snapshot installation, which keeps the log and the state consistent at every step.

    root/raft/         the log, with a record that names the current state directory
    root/kv/           the initial state, used if the log names no directory
    root/kv-INDEX/     a state built from the snapshot at INDEX
    root/snapshot-in/  a snapshot being received; the transfer resumes after a restart
    root/snapshot-out/ a snapshot created by this node; discarded after a restart

An installation never renames or overwrites the current state directory. The steps are:

1. `build` creates the new state in its own directory from the tables in `snapshot-in`. The state is durable before the
   Raft core sees the snapshot. A crash leaves the old state, the old log and an unreferenced directory.
2. `RaftLog.reset` truncates or empties the log, sets term, vote and commit index, and names the new directory, all in
   one fsynced write. A crash leaves either the old state and log or the new ones.
3. The state machine switches to the new state, which is already open. In-flight reads keep using the old state.
4. The old state is closed and removed. A crash leaves an unreferenced directory.

At startup, `current_state_path` finds the named directory. Once the log and the state are open and known to be
consistent, `remove_leftovers` removes `snapshot-out` and every unreferenced state.

An installation needs disk space for the log, the state in use, one incoming snapshot or the state being built from it,
and any outgoing snapshot.
"""

import re
from pathlib import Path
from typing import Final

from meteora.errors import Corruption
from meteora.raft.errors import ensure
from meteora.raft.message import HardState
from meteora.state.machine import StateMachine
from meteora.state.records import State
from meteora.storage.disk_errors import disk_errors
from meteora.storage.raft_log import RaftLog, read_state_directory
from meteora.storage.rocks import CORRUPTION_ADVICE
from meteora.storage.snapshot_files import Manifest, remove

INCOMING: Final = "snapshot-in"
OUTGOING: Final = "snapshot-out"

_FIRST: Final = "kv"
_NAMES: Final = re.compile(r"kv(-[0-9]+)?")


def current_state_path(root: Path) -> Path:
    """Return the state directory that the log refers to, or `kv` if it names none. This call blocks.

    Raises `DiskFull`, `DiskFailure`, or `Corruption` if the named directory is missing or the log is unreadable.
    """
    name = read_state_directory(root / "raft")
    if name is None:
        return root / _FIRST
    path = root / name
    if not _NAMES.fullmatch(name) or not path.is_dir():
        raise Corruption(f"{path}: this node's state directory is missing. {CORRUPTION_ADVICE}")
    return path


def remove_leftovers(root: Path, state_path: Path) -> None:
    """Remove `snapshot-out` and all states except the current one at `state_path`. Raises `DiskFailure`."""
    with disk_errors(root):
        states = [path for path in root.iterdir() if _NAMES.fullmatch(path.name) and path != state_path]
    for path in (*states, root / OUTGOING):
        remove(path)


async def build(root: Path, manifest: Manifest, state_machine: StateMachine) -> State | None:
    """Build a state from the complete snapshot in `snapshot-in` (step 1, which is slow).

    A snapshot that is being created from the old state is cancelled, because it is obsolete and would delay the build.
    See `StateDatabase.build` for the result and errors. The caller must install or discard the state.
    """
    state_machine.database.abandon()
    return await state_machine.database.build(root / INCOMING, manifest, root / f"{_FIRST}-{manifest.index}")


async def install(state: State, state_machine: StateMachine, log: RaftLog, hard_state: HardState | None) -> None:
    """Replace the state and the log, and store `hard_state` (steps 2 to 4).

    No entry may be applied concurrently. Raises `InvariantViolation` before any change if the node has already applied
    the state's index. Also raises `DiskFailure` and the errors of `RaftLog.reset`, after which the node must stop.
    """
    applied_index = state_machine.applied_index
    ensure(state.index > applied_index, f"a state at {state.index} can't be installed over one at {applied_index}")
    await log.reset(state.index, state.term, hard_state, state.path.name)
    await state_machine.adopt(state)
