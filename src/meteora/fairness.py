"""Fairness between a node's clients: fair queueing and admission control.

A client is normally one connection. `FairQueue` and `Holdings` avoid per-client accounting under light load.
"""

from bisect import bisect_right
from collections import Counter
from collections.abc import Callable, Hashable, Iterable
from typing import Final, Generic, TypeAlias, TypeVar

T = TypeVar("T")

Client: TypeAlias = Hashable
"""The key that identifies a client, normally its connection's host and port. None if no client is specified."""

RESERVE_SHARE: Final = 8
"""Divisor for the default reserve: an extra eighth of a limit is available to clients with low usage."""

_FIRST: Final = (0, 0)
"""The sort key that precedes all others in a queue."""


def is_admitted(limit: int, total: int, held: int, reserve: int | None = None) -> bool:
    """Return whether to admit a request that raises overall usage to `total`, from a client already using `held`.

    Above the limit, a client must leave at least as much of the reserve free as it already holds. The heaviest client
    is therefore rejected first, which saves the rest of the reserve for lighter clients.
    """
    return total <= limit or total + held <= limit + (limit // RESERVE_SHARE if reserve is None else reserve)


class Holdings:
    """Per-client usage of a limited resource. It is computed only when the limit is exceeded, which is rare."""

    def __init__(self, amounts: Callable[[], Iterable[tuple[Client, int]]]) -> None:
        """Create a tracker. `amounts` returns the client and amount of each pending request."""
        self._amounts = amounts
        self._held: Counter[Client] = Counter()

    def admit(self, client: Client, amount: int, limit: int, total: int) -> bool:
        """Return whether to admit a request that raises `total` above the limit, and record it if so."""
        if not self._held:
            for each, held in self._amounts():
                self._held[each] += held
        is_taken = is_admitted(limit, total, self._held[client])
        if is_taken:
            self._held[client] += amount
        return is_taken

    def forget(self) -> None:
        """Discard the cached counts. The owner must do so regularly, as completed requests are never subtracted."""
        self._held.clear()


class FairQueue(Generic[T]):
    """A queue that serves backlogged clients at the same rate.

    The queue is FIFO until a backlog forms or `arrange` runs. From then until it is empty, items are ordered by the
    cumulative cost of their client's earlier items (start-time fair queueing). A new client therefore normally waits
    for at most one item from each other client. Each client's order is preserved, except by `add_first`.
    """

    def __init__(self, claim_of: Callable[[T], tuple[Client, int]]) -> None:
        """Create an empty queue. `claim_of` returns an item's client and its cost, which must be positive."""
        self.count = 0
        self._claim_of = claim_of
        self._arrived: list[T] = []
        self._ordered: list[T] = []
        self._places: list[tuple[int, int]] = []
        """The virtual start time and cost of each item in `_ordered`. Empty in FIFO mode."""
        self._now = 0
        """The current virtual time, at which a new client starts. No served item had a later start time."""
        self._next_starts: dict[Client, int] = {}

    def items(self) -> list[T]:
        """Return all items, in any order."""
        return self._ordered + self._arrived

    def add(self, item: T) -> None:
        """Queue an item."""
        self._arrived.append(item)
        self.count += 1

    def extend(self, items: list[T]) -> None:
        """Queue several items."""
        self._arrived += items
        self.count += len(items)

    def add_first(self, items: list[T]) -> None:
        """Insert items at the front of the queue."""
        self.arrange()
        self.count += len(items)
        self._ordered[:0] = items
        self._places[:0] = [_FIRST] * len(items)

    def pin_first(self) -> None:
        """Pin the first item remaining after `remove_first`, so that only `add_first` can overtake it."""
        self._now = max(self._now, self._places[0][0])
        self._places[0] = _FIRST

    def in_order(self) -> list[T]:
        """Return all items in service order.

        Until it calls `remove_first`, the caller may call only `add`, and must not modify the list.
        """
        if self._ordered:
            self.arrange()
        else:
            self._ordered, self._arrived = self._arrived, self._ordered
        return self._ordered

    def remove_first(self, count: int) -> None:
        """Remove the first `count` items returned by `in_order`, after they have been served."""
        del self._ordered[:count]
        self.count -= count
        if self._places:
            self._remove_places(count)
        elif self._ordered:
            self._ordered, self._arrived = [], self._ordered + self._arrived
            self.arrange()

    def _remove_places(self, count: int) -> None:
        if count:
            self._now = max(self._now, self._places[count - 1][0])
            del self._places[:count]
        if len(self._next_starts) > 2 * len(self._ordered):
            waiting = {self._claim_of(item)[0] for item in self._ordered}
            gone = self._next_starts
            self._next_starts = {client: gone.pop(client, 0) for client in waiting}
            # An evicted client returns as a new client. Advance the virtual time so that it gains no advantage.
            self._now = max([self._now, *gone.values()])

    def arrange(self) -> None:
        """Insert newly arrived items in fair order."""
        placed: list[tuple[tuple[int, int], T]] = []
        for item in self._arrived:
            client, cost = self._claim_of(item)
            start = max(self._next_starts.get(client, 0), self._now)
            self._next_starts[client] = start + cost
            placed.append(((start, cost), item))
        self._arrived.clear()
        # Sort first, so that most insertions are at the end of the list.
        placed.sort(key=lambda pair: pair[0])
        for place, item in placed:
            position = bisect_right(self._places, place)
            self._places.insert(position, place)
            self._ordered.insert(position, item)

    def keep(self, is_kept: Callable[[T], bool]) -> None:
        """Remove the items for which `is_kept` is false."""
        kept = [position for position, item in enumerate(self._ordered) if is_kept(item)]
        self._ordered = [self._ordered[position] for position in kept]
        self._places = [self._places[position] for position in kept]
        self._arrived = [item for item in self._arrived if is_kept(item)]
        self.count = len(self._ordered) + len(self._arrived)
        self._remove_places(0)
