"""A linearizability checker for histories of gets, puts and deletes.

A history is linearizable if each operation can be assigned an instant between its call and its return, such that
sequential execution in that order gives the observed results (Herlihy and Wing, 1990). Keys are independent, so each is
checked separately.

The search follows Wing and Gong (1993), with Lowe's memoization (2017). It linearizes any operation that was called
before the earliest pending return, backtracks at a dead end, and never visits a state twice. Three safe pruning rules
reduce the exponential cost of overlapping operations:

- A pending get that matches the current value is linearized immediately.
- Pending puts whose values no get reads are linearized just before the next write.
- Among pending writes of the same value, the first to return is linearized first.

A write with an unknown outcome may take effect at any time after its call. Placing it last is equivalent to never
applying it. Such writes are common, so two more rules avoid trying them at every position:

- If no get reads the write's value, the write is placed last and ignored.
- Otherwise the write is deferred until just before such a get (`_Late`), because no operation in between could have
  seen it. Among such writes of the same value, it suffices to try the one called first.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from math import inf
from typing import NamedTuple

from meteora.testing.history import History, Operation, OperationKind

Value = bytes | None


class _State(NamedTuple):
    """A search state. Operations are numbered in call order."""

    called: int
    """The number of operations with a known outcome that are linearized or pending."""
    pending: tuple[int, ...]
    """The operations that may be linearized next."""
    used: int
    """A bit set of the linearized writes with an unknown outcome."""
    value: Value


@dataclass(frozen=True, slots=True)
class Verdict:
    """The result of a check."""

    is_linearizable: bool
    key: bytes | None = None
    """The first key whose operations can't be ordered."""
    stuck: tuple[Operation, ...] = ()
    """That key's completed operations that remained unordered where the search got furthest."""

    def __str__(self) -> str:
        if self.is_linearizable:
            return "linearizable"
        lines = [f"not linearizable: key {self.key!r}; no order was found for", *(f"  {each}" for each in self.stuck)]
        return "\n".join(lines)


def check_history(history: History) -> Verdict:
    """Check whether a history is linearizable, key by key."""
    for key, operations in history.by_key():
        verdict = check_key(operations)
        if not verdict.is_linearizable:
            return Verdict(False, key, verdict.stuck)
    return Verdict(True)


def check_key(operations: Sequence[Operation]) -> Verdict:
    """Check whether the operations on one initially absent key are linearizable."""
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
    """The transitions between search states."""

    def __init__(self, operations: Sequence[Operation]) -> None:
        self.known = sorted((each for each in operations if not _is_late(each)), key=lambda each: each.called_at)
        self._late = _Late(operations)
        self._read = {each.value for each in self.known if each.kind is OperationKind.GET}

    def after_gets(self, state: _State) -> _State:
        """Return the state after the matching gets that can come next. Operations that share an instant overlap."""
        known, called, pending = self.known, state.called, list(state.pending)
        while True:
            pending = [n for n in pending if known[n].kind is not OperationKind.GET or known[n].value != state.value]
            first_return = min((known[number].returned_at for number in pending), default=inf)
            if called == len(known) or known[called].called_at > first_return:
                return state._replace(called=called, pending=tuple(pending))
            pending.append(called)
            called += 1

    def after_writes(self, state: _State) -> Iterator[_State]:
        """Yield the state after each next write that the pruning rules allow, earliest return first."""
        by_return = sorted(state.pending, key=lambda number: self.known[number].returned_at)
        writes = {n: _value_after(self.known[n]) for n in by_return if self.known[n].kind is not OperationKind.GET}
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
    """The writes with an unknown outcome, which are linearized only when a read needs them."""

    def __init__(self, operations: Sequence[Operation]) -> None:
        late = [each for each in operations if _is_late(each) and each.kind is not OperationKind.GET]
        self._by_value: dict[Value, list[tuple[int, float]]] = {}
        """For each resulting value, the number and call time of its writes, earliest first."""
        for number, each in enumerate(sorted(late, key=lambda each: each.called_at)):
            self._by_value.setdefault(_value_after(each), []).append((number, each.called_at))

    def find(self, value: Value, used: int, until: float) -> int | None:
        """Return the number of the earliest unused write of `value` called no later than `until`, or None."""
        for number, called_at in self._by_value.get(value, ()):
            if not used >> number & 1:
                return number if called_at <= until else None
        return None


def _is_late(operation: Operation) -> bool:
    """Return whether the operation's outcome is unknown."""
    return operation.returned_at == inf


def _value_after(write: Operation) -> Value:
    return None if write.kind is OperationKind.DELETE else write.value
