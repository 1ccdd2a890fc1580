"""A run-length encoding of the terms of log entries.

Terms never decrease along a log and usually span many entries, so storing each term's first index is enough.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Iterable

from meteora.raft.errors import ensure


class TermRuns:
    """The terms of the entries from `base_index` to `last_index`.

    The base is the entry before the log's first entry, or (0, 0) in a log that starts at 1. Its term counts as a run
    that starts there.

    Invariant: terms and first indexes both strictly increase, and the last run starts at or before `last_index`.
    """

    __slots__ = ("_first_indexes", "_terms", "last_index")

    def __init__(
        self, runs: Iterable[tuple[int, int]] = (), last_index: int = 0, base_index: int = 0, base_term: int = 0
    ) -> None:
        """Build from (term, first index) pairs, oldest first. The base term's run may start before the base.

        Raises `InvariantViolation` if the arguments are inconsistent.
        """
        self._terms: list[int] = [base_term]
        self._first_indexes: list[int] = [base_index]
        self.last_index = base_index
        for term, first_index in runs:
            if term == base_term and first_index <= base_index:
                continue
            ensure(
                self._first_indexes[-1] < first_index <= last_index and term > self._terms[-1],
                f"term {term} can't start at {first_index}: the log ends at {last_index}, and the previous term "
                f"{self._terms[-1]} starts at {self._first_indexes[-1]}",
            )
            self._terms.append(term)
            self._first_indexes.append(first_index)
        ensure(base_index <= last_index, f"the log ends at {last_index}, before its base {base_index}")
        begins_at = self._first_indexes[1] if len(self._terms) > 1 else last_index + 1
        ensure(
            base_term > 0 or begins_at == base_index + 1,
            f"the first run of terms begins at {begins_at}, after {base_index}",
        )
        self.last_index = last_index

    @property
    def base_index(self) -> int:
        """The oldest index whose term is known."""
        return self._first_indexes[0]

    @property
    def base_term(self) -> int:
        """The term at `base_index`."""
        return self._terms[0]

    def term(self, index: int) -> int:
        """Return the term at `index`. Raises `InvariantViolation` outside `base_index` to `last_index`."""
        first_indexes = self._first_indexes
        is_known = first_indexes[0] <= index <= self.last_index
        ensure(is_known, "index {} is outside the log's range, {} to {}", index, first_indexes[0], self.last_index)
        if index >= first_indexes[-1]:
            return self._terms[-1]
        return self._terms[bisect_right(first_indexes, index) - 1]

    def append(self, term: int) -> None:
        """Record the term of the next entry. Raises `InvariantViolation` if the term decreases."""
        newest = self._terms[-1]
        ensure(term >= newest, "the term decreases from {} to {} after index {}", newest, term, self.last_index)
        self.last_index += 1
        if term > newest:
            self._terms.append(term)
            self._first_indexes.append(self.last_index)

    def truncate(self, index: int) -> None:
        """Forget the entries from `index` onward. `index` must be above the base."""
        position = bisect_left(self._first_indexes, index)
        del self._terms[position:], self._first_indexes[position:]
        self.last_index = min(self.last_index, index - 1)

    def compact(self, index: int) -> None:
        """Make the entry at `index` the base, and forget all earlier entries."""
        ensure(
            self.base_index <= index <= self.last_index,
            f"can't compact at {index}: the log's range is {self.base_index} to {self.last_index}",
        )
        position = bisect_right(self._first_indexes, index) - 1
        del self._terms[:position], self._first_indexes[:position]
        self._first_indexes[0] = index
