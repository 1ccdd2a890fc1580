"""Fair shares of a node for its clients: the order in a queue, and the refusals at a limit.

A client is one connection. Both parts look at clients only once the node no longer keeps up with all of them.
"""

from bisect import bisect_right
from collections import Counter
from collections.abc import Callable, Hashable, Iterable
from typing import Final, Generic, TypeAlias, TypeVar

T = TypeVar("T")

Client: TypeAlias = Hashable
"""The host and port of a connection. None stands for the node itself."""

RESERVE_SHARE: Final = 8
"""An eighth more than a limit is there for the clients that hold little."""

_FIRST: Final = (0, 0)
"""The place in a queue before all others."""


def is_admitted(limit: int, total: int, held: int, reserve: int | None = None) -> bool:
    """Return whether a request may bring the `total` of all clients that high, if its client has `held` before.

    Beyond the limit, the client must leave as much of the reserve as it holds. So the client that holds the most is
    refused first, and a few clients can't use up the reserve.
    """
    return total <= limit or total + held <= limit + (limit // RESERVE_SHARE if reserve is None else reserve)


class Holdings:
    """The amount that each client holds, for a limit that is rarely reached. It counts only beyond the limit."""

    def __init__(self, amounts: Callable[[], Iterable[tuple[Client, int]]]) -> None:
        """`amounts` lists the client and the amount of each pending request."""
        self._amounts = amounts
        self._held: Counter[Client] = Counter()

    def admit(self, client: Client, amount: int, limit: int, total: int) -> bool:
        """Return whether a request may bring the `total` beyond the limit, and count it if so."""
        if not self._held:
            for each, held in self._amounts():
                self._held[each] += held
        is_taken = is_admitted(limit, total, self._held[client])
        if is_taken:
            self._held[client] += amount
        return is_taken

    def forget(self) -> None:
        """Count again at the next need. Call it at each tick: the count includes requests that have ended since."""
        self._held.clear()


class FairQueue(Generic[T]):
    """A queue that serves all clients at the same rate, and the items of each client in their order.

    Items keep the order of their arrival until some are left over. From then until the queue is empty, an item's place
    is the cost of its client's earlier items (start-time fair queueing). So a newcomer waits for at most one item of
    each other client, however many wait.
    """

    def __init__(self, claim_of: Callable[[T], tuple[Client, int]]) -> None:
        """`claim_of` returns the client of an item, and its cost, which is above 0."""
        self.count = 0
        self._claim_of = claim_of
        self._arrived: list[T] = []
        self._line: list[T] = []
        self._places: list[tuple[int, int]] = []
        """The start and the cost of each item in the line; empty if the line has the order of arrival."""
        self._now = 0
        """The start of a newcomer: no item that was served had a later one."""
        self._next_starts: dict[Client, int] = {}

    def items(self) -> list[T]:
        """Return all items, in any order."""
        return self._line + self._arrived

    def add(self, item: T) -> None:
        """Queue an item."""
        self._arrived.append(item)
        self.count += 1

    def extend(self, items: list[T]) -> None:
        """Queue several items."""
        self._arrived += items
        self.count += len(items)

    def add_first(self, items: list[T]) -> None:
        """Queue items before all others."""
        self.arrange()
        self.count += len(items)
        self._line[:0] = items
        self._places[:0] = [_FIRST] * len(items)

    def pin_first(self) -> None:
        """Let no item overtake the first of those that `remove_first` has left over."""
        self._now = max(self._now, self._places[0][0])
        self._places[0] = _FIRST

    def in_order(self) -> list[T]:
        """Return all items, the next one first. Until `remove_first`, call only `add`, and don't change the list."""
        if self._line:
            self.arrange()
        else:
            self._line, self._arrived = self._arrived, self._line
        return self._line

    def remove_first(self, count: int) -> None:
        """Remove the first items of `in_order`: they were served."""
        del self._line[:count]
        self.count -= count
        if self._places:
            self._remove_places(count)
        elif self._line:
            self._line, self._arrived = [], self._line + self._arrived
            self.arrange()

    def _remove_places(self, count: int) -> None:
        if count:
            self._now = max(self._now, self._places[count - 1][0])
            del self._places[:count]
        if len(self._next_starts) > 2 * len(self._line):
            waiting = {self._claim_of(item)[0] for item in self._line}
            gone = self._next_starts
            self._next_starts = {client: gone.pop(client, 0) for client in waiting}
            # A forgotten client comes back as a newcomer, and must gain nothing by that.
            self._now = max([self._now, *gone.values()])

    def arrange(self) -> None:
        """Give the items that have arrived their fair places."""
        placed: list[tuple[tuple[int, int], T]] = []
        for item in self._arrived:
            client, cost = self._claim_of(item)
            start = max(self._next_starts.get(client, 0), self._now)
            self._next_starts[client] = start + cost
            placed.append(((start, cost), item))
        self._arrived.clear()
        # In this order, most items go to the end of the line.
        placed.sort(key=lambda pair: pair[0])
        for place, item in placed:
            position = bisect_right(self._places, place)
            self._places.insert(position, place)
            self._line.insert(position, item)

    def keep(self, is_kept: Callable[[T], bool]) -> None:
        """Remove all other items."""
        kept = [position for position, item in enumerate(self._line) if is_kept(item)]
        self._line = [self._line[position] for position in kept]
        self._places = [self._places[position] for position in kept]
        self._arrived = [item for item in self._arrived if is_kept(item)]
        self.count = len(self._line) + len(self._arrived)
        self._remove_places(0)
