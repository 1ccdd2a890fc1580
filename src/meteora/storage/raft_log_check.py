"""Verification of a stopped node's Raft log: frames, entries and their consistency.

The check continues after errors, and does not modify the log. After a corrupt frame, it resumes at the next segment,
whose header identifies the preceding frame.
"""

from pathlib import Path

from meteora.errors import StorageError
from meteora.raft.entry import Entry, decode_entry
from meteora.raft.errors import CorruptEntry
from meteora.storage.found_log import FoundLog, check_watermark
from meteora.storage.legacy.earlier_log_check import check_earlier_log
from meteora.storage.log_frames import Frame, Link, LogState, Malformed, decode_frames, decode_header
from meteora.storage.rocks import is_database, without_advice
from meteora.storage.salvage import ReportProblem
from meteora.storage.segment_files import SegmentFolder, has_segments


def check_raft_log(path: Path, on_problem: ReportProblem) -> FoundLog:
    """Report any problems in the log in the directory `path`, and return its readable content."""
    if is_database(path):
        return check_earlier_log(path, on_problem)
    found = FoundLog()
    if has_segments(path):
        _Check(path, on_problem, found).run()
    else:
        on_problem(f"{path}: the raft log is missing")
    return found


class _Check:
    """One pass over a log."""

    def __init__(self, path: Path, on_problem: ReportProblem, found: FoundLog) -> None:
        self._path = path
        self._folder = SegmentFolder(path, read_only=True)
        self._on_problem = on_problem
        self._found = found
        self._link: Link | None = None
        """The number and checksum of the frame that precedes the next one, or None at the start and after a gap."""
        self._last_index = 0
        """Index of the last intact entry that was read."""

    def _report_problem(self, what: str) -> None:
        self._on_problem(f"{self._path}: {what}")

    def run(self) -> None:
        numbers = self._folder.numbers()
        for number in numbers:
            if number - 1 not in numbers:
                # A crash during the removal of old segments may have left some behind.
                self._link = None
            try:
                self._check_segment(number)
            except StorageError as error:
                self._on_problem(without_advice(error))
        if self._found.state is None:
            self._found.state = LogState()
        self._found.state_directory = self._found.state.state_directory
        self._check_entries(self._found.state)
        check_watermark(self._path, self._link.number if self._link else 0, self._on_problem)

    def _check_segment(self, number: int) -> None:
        file = self._folder.open(number)
        try:
            data = file.read(0, file.size_bytes)
        finally:
            file.close()
        before = decode_header(number, data)
        if before is None:
            # Assume a preallocated segment. Otherwise, the watermark or the next segment reveals the loss.
            return
        if self._link not in (None, before):
            assert self._link is not None
            self._report_problem(f"{before.number} writes were finished, but only {self._link.number} are readable")
        self._link = before
        try:
            for _, frame in decode_frames(before, data):
                self._link = frame.link
                self._take(frame)
        except Malformed as error:
            self._report_problem(str(error))

    def _take(self, frame: Frame) -> None:
        terms = self._found.terms
        entries: list[Entry] = []
        for encoded in frame.entries:
            try:
                entries.append(decode_entry(encoded))
            except CorruptEntry as error:
                self._report_problem(f"write {frame.link.number}: {error}")
        if entries:
            for index in range(entries[0].index, self._last_index + 1):
                terms.pop(index, None)
            self._last_index = entries[-1].index
        terms.update((entry.index, entry.term) for entry in entries)
        self._found.state = frame.state

    def _check_entries(self, state: LogState) -> None:
        """Check that all uncompacted entries are present and consistent with `state`."""
        last_index, hard_state, base, _ = state
        terms = self._found.terms
        for index in [index for index in terms if not base.index < index <= last_index]:
            del terms[index]
        if len(terms) < last_index - base.index:
            missing = next(index for index in range(base.index + 1, last_index + 1) if index not in terms)
            self._report_problem(
                f"entry {missing} is missing: the log has only {len(terms)} entries from {base.index + 1} to "
                f"{last_index}"
            )
        if hard_state.commit > last_index:
            self._report_problem(f"entry {hard_state.commit} was committed, but the log ends at {last_index}")
        term = base.term
        for index in sorted(terms):
            if terms[index] < term:
                self._report_problem(f"entry {index}: the term decreases from {term} to {terms[index]}")
            term = terms[index]
        if term > hard_state.term:
            self._report_problem(f"the log ends in term {term}, but the current term is {hard_state.term}")
