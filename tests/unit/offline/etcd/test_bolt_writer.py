"""`tests/etcd/test_way_back.py` has bbolt check such files."""

import random
from io import BytesIO

import pytest

from meteora.offline.etcd import bolt_writer
from meteora.offline.etcd.bolt import BRANCH, Bolt
from meteora.offline.etcd.bolt_writer import BoltWriter


@pytest.mark.parametrize("count", [0, 1, 2, 4, 5, 17, 300])
def test_reader_finds_all_items_in_trees_of_any_depth(count: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(bolt_writer, "LEAF_BYTES", 1)
    monkeypatch.setattr(bolt_writer, "BRANCH_ELEMENTS", 4)
    chance = random.Random(count)
    items = [(b"%04d" % number, chance.randbytes(chance.choice([0, 4060, 4061, 9000]))) for number in range(count)]
    writer = BoltWriter({b"b": lambda: items, b"a": tuple})
    pieces = list(filter(None, writer.pieces()))
    bolt = Bolt(BytesIO(b"".join(pieces)))
    assert bolt.size_bytes == writer.size_bytes
    assert ([item[:2] for item in bolt.bucket(b"b")], list(bolt.bucket(b"a"))) == (items, [])
    assert all(piece[10] >= 2 for piece in pieces if piece[8] == BRANCH)


def test_values_of_half_a_page_waste_little() -> None:
    writer = BoltWriter({b"b": lambda: ((b"%04d" % number, bytes(2100)) for number in range(1000))})
    assert sum(map(len, writer.pieces())) < 1.1 * 2100 * 1000
