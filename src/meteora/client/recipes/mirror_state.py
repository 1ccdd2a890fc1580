"""An immutable mapping whose modified copies share their unchanged buckets with the original.

Two levels of tables map a key's hash to a small bucket. A change copies only two tables and one bucket.
"""

from collections.abc import ItemsView, Iterable, Iterator, Mapping, ValuesView
from typing import Final

from meteora.client.entries import Entry

WIDTH: Final = 128
"""Slots in a table. With two million keys, a bucket is about as large as a table."""

_Bucket = dict[str, tuple[int, str, Entry]]
"""A map from each key to its insertion number, the key itself, and its entry."""


class MirrorState(Mapping[str, Entry]):
    """Entries in insertion order, with the `dict` methods that `MappingProxyType` uses."""

    def __init__(self) -> None:
        self._tables: list[list[_Bucket]] = [[{}] * WIDTH] * WIDTH
        self._length = 0
        self._insertions = 0
        self._ordered: dict[str, Entry] | None = None
        """All entries in order, cached on first iteration."""

    def changed(self, changes: Iterable[tuple[str, Entry | None]]) -> "MirrorState":
        """Return a copy with `changes` applied, or `self` if no key is put or removed. A None entry deletes its key."""
        tables, length, insertions = self._tables.copy(), self._length, self._insertions
        for key, entry in changes:
            first, second = _slots(key)
            table = tables[first] = tables[first].copy()
            bucket = table[second] = table[second].copy()
            old = bucket.pop(key, None)
            length += (entry is not None) - (old is not None)
            if entry is not None:
                insertions += 1
                bucket[key] = (old[0] if old else insertions, key, entry)
        if (length, insertions) == (self._length, self._insertions):
            return self
        state = MirrorState()
        state._tables, state._length, state._insertions = tables, length, insertions
        return state

    def __getitem__(self, key: str) -> Entry:
        first, second = _slots(key)
        return self._tables[first][second][key][2]

    def __len__(self) -> int:
        return self._length

    def _all(self) -> dict[str, Entry]:
        if self._ordered is None:
            found = (each for table in self._tables for bucket in filter(None, table) for each in bucket.values())
            self._ordered = {key: entry for _, key, entry in sorted(found)}
        return self._ordered

    def __iter__(self) -> Iterator[str]:
        return iter(self._all())

    def __reversed__(self) -> Iterator[str]:
        return reversed(self._all())

    def __or__(self, other: Mapping[str, Entry]) -> dict[str, Entry]:
        return {**self._all(), **other}

    def __ror__(self, other: Mapping[str, Entry]) -> dict[str, Entry]:
        return {**other, **self._all()}

    def __repr__(self) -> str:
        return repr(self._all())

    def items(self) -> ItemsView[str, Entry]:
        """Return the keys with their entries."""
        return self._all().items()

    def values(self) -> ValuesView[Entry]:
        """Return the entries."""
        return self._all().values()

    def copy(self) -> dict[str, Entry]:
        """Return a `dict` of the entries."""
        return self._all().copy()


def _slots(key: str) -> tuple[int, int]:
    # The bucket's `dict` uses the lowest bits.
    return divmod((hash(key) >> 16) % (WIDTH * WIDTH), WIDTH)
