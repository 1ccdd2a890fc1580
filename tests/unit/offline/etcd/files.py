"""Snapshots of etcd for tests: one that etcd wrote, and any others, which a small writer of bbolt's format makes."""

import hashlib
import lzma
import struct
from collections.abc import Mapping, Sequence
from itertools import count
from pathlib import Path

from meteora.offline.etcd.bolt import fnv
from meteora.pb.etcd.kv_pb2 import KeyValue

SAMPLE = lzma.decompress((Path(__file__).parents[3] / "data" / "etcd-3.5.30.db.xz").read_bytes())
"""Revision 6, with auth enabled: `app/a`, `app/long` and, on lease 7, `other`. Each password is the user's name."""

OWN_SAMPLE = lzma.decompress((Path(__file__).parents[3] / "data" / "etcd-snapshot-1.db.xz").read_bytes())
"""The same keys as Meteora writes them for etcd, with a history, 2 sessions, and root's password `root` in argon2."""

PAGE_BYTES = 512
BRANCH, LEAF = 1, 2

Items = Sequence[tuple[bytes, bytes]]

EMPTY: Mapping[str, Items] = dict.fromkeys(("auth", "authRoles", "authUsers", "key", "lease", "meta"), ())


def revision_key(revision: int, number: int = 0) -> bytes:
    return struct.pack(">QcQ", revision, b"_", number)


def put(revision: int, key: bytes, value: bytes = b"", number: int = 0, **fields: int) -> tuple[bytes, bytes]:
    pair = {"create_revision": revision, "mod_revision": revision, "version": 1, **fields}
    return revision_key(revision, number), KeyValue(key=key, value=value, **pair).SerializeToString()


def delete(revision: int, key: bytes, number: int = 0) -> tuple[bytes, bytes]:
    return revision_key(revision, number) + b"t", KeyValue(key=key).SerializeToString()


def leaf(items: Items) -> tuple[int, int, bytes]:
    """Return the kind, the count of elements, and the body of a page."""
    elements, data = b"", b""
    for place, (key, value) in enumerate(items):
        elements += struct.pack("<IIII", 0, 16 * (len(items) - place) + len(data), len(key), len(value))
        data += key + value
    return LEAF, len(items), elements + data


def branch(pages: Sequence[int]) -> tuple[int, int, bytes]:
    return BRANCH, len(pages), b"".join(struct.pack("<8xQ", page) for page in pages)


class BoltWriter:
    def __init__(self, page_bytes: int = PAGE_BYTES) -> None:
        self._page_bytes = page_bytes
        self._pages = b""

    @property
    def next_page(self) -> int:
        return 2 + len(self._pages) // self._page_bytes

    def add(self, kind: int, elements: int, body: bytes) -> int:
        number, further = self.next_page, (15 + len(body)) // self._page_bytes
        page = struct.pack("<QHHI", number, kind, elements, further) + body
        self._pages += page.ljust((1 + further) * self._page_bytes, b"\x00")
        return number

    def bucket(self, items: Items) -> bytes:
        """Return a bucket: inline if it has one item at most, else a tree with two elements a page."""
        if len(items) < 2:
            kind, elements, body = leaf(items)
            return struct.pack("<24xHH4x", kind, elements) + body
        pages = [self.add(*leaf(items[at : at + 2])) for at in range(0, len(items), 2)]
        while len(pages) > 1:
            pages = [self.add(*branch(pages[at : at + 2])) for at in range(0, len(pages), 2)]
        return bucket_at(pages[0])

    def file(self, buckets: Mapping[str, bytes], newer_meta: int = 0) -> bytes:
        """Return the database. The older of its two first pages has no buckets."""
        roots = [self.add(*leaf([])), self.add(*leaf(sorted((name.encode(), each) for name, each in buckets.items())))]
        metas = []
        for transaction, root in zip(count(1), roots):
            meta = struct.pack("<III4xQ16xQQ", 0xED0CDAED, 2, self._page_bytes, root, self.next_page, transaction)
            metas.append((bytes(16) + meta + struct.pack("<Q", fnv(meta))).ljust(self._page_bytes, b"\x00"))
        return metas[1 - newer_meta] + metas[newer_meta] + self._pages


def bucket_at(page: int) -> bytes:
    return struct.pack("<Q8x", page)


def database_of(**buckets: Items) -> bytes:
    """Return a database of etcd, whose other buckets are empty."""
    writer = BoltWriter()
    return writer.file({name: writer.bucket(items) for name, items in {**EMPTY, **buckets}.items()})


def snapshot_of(**buckets: Items) -> bytes:
    database = database_of(**buckets)
    return database + hashlib.sha256(database).digest()
