"""A cache of recent changes, so that watches and reads that start a few revisions back need no thread.

For example, a lock waiter watches from the revision that it just read, and a read in a transaction may precede the
transaction's own writes.

Invariant: there is no gap between the oldest cached change and the current state.
"""

from collections import deque
from collections.abc import Sequence
from typing import Final

from meteora.state.keyspace.records import Change, revision_of

RECENT_CHANGES: Final = 64
"""Maximum changes returned to a reader, and maximum change records cached (typically at most 2 MiB)."""

# Twice as fast as the class constructor (see `meteora.state.command`).
_new = tuple.__new__


class RecentChanges:
    """The most recent change records of one keyspace."""

    def __init__(self) -> None:
        self._records: deque[Sequence[bytes]] = deque(maxlen=RECENT_CHANGES)
        """The records, each a flat list of (key, new version, old version) triples."""

    def note(self, changes: Sequence[Sequence[bytes]]) -> None:
        """Add the changes of a write, given as flat lists of (key, new version, old version) triples."""
        self._records.extend(changes)

    def forget(self) -> None:
        """Clear the cache after a write whose individual changes are unavailable."""
        self._records.clear()

    def since(self, revision: int) -> list[Change] | None:
        """Return the changes from `revision` on, in order, or None if there are too many or some may be missing."""
        if self._records and (oldest := self._records[0]) and revision_of(oldest[1]) >= revision:
            return None
        found: list[Change] = []
        for parts in reversed(self._records):
            for at in range(len(parts) - 3, -1, -3):
                if revision_of(parts[at + 1]) < revision:
                    found.reverse()
                    return found
                if len(found) == RECENT_CHANGES:
                    return None
                found.append(_new(Change, (parts[at], parts[at + 1], parts[at + 2])))
        return None
