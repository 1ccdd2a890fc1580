"""Read-only salvage of a corrupt Raft log's entries after the state machine's applied index.

Rule: an entry is accepted only if it provably follows its predecessor, as in Raft's consistency check. A lost frame may
have replaced entries, so consecutive indexes prove nothing.

Checksums link the segments of one log into a *chain*. A copy unpacked over another directory can have several chains,
possibly from different clusters. Entries are therefore salvaged only if exactly one chain matches the state.
"""

from collections.abc import Iterator
from contextlib import closing, suppress
from itertools import groupby
from operator import itemgetter
from pathlib import Path

from meteora.errors import DiskFailure
from meteora.raft.entry import Entry, decode_entry
from meteora.raft.errors import CorruptEntry
from meteora.storage.log_frames import Frame, Link, Malformed, decode_header, salvage_frames
from meteora.storage.segment_files import SegmentFolder, has_segments


class SalvagedLog:
    """The salvaged entries after the applied index, held in memory."""

    def __init__(self, applied_index: int, applied_term: int) -> None:
        """Create an empty log. Callers should use `salvage_log`."""
        self._applied_term = applied_term
        self._entries: list[Entry] = []
        self.first_index = applied_index + 1
        self.commit_index = applied_index
        """Index of the last entry that is known to be committed."""
        self.written_index = 0
        """The corrupt log's last index, according to its readable frames."""

    @property
    def last_index(self) -> int:
        """Index of the last entry, or the state's applied index if there are no entries."""
        return self.first_index + len(self._entries) - 1

    @property
    def last_term(self) -> int:
        """Term at `last_index`."""
        return self._entries[-1].term if self._entries else self._applied_term

    def entries_after(self, index: int) -> Iterator[Entry]:
        """Yield all entries after `index`, committed or not."""
        return (entry for entry in self._entries if entry.index > index)

    def read_chain(self, frames: Iterator[Frame]) -> bool:
        """Collect the entries of checksum-linked segments. Return whether they end at or follow the applied entry."""
        terms: dict[int, int] = {}  # Entry terms by index, since the last lost frame.
        number = newest_term = 0
        for frame in frames:
            last_index, hard_state, base, _ = frame.state
            if hard_state.term < newest_term:
                continue  # A stale frame that a crash left past the end of the log.
            if frame.link.number != number + 1:
                terms.clear()
            terms[base.index] = base.term
            with suppress(CorruptEntry):
                for entry in map(decode_entry, frame.entries):
                    self._take(entry, terms.get(entry.index - 1), hard_state.commit)
                    terms[entry.index] = entry.term
                number, newest_term, self.written_index = frame.link.number, hard_state.term, last_index
                commit = min(hard_state.commit, self.last_index)
                if commit >= max(base.index, self.commit_index) and self._has(commit, terms.get(commit)):
                    self.commit_index = commit
        return bool(self._entries) or self._has(self.written_index, terms.get(self.written_index))

    def _take(self, entry: Entry, term_before: int | None, commit: int) -> None:
        before = entry.index - 1
        if term_before is None:
            # Either one leader wrote both entries, or the previous entry is committed in both logs.
            follows = self._has(before, entry.term) or before <= min(commit, self.commit_index)
        else:
            follows = self._has(before, term_before)
        if follows and entry.index > self.commit_index:
            self._entries[entry.index - self.first_index :] = [entry]

    def _has(self, index: int, term: int | None) -> bool:
        if self.first_index <= index <= self.last_index:
            return self._entries[index - self.first_index].term == term
        return (index, term) == (self.first_index - 1, self._applied_term)


def salvage_log(path: Path, applied_index: int, applied_term: int) -> SalvagedLog:
    """Return the salvageable entries after the applied index from the log at `path`.

    This call blocks. Raises `DiskFailure`.
    """
    fitting, written_index = [], 0
    for _, chain in groupby(_frames(path), itemgetter(0)):
        log = SalvagedLog(applied_index, applied_term)
        if log.read_chain(frame for _, frame in chain):
            fitting.append(log)
        written_index = max(written_index, log.written_index)
    log = fitting[0] if len(fitting) == 1 else SalvagedLog(applied_index, applied_term)
    log.written_index = written_index
    return log


def named_states(path: Path) -> set[str]:
    """Return the state directory names recorded in readable frames. This call blocks. Raises `DiskFailure`."""
    return {frame.state.state_directory for _, frame in _frames(path)}


def _frames(path: Path) -> Iterator[tuple[int, Frame]]:
    """Yield each readable frame, with the first segment number of its sequence of checksum-linked segments."""
    folder, chain = SegmentFolder(path, read_only=True), 0
    links: set[Link] = set()
    for number in folder.numbers() if has_segments(path) else ():
        with suppress(Malformed, DiskFailure), closing(folder.open(number)) as file:
            data = file.read(0, file.size_bytes)
            if (before := decode_header(number, data)) is None:
                continue
            chain, links = chain if before in links else number, {before}
            for link, frame in salvage_frames(before, data):
                links.add(link)
                if frame is not None:
                    yield chain, frame
