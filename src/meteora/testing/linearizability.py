"""Whether a history could have happened on one copy of the data, one operation at a time.

A history is linearizable if every operation can be given an instant between its call and its return such that, done in
the order of these instants, each returns what it returned (Herlihy and Wing, 1990). Keys are independent of one
another, so each is checked alone.

The search is that of Wing and Gong (1993) with Lowe's memory (2017): do any operation that was called before the first
return that is still ahead; at a dead end go back and try another; never look twice at the same state. Three rules lose
no order, and keep dozens of overlapping operations from taking exponential time:

- A get that fits the value is done at once.
- Puts whose values no get reads are done just before the next write.
- Of several writes of one value, the one that returns first is done first.

A write whose outcome is unknown may be done at any time after its call; done at the very end it has no effect on
anybody, so nothing else is needed for "never". Of these there are many, and the search would try them everywhere:

- If nobody has read what it left behind, it comes last, and is left out.
- Else it need not be done before such a read is next: nothing that was done between the two could have seen it. It is
  done together with that read (`_Late`). Of several that leave the same behind the one that was called first will do.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from math import inf
from typing import NamedTuple

from meteora.testing.history import History, Operation, OperationKind

Value = bytes | None


class _State(NamedTuple):
    """A point of the search. Operations are numbered in the order of their calls."""

    called: int
    """The number of operations that are done or pending."""
    pending: tuple[int, ...]
    """The operations that may be done next."""
    used: int
    """The writes of unknown outcome that are done, as bits."""
    value: Value


@dataclass(frozen=True, slots=True)
class Verdict:
    """The result of a check."""

    is_linearizable: bool
    key: bytes | None = None
    """The first key whose operations can't be ordered."""
    stuck: tuple[Operation, ...] = ()
    """Of that key, the operations that could not be ordered in the attempt that came furthest."""

    def __str__(self) -> str:
        if self.is_linearizable:
            return "linearizable"
        lines = [f"not linearizable: key {self.key!r}; no order was found for", *(f"  {each}" for each in self.stuck)]
        return "\n".join(lines)


def check_history(history: History) -> Verdict:
    """The verdict on all keys."""
    for key, operations in history.by_key():
        verdict = check_key(operations)
        if not verdict.is_linearizable:
            return Verdict(False, key, verdict.stuck)
    return Verdict(True)


def check_key(operations: Sequence[Operation]) -> Verdict:
    """The verdict on the operations of one key, which begins absent."""
    search = _Search(operations)
    furthest = search.after_gets(_State(0, (), 0, None))
    seen, stack = {furthest}, [furthest]
    while stack:
        state = stack.pop()
        if not state.pending:
            return Verdict(True)
        furthest = max(furthest, state, key=lambda each: each.called - len(each.pending))
        following = [each for each in map(search.after_gets, search.after_writes(state)) if each not in seen]
        seen.update(following)
        stack += reversed(following)
    left = (*(search.known[number] for number in furthest.pending), *search.known[furthest.called :])
    return Verdict(False, left[0].key, left)


class _Search:
    """The steps from one state to the next."""

    def __init__(self, operations: Sequence[Operation]) -> None:
        self.known = sorted((each for each in operations if not _is_late(each)), key=lambda each: each.called_at)
        self._late = _Late(operations)
        self._read = {each.value for each in self.known if each.kind is OperationKind.GET}

    def after_gets(self, state: _State) -> _State:
        """Return the state after all gets that fit its value. Operations overlap if they share an instant."""
        known, called, pending = self.known, state.called, list(state.pending)
        while True:
            pending = [n for n in pending if known[n].kind is not OperationKind.GET or known[n].value != state.value]
            first_return = min((known[number].returned_at for number in pending), default=inf)
            if called == len(known) or known[called].called_at > first_return:
                return state._replace(called=called, pending=tuple(pending))
            pending.append(called)
            called += 1

    def after_writes(self, state: _State) -> Iterator[_State]:
        """Yield the state after each write that may be next, the most urgent first."""
        by_return = sorted(state.pending, key=lambda number: self.known[number].returned_at)
        writes = {n: _left_by(self.known[n]) for n in by_return if self.known[n].kind is not OperationKind.GET}
        rest = tuple(n for n in state.pending if n not in writes or writes[n] in self._read)
        first_of = {value: number for number, value in reversed(writes.items())}
        for number, value in writes.items():
            if first_of[value] == number:
                yield _State(state.called, tuple(n for n in rest if n != number), state.used, value)
        first_return = self.known[by_return[0]].returned_at
        for value in dict.fromkeys(self.known[number].value for number in by_return if number not in writes):
            if (late := self._late.find(value, state.used, first_return)) is not None:
                yield _State(state.called, rest, state.used | 1 << late, value)


class _Late:
    """The writes of unknown outcome, which are done only when a read needs them."""

    def __init__(self, operations: Sequence[Operation]) -> None:
        late = [each for each in operations if _is_late(each) and each.kind is not OperationKind.GET]
        self._by_value: dict[Value, list[tuple[int, float]]] = {}
        """By what they leave behind: number and time of the call, the earliest first."""
        for number, each in enumerate(sorted(late, key=lambda each: each.called_at)):
            self._by_value.setdefault(_left_by(each), []).append((number, each.called_at))

    def find(self, value: Value, used: int, until: float) -> int | None:
        """The number of one that leaves this value behind, is not used, and was called by then."""
        for number, called_at in self._by_value.get(value, ()):
            if not used >> number & 1:
                return number if called_at <= until else None
        return None


def _is_late(operation: Operation) -> bool:
    """Whether its outcome is unknown."""
    return operation.returned_at == inf


def _left_by(write: Operation) -> Value:
    return None if write.kind is OperationKind.DELETE else write.value
