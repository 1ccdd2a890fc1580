"""A streaming writer for bbolt files. `meteora.offline.etcd.bolt` describes the format.

    pages 0 and 1   meta pages: the root page and the page count
    page 2          an empty freelist
    then            each bucket's tree, leaves first; finally the root page, which lists the buckets

The meta pages depend on all other pages, so the writer makes two passes. The first only adds up the item lengths.

Rule: the writer holds one leaf at a time, plus the first key of each leaf.
"""

import math
import struct
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping, Sequence
from itertools import pairwise
from typing import Final, NamedTuple, Protocol

from meteora.offline.etcd.bolt import BRANCH, LEAF, MAGIC, PAGE, VERSION, fnv

PAGE_BYTES: Final = 4_096

LEAF_BYTES: Final = 16 * PAGE_BYTES
"""Size at which a leaf is closed. Its last page is padded, so single-page leaves could double the file size."""

BRANCH_ELEMENTS: Final = 120
"""Maximum children per branch. This many revision keys fit in one page."""

LAST_TRANSACTION: Final = 1
"""The id of the file's last transaction. It is higher in a file that bbolt has modified."""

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
"""For each bucket name, a function that returns the items in key order. Every call must return the same items."""


class _Node(NamedTuple):
    """A page and its overflow pages."""

    page: int
    pages: int
    kind: int
    items: Sequence[tuple[bytes, Value]]
    """The keys and values. In a branch, the values are child page ids."""
    flags: int


class BoltWriter:
    """A serializer for one database."""

    def __init__(self, buckets: Buckets) -> None:
        self._buckets = buckets
        self._next_page = 0
        self.size_bytes = 0
        """The file size, valid once `pieces` has yielded a non-empty chunk."""

    def pieces(self) -> Iterator[bytes]:
        """Yield the file in chunks. During the sizing pass, yield an empty chunk after each short step."""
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
        """Yield a bucket's nodes, and return its encoded root page id."""
        level = []
        for leaf, data_bytes in _leaves(items):
            node = self._placed(LEAF, leaf, data_bytes)
            level.append(_pointer(node))
            yield node
        while len(level) > 1:
            below, level = level, []
            # Split evenly, because bbolt panics on a branch with a single child.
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
    """Yield each leaf's items and the total size of their keys and values. An empty bucket has one leaf."""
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
