"""Read-only access to the Raft log of a stopped node."""

from collections.abc import Iterator
from pathlib import Path

from meteora.errors import SALVAGE_ADVICE, Corruption
from meteora.raft.entry import Entry, decode_entry
from meteora.storage.segment_files import SegmentFolder
from meteora.storage.segments import Segments
from meteora.storage.watermark import read_watermark


class StoppedLog:
    """The log in one directory. The caller closes it."""

    def __init__(self, path: Path) -> None:
        """Read and check all frames. This call blocks. Raises `Corruption` or `DiskFailure`."""
        self._path = path
        self._segments = Segments(SegmentFolder(path, read_only=True), opening=0)
        try:
            self._segments.load(read_watermark(path / "watermark"))
        except BaseException:
            self.close()
            raise
        state, runs = self._segments.state, self._segments.term_runs
        self.first_index = state.base.index + 1
        self.vote = state.hard_state.vote
        self.last_index = state.last_index
        self.last_term = runs[-1][0] if state.last_index > state.base.index else state.base.term

    def entries(self) -> Iterator[Entry]:
        """Yield all entries."""
        return self.entries_after(self.first_index - 1)

    def entries_after(self, index: int) -> Iterator[Entry]:
        """Yield all entries after `index`, committed or not.

        Raises `Corruption` if one is missing, or if the log ends before `index`.
        """
        for found, encoded in self._segments.read(index + 1, self.last_index + 1):
            if found != index + 1:
                break
            yield decode_entry(encoded)
            index = found
        if index != self.last_index:
            raise Corruption(
                f"{self._path}: the log ends at entry {self.last_index}, and does not continue from {index}. "
                f"{SALVAGE_ADVICE}"
            )

    def close(self) -> None:
        """Close the files."""
        self._segments.close()
