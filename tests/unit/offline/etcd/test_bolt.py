import errno
import io
import os

import pytest

from meteora.errors import BackupDamaged
from meteora.offline.etcd import bolt
from meteora.offline.etcd.bolt import MAX_DEPTH, Bolt
from tests.unit.offline.etcd.files import LEAF, PAGE_BYTES, BoltWriter, branch, bucket_at, database_of, leaf


def items_of(content: bytes) -> list[tuple[bytes, bytes]]:
    return [item[:2] for item in Bolt(io.BytesIO(content)).bucket(b"key")]


@pytest.mark.parametrize("count", [0, 1, 2, 37])
@pytest.mark.parametrize(("page_bytes", "newer_meta"), [(4096, 0), (65536, 1)])
def test_bucket_yields_its_items_in_order(count: int, page_bytes: int, newer_meta: int) -> None:
    items = [(b"%03d" % number, bytes([number]) * number * 1000) for number in range(count)]
    writer = BoltWriter(page_bytes)
    assert items_of(writer.file({"a": writer.bucket([]), "key": writer.bucket(items)}, newer_meta)) == items


@pytest.mark.parametrize("page", [0, 1])
def test_damage_in_either_header_is_refused(page: int) -> None:
    content = bytearray(database_of())
    content[page * PAGE_BYTES + 32] ^= 1
    with pytest.raises(BackupDamaged, match="its database header is invalid"):
        items_of(content)


def test_file_of_a_big_endian_machine_is_named() -> None:
    with pytest.raises(BackupDamaged, match="big-endian"):
        items_of(bytes(16) + bytes.fromhex("ed0cdaed") + bytes(8192))


def test_page_below_itself_is_refused() -> None:
    writer = BoltWriter()
    root = writer.add(*branch([writer.next_page]))
    with pytest.raises(BackupDamaged, match="do not form a tree"):
        items_of(writer.file({"key": bucket_at(root)}))


def test_shared_pages_do_not_take_exponential_time() -> None:
    writer = BoltWriter()
    page = writer.add(*leaf([]))
    for _ in range(MAX_DEPTH - 1):
        page = writer.add(*branch([page] * 10))
    with pytest.raises(BackupDamaged, match="do not form a tree"):
        items_of(writer.file({"key": bucket_at(page)}))


@pytest.mark.parametrize(
    ("page", "message"),
    [
        (branch([1]), "refers to page 1"),
        (branch([2**64 - 1]), "refers to page"),
        (branch([]), "neither a branch nor a leaf"),
        ((16, 0, b""), "neither a branch nor a leaf"),
        ((LEAF, 1, leaf([(b"a", b""), (b"b", b"")])[2]), "invalid offset or length"),
        (leaf([(b"b", b""), (b"a", b"")]), "not in order"),
    ],
)
def test_wrong_page_is_refused(page: tuple[int, int, bytes], message: str) -> None:
    writer = BoltWriter()
    root = writer.add(*page)
    with pytest.raises(BackupDamaged, match=message):
        items_of(writer.file({"key": bucket_at(root)}))


def test_value_beyond_the_limit_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(bolt, "MAX_ITEM_BYTES", 1000)
    with pytest.raises(BackupDamaged, match="a value of 1000 bytes"):
        items_of(database_of(key=[(b"a", b""), (b"b", bytes(1000))]))


def test_read_error_blames_the_file() -> None:
    class Unreadable(io.BytesIO):
        def read(self, size: int | None = -1) -> bytes:
            raise OSError(errno.EIO, os.strerror(errno.EIO))

    with pytest.raises(BackupDamaged, match="can't be read at byte 16: Input/output error"):
        Bolt(Unreadable(database_of()))
