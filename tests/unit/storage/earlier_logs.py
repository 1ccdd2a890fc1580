"""Logs as releases up to 0.2.0 wrote them, in a RocksDB database."""

from collections.abc import Callable, Sequence
from pathlib import Path

from meteora.raft.entry import Entry
from meteora.raft.message import HardState
from meteora.storage.legacy.raft_records import (
    LOG_STATE_KEY,
    STATE_DIRECTORY_KEY,
    encode_log_state,
    encode_state_directory,
    encode_term_run,
    entry_key,
    term_run_key,
)
from meteora.storage.log_frames import Base, LogState
from meteora.storage.rocks import RAFT_LOG, Rocks, WriteBatch
from meteora.storage.watermark import Watermark


def changed(path: Path, change: Callable[[WriteBatch], None]) -> None:
    """Write to the database of a log."""
    database = Rocks(path, RAFT_LOG)
    batch = WriteBatch()
    change(batch)
    database.write(batch)
    database.close()


def write_earlier_log(
    path: Path,
    entries: Sequence[Entry],
    hard_state: HardState,
    *,
    base: Base = Base(),  # noqa: B008
    continues: str = "",
    write_number: int = 12,
) -> None:
    """Make a log as a node of release 0.2.0 leaves it."""

    def fill(batch: WriteBatch) -> None:
        term = base.term
        for entry in entries:
            batch.put(entry_key(entry.index), entry.encode())
            if entry.term != term:
                term = entry.term
                batch.put(term_run_key(term), encode_term_run(term, entry.index))
        last_index = entries[-1].index if entries else base.index
        batch.put(LOG_STATE_KEY, encode_log_state(write_number, LogState(last_index, hard_state, base)))
        if continues:
            batch.put(STATE_DIRECTORY_KEY, encode_state_directory(continues))

    changed(path, fill)
    watermark = Watermark(path / "watermark")
    watermark.advance(write_number)
    watermark.close()
