"""A reader for bbolt, etcd's database: named buckets, each a B+ tree of pages. Numbers are little-endian.

    page            id, type, element count and overflow page count; then the elements
    pages 0 and 1   meta pages: the root bucket after each of the last two transactions, with a checksum
    branch element  the offset of a key, and the child page
    leaf element    flags, and the offset of a key followed by its value, relative to the element
    bucket          a value in the root tree: the bucket's root page, or 0 followed by an inline leaf page

Only the meta pages have a checksum.

Rule: even in a malformed file, a traversal visits no more pages than the file has, and holds one value at a time.
"""

import os
import struct
from collections.abc import Iterator
from typing import BinaryIO, Final, NamedTuple

from meteora.config import HIGHEST_MAX_REQUEST_BYTES, MAX_KEY_BYTES
from meteora.errors import BackupDamaged

MAX_ITEM_BYTES: Final = HIGHEST_MAX_REQUEST_BYTES + MAX_KEY_BYTES
"""Maximum size of a key plus its value. No node could accept a larger item."""

MAX_DEPTH: Final = 32
"""Maximum tree depth. Each branch has at least two children, so a deeper tree would need billions of pages."""

MAGIC: Final = 0xED0CDAED
VERSION: Final = 2
BRANCH: Final = 1
LEAF: Final = 2

PAGE: Final = struct.Struct("<QHHI")
_META: Final = struct.Struct("<III4xQ16xQQQ")
_BRANCH_ELEMENT: Final = struct.Struct("<8xQ")
_LEAF_ELEMENT: Final = struct.Struct("<4xIII")
_BUCKET: Final = struct.Struct("<Q8x")


class Item(NamedTuple):
    """A key-value pair in a bucket."""

    key: bytes
    value: bytes
    offset: int
    """The file offset of the value."""


class _Meta(NamedTuple):
    """A meta page, which describes the database after one transaction."""

    transaction: int
    page_bytes: int
    pages: int
    root: int


class Bolt:
    """A bbolt database in a seekable file. Methods raise `BackupDamaged` on read errors and detected corruption."""

    def __init__(self, file: BinaryIO) -> None:
        self._file = file
        self.size_bytes = file.seek(0, os.SEEK_END)
        self.walked_bytes = 0
        """Total size of the pages visited by all traversals."""
        first = self._read_meta(0)
        self._meta = max(first, self._read_meta(first.page_bytes))
        self.transaction = self._meta.transaction
        """The id of the last transaction."""
        expected_bytes = self._meta.pages * self._meta.page_bytes
        if self.size_bytes < expected_bytes:
            raise BackupDamaged(f"it ends at byte {self.size_bytes} of {expected_bytes}: copy or save it again")

    def bucket(self, name: bytes) -> Iterator[Item] | None:
        """Return a bucket's items in key order, or None if the bucket does not exist."""
        found = next((each for each in self._walk(*self._extent(self._meta.root)) if each.key == name), None)
        if found is None:
            return None
        if len(found.value) < _BUCKET.size:
            raise damaged(found.offset, "a bucket is truncated")
        (root,) = _BUCKET.unpack_from(found.value)
        inline = found.offset + _BUCKET.size, found.offset + len(found.value)
        return self._walk(*(self._extent(root) if root else inline))

    def read(self, offset: int, size_bytes: int) -> bytes:
        """Read exactly `size_bytes` bytes at `offset`."""
        try:
            self._file.seek(offset)
            data = self._file.read(size_bytes)
        except OSError as error:
            raise BackupDamaged(f"it can't be read at byte {offset}: {error.strerror}") from error
        if len(data) < size_bytes:
            raise BackupDamaged(f"it ends before byte {offset + size_bytes}: copy or save it again")
        return data

    def _read_meta(self, offset: int) -> _Meta:
        data = self.read(offset + PAGE.size, _META.size)
        magic, version, page_bytes, root, pages, transaction, checksum = _META.unpack(data)
        if data.startswith(MAGIC.to_bytes(4, "big")):
            raise BackupDamaged(
                "it was written on a big-endian machine: copy the running etcd cluster with meteora import --from-etcd"
            )
        if magic != MAGIC and not offset:
            raise BackupDamaged("it is neither a Meteora backup nor an etcd snapshot")
        # bbolt would fall back to the other meta page, and could silently lose the last transaction.
        if (magic, version, checksum) != (MAGIC, VERSION, fnv(data[:-8])) or page_bytes < PAGE.size + _META.size:
            raise damaged(offset, "its database header is invalid")
        return _Meta(transaction, page_bytes, pages, root)

    def _extent(self, page: int) -> tuple[int, int]:
        """Return the start and end offsets of a page, including its overflow pages."""
        _, page_bytes, pages, _ = self._meta
        if not 2 <= page < pages:
            raise BackupDamaged(f"it is corrupt: it refers to page {page} of {pages}")
        number, _, _, further = PAGE.unpack(self.read(page * page_bytes, PAGE.size))
        if number != page or page + further >= pages:
            raise damaged(page * page_bytes, f"page {page} has an invalid header")
        return page * page_bytes, (page + 1 + further) * page_bytes

    def _walk(self, begin: int, end: int) -> Iterator[Item]:
        """Yield the items of the tree whose root page spans `begin` to `end`."""
        last_key, left_bytes = b"", self.size_bytes
        path: list[Iterator[tuple[int, int]]] = [iter([(begin, end)])]
        while path:
            extent = next(path[-1], None)
            if extent is None:
                path.pop()
                continue
            begin, end = extent
            left_bytes -= end - begin
            self.walked_bytes += end - begin
            if left_bytes < 0 or len(path) > MAX_DEPTH:
                raise damaged(begin, "its pages do not form a tree")
            kind, elements = self._elements(begin, end)
            if kind == BRANCH:
                path.append(self._extent(page) for (page,) in _BRANCH_ELEMENT.iter_unpack(elements))
                continue
            for item in self._items(begin, end, elements):
                if item.key <= last_key:
                    raise damaged(item.offset, "its keys are not in order")
                last_key = item.key
                yield item

    def _elements(self, begin: int, end: int) -> tuple[int, bytes]:
        """Return the kind of a page, and its elements."""
        _, kind, count, _ = PAGE.unpack(self.read(begin, PAGE.size))
        size_bytes = count * _LEAF_ELEMENT.size
        if not (kind == LEAF or (kind == BRANCH and count)) or begin + PAGE.size + size_bytes > end:
            raise damaged(begin, "a page is neither a branch nor a leaf, or has an invalid element count")
        return kind, self.read(begin + PAGE.size, size_bytes)

    def _items(self, begin: int, end: int, elements: bytes) -> Iterator[Item]:
        element = begin + PAGE.size
        # The items follow the elements contiguously, so a wrong count or length is detectable.
        offset = element + len(elements)
        for distance, key_bytes, value_bytes in _LEAF_ELEMENT.iter_unpack(elements):
            size_bytes = key_bytes + value_bytes
            if element + distance != offset or offset + size_bytes > end:
                raise damaged(element, "an item has an invalid offset or length")
            if size_bytes > MAX_ITEM_BYTES:
                raise BackupDamaged(
                    f"it has a value of {value_bytes} bytes, and a node accepts at most {HIGHEST_MAX_REQUEST_BYTES}: "
                    "delete that key in etcd, compact, and save a new snapshot"
                )
            data = self.read(offset, size_bytes)
            yield Item(data[:key_bytes], data[key_bytes:], offset + key_bytes)
            element += _LEAF_ELEMENT.size
            offset += size_bytes


def damaged(offset: int, what: str) -> BackupDamaged:
    """Return the error for corruption at a file offset."""
    return BackupDamaged(f"it is corrupt at byte {offset}: {what}")


def fnv(data: bytes) -> int:
    """Return the 64-bit FNV-1a hash."""
    value = 0xCBF29CE484222325
    for byte in data:
        value = (value ^ byte) * 0x100000001B3 % 2**64
    return value
