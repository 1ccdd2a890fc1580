"""The names of the locks that a client holds or waits for on one event loop.

Rule: the keys under a lock's name form its queue, so names must not be nested, like `a` and `a/b`.
"""

from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager


class LockNames:
    """Reference counts of the lock names in use."""

    def __init__(self) -> None:
        self._used: Counter[str] = Counter()

    @contextmanager
    def use(self, name: str) -> Iterator[None]:
        """Reserve a name during the block. Raise `ValueError` if it is a parent or child of a name in use."""
        for other in self._used:
            longer, shorter = (name, other) if len(name) > len(other) else (other, name)
            if longer.startswith(f"{shorter}/"):
                raise ValueError(
                    f"locks {shorter} and {longer} conflict, because the keys under {shorter}/ are the queue of lock "
                    f"{shorter}: rename one of them"
                )
        self._used[name] += 1
        try:
            yield
        finally:
            self._used[name] -= 1
            if not self._used[name]:
                del self._used[name]
