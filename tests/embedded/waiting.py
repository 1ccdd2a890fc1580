"""Waits for the processes of nodes, which need not be children of the test."""

from pathlib import Path

from tests.polling import wait_until

PATIENT_SECONDS = 60.0


def state_of(pid: int) -> str:
    """Return the letter that `ps` shows; Z also for a process that is gone."""
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2][0]
    except (FileNotFoundError, ProcessLookupError):
        return "Z"


def is_paused(pid: int) -> bool:
    """Return whether all threads have stopped. Only then does the kernel wake the process when it is orphaned."""
    return all(state_of(int(thread.name)) in "TZ" for thread in Path(f"/proc/{pid}/task").iterdir())


def is_alive(pid: int) -> bool:
    return state_of(pid) != "Z"


def wait_for_end(pid: int) -> None:
    wait_until(lambda: not is_alive(pid), f"process {pid} has ended", PATIENT_SECONDS)
