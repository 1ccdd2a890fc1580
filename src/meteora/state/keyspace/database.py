"""The database as the keyspace uses it."""

from collections.abc import Callable, Iterator, Sequence
from typing import Protocol


class Batch(Protocol):
    """Changes of the database, all of which are written or none."""

    @property
    def put(self) -> Callable[[bytes, bytes], None]:
        """Adds a record: called with its key and its value."""

    @property
    def delete(self) -> Callable[[bytes], None]:
        """Removes a record: called with its key."""

    @property
    def delete_range(self) -> Callable[[bytes, bytes], None]:
        """Removes the records with lower <= key < upper."""


class Records(Protocol):
    """The database, as it was when the last batch was written."""

    def get_many(self, keys: Sequence[bytes]) -> list[bytes | None]:
        """The records under `keys`, in their order."""

    def scan(self, lower: bytes, upper: bytes, *, backwards: bool = False) -> Iterator[tuple[bytes, bytes]]:
        """The records with lower <= key < upper, ascending or descending."""


class Database(Records, Protocol):
    """All records of a state."""

    def few(self, lower: bytes, upper: bytes, limit: int) -> list[tuple[bytes, bytes]] | None:
        """Return the records with lower <= key < upper; None if there are more than `limit`, or reading is slow."""
