"""Evaluation of read-only transactions without going through the log."""

from collections.abc import Callable, Iterator, Sequence
from typing import Final

from meteora.state.keyspace.cache.versions import LatestVersions, no_op
from meteora.state.keyspace.changes import refusal_of_reads
from meteora.state.keyspace.compares import Compares
from meteora.state.keyspace.effects import Effect, Refusal
from meteora.state.keyspace.transaction import Reach, Transaction, taken
from meteora.state.keyspace.views import QueryView

RANGE_STEPS: Final = 200
"""Work units charged for each scan, because a scan may skip any number of tombstones."""


class _ViewRecords:
    """An adapter from a view to the `Records` protocol."""

    def __init__(self, view: QueryView, begin_range: Callable[[], None]) -> None:
        self._view = view
        self._begin_range = begin_range

    def scan(self, lower: bytes, upper: bytes, *, backwards: bool = False) -> Iterator[tuple[bytes, bytes]]:
        """See `Records.scan`."""
        self._begin_range()
        self._view.take_steps(RANGE_STEPS)
        return self._view.scan(lower, upper, backwards=backwards)

    def get_many(self, keys: Sequence[bytes]) -> list[bytes | None]:
        """See `Records.get_many`."""
        return [self._view.get(key) for key in keys]


def evaluate_read_only(
    transaction: Transaction,
    view: QueryView,
    revision: int,
    compacted_revision: int,
    begin_range: Callable[[], None] = no_op,
) -> Effect | Refusal:
    """Return the result of a read-only transaction on the state in a view. Calls `begin_range` before each scan."""
    versions = LatestVersions(_ViewRecords(view, begin_range))
    versions.begin(Reach(transaction).keys, None)
    compares = Compares(versions, revision, compacted_revision, is_bounded=True)
    operations = taken(transaction, compares.succeeds)
    refusal = Refusal.TOO_COSTLY if compares.is_exceeded else refusal_of_reads(operations, revision, compacted_revision)
    return refusal or Effect(revision, tuple(compares.branches), 0, (0,) * len(operations))
