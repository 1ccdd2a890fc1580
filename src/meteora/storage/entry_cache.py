"""An in-memory cache of the newest log entries.

Rule: unapplied entries are always cached. Applied entries are cached up to the size limit.
"""

from collections.abc import Sequence

from meteora.raft.entry import Entry, entry_bytes
from meteora.raft.errors import ensure


class EntryCache:
    """The entries from `first_index` to the end of the log, without a gap.

    Invariant: `size_bytes` exceeds `limit_bytes` only while every cached entry is above `released_index`.
    """

    __slots__ = ("_entries", "first_index", "limit_bytes", "released_index", "size_bytes")

    def __init__(self, limit_bytes: int, last_index: int, released_index: int) -> None:
        """Create an empty cache that starts after `last_index`, for a log applied up to `released_index`."""
        self._entries: dict[int, Entry] = {}
        self.released_index = released_index
        self.first_index = last_index + 1
        self.limit_bytes = limit_bytes
        self.size_bytes = 0

    def append(self, entry: Entry) -> None:
        """Append an entry, which must have the next index."""
        is_next = entry.index == self.first_index + len(self._entries)
        ensure(is_next, "{} is not next in the entry cache", entry.index)
        self._entries[entry.index] = entry
        self.size_bytes += entry_bytes(entry)
        self._evict()

    def truncate(self, index: int) -> None:
        """Drop the entries from `index` onward. They must not have been applied."""
        ensure(
            index > self.released_index,
            "can't truncate at entry {}: the applied index is {}",
            index,
            self.released_index,
        )
        for dropped in range(index, self.first_index + len(self._entries)):
            self.size_bytes -= entry_bytes(self._entries.pop(dropped))

    def release(self, index: int) -> None:
        """Allow the entries up to `index` to be dropped."""
        self.released_index = max(self.released_index, index)
        self._evict()

    def compact(self, index: int) -> None:
        """Drop the entries up to `index`, all of which are applied."""
        ensure(
            index <= self.released_index,
            f"entry {index} is not applied yet: the applied index is {self.released_index}",
        )
        while self.first_index <= index and self._entries:
            self._drop_oldest()

    def entries(self, low: int, high: int, max_bytes: int) -> Sequence[Entry]:
        """Return the cached entries in [low, high), up to `max_bytes`. The first entry may exceed that limit."""
        taken: list[Entry] = []
        size_bytes = 0
        for index in range(low, high):
            entry = self._entries[index]
            size_bytes += entry_bytes(entry)
            if size_bytes > max_bytes and taken:
                break
            taken.append(entry)
        return taken

    def _evict(self) -> None:
        while self.size_bytes > self.limit_bytes and self.first_index <= self.released_index and self._entries:
            self._drop_oldest()

    def _drop_oldest(self) -> None:
        self.size_bytes -= entry_bytes(self._entries.pop(self.first_index))
        self.first_index += 1
