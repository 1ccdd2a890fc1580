"""The names of the locks that a client holds or waits for.

Rule: the keys under the name of a lock are its queue. So no name can contain another one, as `a/b` does `a`.
"""

from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager


class LockNames:
    """The names in use."""

    def __init__(self) -> None:
        self._used: Counter[str] = Counter()

    @contextmanager
    def use(self, name: str) -> Iterator[None]:
        """Reserve a name while a block runs. Raise `ValueError` if it can't be used together with another one."""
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
