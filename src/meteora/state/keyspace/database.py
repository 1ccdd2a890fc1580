"""The database interfaces that the keyspace needs."""

from collections.abc import Callable, Iterator, Sequence
from typing import Protocol


class Batch(Protocol):
    """A collector of database changes, such as a write batch."""

    @property
    def put(self) -> Callable[[bytes, bytes], None]:
        """The function that adds a record, given its key and value."""

    @property
    def delete(self) -> Callable[[bytes], None]:
        """The function that removes a record, given its key."""

    @property
    def delete_range(self) -> Callable[[bytes, bytes], None]:
        """The function that removes the records with lower <= key < upper."""


class Records(Protocol):
    """Read access to the database as of the last written batch."""

    def get_many(self, keys: Sequence[bytes]) -> list[bytes | None]:
        """Return the records under `keys`, in the same order."""

    def scan(self, lower: bytes, upper: bytes, *, backwards: bool = False) -> Iterator[tuple[bytes, bytes]]:
        """Yield the records with lower <= key < upper, ascending or descending."""


class Database(Records, Protocol):
    """All records of a state."""

    def few(self, lower: bytes, upper: bytes, limit: int) -> list[tuple[bytes, bytes]] | None:
        """Return the records with lower <= key < upper; None if there are more than `limit`, or reading is slow."""
