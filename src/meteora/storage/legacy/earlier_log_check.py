"""Verification of a stopped node's log from release 0.2.0 or earlier: entries, records and their consistency.

The check continues after errors, and does not modify the log.
"""

from pathlib import Path

from meteora.raft.entry import decode_entry
from meteora.raft.errors import CorruptEntry
from meteora.storage.found_log import FoundLog, check_watermark
from meteora.storage.legacy.raft_records import (
    LOG_STATE_KEY,
    STATE_DIRECTORY_KEY,
    MalformedRecord,
    decode_log_state,
    decode_state_directory,
    decode_term_run,
    entry_key,
    key_number,
)
from meteora.storage.log_frames import LogState
from meteora.storage.rocks import RAFT_LOG
from meteora.storage.salvage import ReportProblem, Salvage, salvaged


def check_earlier_log(path: Path, on_problem: ReportProblem) -> FoundLog:
    """Report any problems in the log database at `path`, and return its readable content."""
    found = FoundLog()
    with salvaged(path, RAFT_LOG, on_problem) as database:
        if database is not None:
            _Check(path, database, on_problem, found).run()
    return found


class _Check:
    """One pass over a log."""

    def __init__(self, path: Path, database: Salvage, on_problem: ReportProblem, found: FoundLog) -> None:
        self._path = path
        self._database = database
        self._on_problem = on_problem
        self._found = found
        self._write_number = 0
        self._newest = (0, 0)
        """Index of the last entry read, and term of the last intact entry. Initially those of the log's base."""

    def _report_problem(self, what: str) -> None:
        self._on_problem(f"{self._path}: {what}")

    def run(self) -> None:
        try:
            self._write_number, self._found.state = decode_log_state(self._database.get(LOG_STATE_KEY))
        except MalformedRecord as error:
            self._report_problem(str(error))
        if self._found.state is not None:
            self._newest = self._found.state.base
        for key, record in self._database.pairs():
            try:
                self._take(key, record)
            except (MalformedRecord, CorruptEntry) as error:
                self._report_problem(f"{_place(key)}: {error}")
        if self._found.state is not None:
            self._check_ends(self._found.state)
            check_watermark(self._path, self._write_number, self._on_problem)

    def _take(self, key: bytes, record: bytes) -> None:
        if key[:1] == b"e":
            self._take_entry(key_number(key), record)
        elif key[:1] == b"t":
            decode_term_run(key, record)
        elif key == STATE_DIRECTORY_KEY:
            self._found.state_directory = decode_state_directory(record) or ""
        elif key != LOG_STATE_KEY:
            raise MalformedRecord("unknown record key")

    def _take_entry(self, index: int, record: bytes) -> None:
        found = self._found
        newest_index, newest_term = self._newest
        is_next = index == newest_index + 1 or found.state is None
        if not is_next and not self._database.has_gaps:
            self._report_problem(
                f"entry {newest_index} is followed by entry {index}: the entries in between are missing"
            )
        self._newest = (index, newest_term)
        entry = decode_entry(record)
        if entry.index != index:
            raise MalformedRecord(f"found entry {entry.index}@{entry.term} instead")
        if entry.term < newest_term:
            raise MalformedRecord(f"the term decreases from {newest_term} to {entry.term}")
        self._newest = (index, entry.term)
        found.terms[index] = entry.term

    def _check_ends(self, state: LogState) -> None:
        newest_index, newest_term = self._newest
        if newest_index != state.last_index and not self._database.has_gaps:
            self._report_problem(f"the log ends at {newest_index}, but its latest write recorded {state.last_index}")
        if state.hard_state.commit > state.last_index:
            self._report_problem(
                f"entry {state.hard_state.commit} was committed, but the log ends at {state.last_index}"
            )
        if newest_term > state.hard_state.term:
            self._report_problem(f"the log ends in term {newest_term}, but the current term is {state.hard_state.term}")


def _place(key: bytes) -> str:
    """Describe a key for error messages."""
    if key[:1] == b"e" and len(key) == len(entry_key(0)):
        return f"entry {key_number(key)}"
    return f"key {key!r}"
