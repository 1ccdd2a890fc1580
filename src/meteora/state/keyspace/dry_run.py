"""Finds what a transaction that only reads comes to, without the log."""

from collections.abc import Sequence

from meteora.state.keyspace.changes import Keyspace
from meteora.state.keyspace.effects import Effect, Refusal
from meteora.state.keyspace.reads import View
from meteora.state.keyspace.transaction import Reach, Transaction


class _Seen:
    """A view as `Records`."""

    def __init__(self, view: View) -> None:
        self.scan = view.scan
        self._get = view.get

    def get_many(self, keys: Sequence[bytes]) -> list[bytes | None]:
        """As `Records`."""
        return list(map(self._get, keys))


class _Nowhere:
    """A batch for what changes nothing."""

    def put(self, key: bytes, record: bytes, /) -> None:
        """Not called."""

    def delete(self, key: bytes, /) -> None:
        """Not called."""

    def delete_range(self, lower: bytes, upper: bytes, /) -> None:
        """Not called."""


def would_do(transaction: Transaction, view: View, revision: int, compacted_revision: int) -> Effect | Refusal:
    """Return the result of a read-only transaction on the state in a view."""
    keyspace = Keyspace(_Seen(view), revision, compacted_revision)
    keyspace.begin(_Nowhere(), Reach(transaction).keys)
    return keyspace.transact(transaction)
