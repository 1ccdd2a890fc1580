"""The interface through which the core reads the durable log."""

from collections.abc import Sequence
from typing import Protocol

from meteora.raft.entry import Entry


class LogReader(Protocol):
    """The durable part of the log. Reads are served from memory, so the core never waits for the disk.

    The log covers first_index() to last_index(); an empty one has last_index() == first_index() - 1.
    """

    def first_index(self) -> int:
        """Return the index of the oldest entry, or of the next one in an empty log. A new log starts at 1.

        It never decreases. Compaction can increase it at any time, up to the applied index + 1.
        """
        ...

    def last_index(self) -> int:
        """Return the index of the newest entry, or first_index() - 1 in an empty log."""
        ...

    def term(self, index: int) -> int:
        """Return the term at `index`, which may range from first_index() - 1 to last_index(). Index 0 has term 0.

        Raise `meteora.raft.errors.Compacted` below that range, and `InvariantViolation` above it.
        """
        ...

    def entries(self, low: int, high: int, max_bytes: int) -> Sequence[Entry] | None:
        """Return the entries low <= index < high, up to `max_bytes`, but at least one.

        Return None if the first of them is not in memory; the core can then request it through `Ready.fetches`. Raise
        `meteora.raft.errors.Compacted` if low < first_index().
        """
        ...
