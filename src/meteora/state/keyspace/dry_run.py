"""Finds what a transaction that only reads comes to, without the log."""

from collections.abc import Callable, Iterator, Sequence
from typing import Final

from meteora.state.keyspace.changes import Keyspace
from meteora.state.keyspace.effects import Effect, Refusal
from meteora.state.keyspace.latest import go_on
from meteora.state.keyspace.reads import SteppedView, View
from meteora.state.keyspace.transaction import Reach, Transaction

RANGE_STEPS: Final = 200
"""Steps that a compared range counts for, because its scan may pass any number of deleted keys."""


class _Seen:
    """A view as `Records`."""

    def __init__(self, view: View, begin_range: Callable[[], None]) -> None:
        self._view = view
        self._begin_range = begin_range

    def scan(self, lower: bytes, upper: bytes, *, backwards: bool = False) -> Iterator[tuple[bytes, bytes]]:
        """As `Records`."""
        self._begin_range()
        if isinstance(self._view, SteppedView):
            self._view.take_steps(RANGE_STEPS)
        return self._view.scan(lower, upper, backwards=backwards)

    def get_many(self, keys: Sequence[bytes]) -> list[bytes | None]:
        """As `Records`."""
        return list(map(self._view.get, keys))


class _Nowhere:
    """A batch for what changes nothing."""

    def put(self, key: bytes, record: bytes, /) -> None:
        """Not called."""

    def delete(self, key: bytes, /) -> None:
        """Not called."""

    def delete_range(self, lower: bytes, upper: bytes, /) -> None:
        """Not called."""


def would_do(
    transaction: Transaction,
    view: View,
    revision: int,
    compacted_revision: int,
    begin_range: Callable[[], None] = go_on,
) -> Effect | Refusal:
    """Return the result of a read-only transaction on the state in a view. Calls `begin_range` before each scan."""
    keyspace = Keyspace(_Seen(view, begin_range), revision, compacted_revision)
    keyspace.begin(_Nowhere(), Reach(transaction).keys)
    return keyspace.transact(transaction)
