"""An index that finds the ranges containing a key without testing every range.

- Single keys are in a dictionary. So are prefix ranges, for up to `MAX_PREFIX_LENGTHS` distinct prefix lengths. A
  search costs one lookup per length.
- Other ranges are in a treap, a randomized search tree, ordered by range start. Each node stores the highest range end
  in its subtree, so a search skips subtrees that end before the key.

For the range format, see `meteora.state.keyspace.transaction`.
"""

from collections.abc import Iterable
from random import Random
from typing import Final, Generic, TypeVar

from meteora.config import MAX_KEY_BYTES
from meteora.state.keyspace.transaction import FROM_KEY

MAX_PREFIX_LENGTHS: Final = 16
"""Maximum distinct prefix lengths that get a dictionary. Prefixes of other lengths go into the tree."""

_END_OF_KEYS: Final = b"\xff" * (MAX_KEY_BYTES + 1)
"""A bound greater than every key."""

T = TypeVar("T")


class RangeIndex(Generic[T]):
    """Items indexed by key range. Each item is hashable and has one range."""

    def __init__(self, seed: int) -> None:
        """Seed the treap's priorities. A client that knows `seed` could unbalance the tree."""
        self._random = Random(seed)
        self._keys: dict[bytes, dict[T, None]] = {}
        self._prefixes: dict[int, dict[bytes, dict[T, None]]] = {}
        """Items by prefix length, then by prefix."""
        self._root: _Node[T] | None = None

    def add(self, key: bytes, end: bytes, item: T) -> None:
        """Add an item under a range."""
        if not end:
            self._keys.setdefault(key, {})[item] = None
            return
        prefix = prefix_of(key, end)
        if prefix is not None and (len(prefix) in self._prefixes or len(self._prefixes) < MAX_PREFIX_LENGTHS):
            self._prefixes.setdefault(len(prefix), {}).setdefault(prefix, {})[item] = None
            return
        self._root = _added(self._root, _Node(key, _bound(end), item, self._random.random()))

    def remove(self, key: bytes, end: bytes, item: T) -> None:
        """Remove an item that `add` has put under this range."""
        if not end:
            _discard(self._keys, key, item)
            return
        prefix = prefix_of(key, end)
        if prefix is not None:
            same_length = self._prefixes.get(len(prefix), {})
            if item in same_length.get(prefix, ()):
                _discard(same_length, prefix, item)
                if not same_length:
                    del self._prefixes[len(prefix)]
                return
        self._root = _removed(self._root, key, _bound(end), item)

    def find(self, key: bytes) -> Iterable[T]:
        """Return the items whose ranges contain a key."""
        found: list[T] | None = None
        if key in self._keys:
            found = list(self._keys[key])
        for length, same_length in self._prefixes.items():
            prefix = key[:length]
            if prefix in same_length:
                found = [*(found or ()), *same_length[prefix]]
        if self._root is not None:
            found = [*(found or ()), *_containing(self._root, key)]
        return found or ()


def prefix_of(key: bytes, end: bytes) -> bytes | None:
    """Return the prefix that a range covers exactly, or None if it is not recognized as a prefix range."""
    if end == FROM_KEY:
        return b"" if key == FROM_KEY else None
    # A prefix range ends at the prefix with trailing 0xff bytes removed and the last byte incremented.
    stem = len(end)
    is_end = len(key) >= stem and end[:-1] == key[: stem - 1] and end[-1] == key[stem - 1] + 1
    return key if is_end and not key[stem:].strip(b"\xff") else None


def _bound(end: bytes) -> bytes:
    return _END_OF_KEYS if end == FROM_KEY else end


def _discard(items: dict[bytes, dict[T, None]], key: bytes, item: T) -> None:
    del items[key][item]
    if not items[key]:
        del items[key]


class _Node(Generic[T]):
    """A treap node: one range and its items."""

    __slots__ = ("end", "items", "last_end", "left", "priority", "right", "start")

    def __init__(self, start: bytes, end: bytes, item: T, priority: float) -> None:
        self.start = start
        self.end = end
        self.items = {item: None}
        self.priority = priority
        """The heap priority. No descendant has a higher one."""
        self.left: _Node[T] | None = None
        self.right: _Node[T] | None = None
        self.last_end = end
        """The highest range end in this subtree."""

    def measured(self) -> "_Node[T]":
        """Recompute `last_end` after the children changed, and return this node."""
        self.last_end = self.end
        for below in (self.left, self.right):
            if below is not None and below.last_end > self.last_end:
                self.last_end = below.last_end
        return self


def _added(node: _Node[T] | None, new: _Node[T]) -> _Node[T]:
    if node is None:
        return new
    if new.start == node.start and new.end == node.end:
        node.items |= new.items
        return node
    node.last_end = max(node.last_end, new.end)
    if _is_before(new.start, new.end, node):
        below = node.left = _added(node.left, new)
        if below.priority > node.priority:
            node.left, below.right = below.right, node
            node.measured()
            return below.measured()
    else:
        below = node.right = _added(node.right, new)
        if below.priority > node.priority:
            node.right, below.left = below.left, node
            node.measured()
            return below.measured()
    return node


def _is_before(start: bytes, end: bytes, node: _Node[T]) -> bool:
    return end < node.end if start == node.start else start < node.start


def _removed(node: _Node[T] | None, start: bytes, end: bytes, item: T) -> _Node[T] | None:
    assert node is not None
    if start == node.start and end == node.end:
        del node.items[item]
        return node if node.items else _joined(node.left, node.right)
    if _is_before(start, end, node):
        node.left = _removed(node.left, start, end, item)
    else:
        node.right = _removed(node.right, start, end, item)
    return node.measured() if node.last_end == end else node


def _joined(left: _Node[T] | None, right: _Node[T] | None) -> _Node[T] | None:
    """Merge two treaps. All ranges in `left` must sort before those in `right`."""
    if left is None or right is None:
        return left or right
    if left.priority > right.priority:
        left.right = _joined(left.right, right)
        return left.measured()
    right.left = _joined(left, right.left)
    return right.measured()


def _containing(root: _Node[T], key: bytes) -> list[T]:
    found: list[T] = []
    waiting: list[_Node[T] | None] = [root]
    while waiting:
        node = waiting.pop()
        while node is not None and key < node.last_end:
            if node.start <= key:
                if key < node.end:
                    found += node.items
                waiting.append(node.right)
            node = node.left
    return found
