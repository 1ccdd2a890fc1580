"""The results of `meteora verify` for a Raft log in either format."""

from dataclasses import dataclass, field
from pathlib import Path

from meteora.errors import StorageError
from meteora.storage.log_frames import LogState
from meteora.storage.rocks import without_advice
from meteora.storage.salvage import ReportProblem
from meteora.storage.watermark import read_watermark


@dataclass
class FoundLog:
    """The readable content of a raft log."""

    state: LogState | None = None
    """The log's state, or None if it is unreadable."""
    state_directory: str = ""
    """The name of the directory that holds the state machine's database; empty for the initial `kv`."""
    terms: dict[int, int] = field(default_factory=dict)
    """The term of each intact entry, by index."""

    def term(self, index: int) -> int | None:
        """Return the term of the entry at `index`; None if that isn't known."""
        if self.state is not None and index == self.state.base.index:
            return self.state.base.term
        return self.terms.get(index)


def check_watermark(path: Path, write_number: int, on_problem: ReportProblem) -> None:
    """Report lost writes if `write_number`, the log's last readable write, is below the watermark in `path`."""
    try:
        durable_number = read_watermark(path / "watermark")
    except StorageError as error:
        on_problem(without_advice(error))
        return
    if write_number < durable_number:
        on_problem(f"{path}: {durable_number} writes were acknowledged, but only {write_number} are readable")
