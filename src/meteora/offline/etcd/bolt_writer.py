"""Writes a file of bbolt as a stream. `meteora.offline.etcd.bolt` describes the format.

    pages 0 and 1   the root and the size
    page 2          an empty list of free pages
    then            the tree of each bucket, from its leaves up; last the root, which names the buckets

The first pages depend on all others. So the writer goes through the items twice, and first only adds up their lengths.

Rule: the writer holds one leaf at a time, and the first key of each leaf.
"""

import math
import struct
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping, Sequence
from itertools import pairwise
from typing import Final, NamedTuple, Protocol

from meteora.offline.etcd.bolt import BRANCH, LEAF, MAGIC, PAGE, VERSION, fnv

PAGE_BYTES: Final = 4_096

LEAF_BYTES: Final = 16 * PAGE_BYTES
"""Bytes after which a leaf ends. The rest of its last page is lost, so leaves of one page could double the file."""

BRANCH_ELEMENTS: Final = 120
"""Pages below a branch at most. One page holds so many revisions."""

LAST_TRANSACTION: Final = 1
"""The number of the file's last transaction. In a file that bbolt has written to or copied, it is higher."""

_META: Final = 4
_FREE_LIST: Final = 16
_FREE_LIST_PAGE: Final = 2
_IS_BUCKET: Final = 1
_ELEMENT_BYTES: Final = 16


class Value(Protocol):
    """Bytes whose length is known before they are read."""

    def __len__(self) -> int: ...

    def __bytes__(self) -> bytes: ...


Items = Iterable[tuple[bytes, Value]]
Buckets = Mapping[bytes, Callable[[], Items]]
"""By the name of each bucket, a function that returns its items in ascending order, and the same ones each time."""


class _Node(NamedTuple):
    """A page with its further pages."""

    page: int
    pages: int
    kind: int
    items: Sequence[tuple[bytes, Value]]
    """The values of a branch are the numbers of the pages below it."""
    flags: int


class BoltWriter:
    """The bytes of one database."""

    def __init__(self, buckets: Buckets) -> None:
        self._buckets = buckets
        self._next_page = 0
        self.size_bytes = 0
        """Known from the first piece that is not empty."""

    def pieces(self) -> Iterator[bytes]:
        """Yield the file. Until the size is known, yield an empty piece after each short step."""
        root = 0
        for node in self._nodes():
            root = node.page
            yield b""
        pages = self._next_page
        self.size_bytes = pages * PAGE_BYTES
        for page in range(LAST_TRANSACTION + 1):
            meta = struct.pack("<III4xQ8xQQQ", MAGIC, VERSION, PAGE_BYTES, root, _FREE_LIST_PAGE, pages, page)
            yield (PAGE.pack(page, _META, 0, 0) + meta + struct.pack("<Q", fnv(meta))).ljust(PAGE_BYTES, b"\x00")
        yield PAGE.pack(_FREE_LIST_PAGE, _FREE_LIST, 0, 0).ljust(PAGE_BYTES, b"\x00")
        yield from map(_encoded, self._nodes())

    def _nodes(self) -> Iterator[_Node]:
        self._next_page = _FREE_LIST_PAGE + 1
        buckets = []
        for name in sorted(self._buckets):
            root = yield from self._tree(self._buckets[name]())
            buckets.append((name, root + bytes(8)))
        yield self._placed(LEAF, buckets, _data_bytes(buckets), _IS_BUCKET)

    def _tree(self, items: Items) -> Generator[_Node, None, bytes]:
        """Yield the nodes of a bucket, and return the number of its root as a branch has it."""
        level = []
        for leaf, data_bytes in _leaves(items):
            node = self._placed(LEAF, leaf, data_bytes)
            level.append(_pointer(node))
            yield node
        while len(level) > 1:
            below, level = level, []
            # Equal shares, because bbolt panics at a branch with only one page below it.
            count = math.ceil(len(below) / BRANCH_ELEMENTS)
            for first, end in pairwise(len(below) * number // count for number in range(count + 1)):
                node = self._placed(BRANCH, below[first:end], sum(len(key) for key, _ in below[first:end]))
                level.append(_pointer(node))
                yield node
        return level[0][1]

    def _placed(self, kind: int, items: Sequence[tuple[bytes, Value]], data_bytes: int, flags: int = 0) -> _Node:
        pages = math.ceil((PAGE.size + len(items) * _ELEMENT_BYTES + data_bytes) / PAGE_BYTES)
        self._next_page += pages
        return _Node(self._next_page - pages, pages, kind, items, flags)


def _leaves(items: Items) -> Iterator[tuple[list[tuple[bytes, Value]], int]]:
    """Yield the items of each leaf, with the bytes of their keys and values. An empty bucket has one leaf."""
    leaf: list[tuple[bytes, Value]] = []
    data_bytes = 0
    for item in items:
        if data_bytes + len(leaf) * _ELEMENT_BYTES >= LEAF_BYTES:
            yield leaf, data_bytes
            leaf, data_bytes = [], 0
        leaf.append(item)
        data_bytes += len(item[0]) + len(item[1])
    yield leaf, data_bytes


def _data_bytes(items: Items) -> int:
    return sum(len(key) + len(value) for key, value in items)


def _pointer(node: _Node) -> tuple[bytes, bytes]:
    return node.items[0][0] if node.items else b"", node.page.to_bytes(8, "little")


def _encoded(node: _Node) -> bytes:
    elements = [PAGE.pack(node.page, node.kind, len(node.items), node.pages - 1)]
    data: list[bytes] = []
    distance = len(node.items) * _ELEMENT_BYTES
    for key, value in node.items:
        if node.kind == LEAF:
            elements.append(struct.pack("<IIII", node.flags, distance, len(key), len(value)))
            data += (key, bytes(value))
            distance += len(value)
        else:
            elements.append(struct.pack("<II", distance, len(key)) + bytes(value))
            data.append(key)
        distance += len(key) - _ELEMENT_BYTES
    return b"".join(elements + data).ljust(node.pages * PAGE_BYTES, b"\x00")
