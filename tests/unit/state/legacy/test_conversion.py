"""Keys that were there before there were revisions."""

from random import Random

import pytest

from meteora.state.keyspace import reads
from meteora.state.keyspace.changes import Keyspace
from meteora.state.keyspace.reads import read_range
from meteora.state.keyspace.transaction import Delete, Put, Reach, Transaction
from meteora.state.legacy import conversion
from meteora.state.legacy.conversion import UNCONVERTED, Unconverted, UnconvertedView
from meteora.storage.rocks import KEY_VALUE, Rocks, WriteBatch
from meteora.testing.keyspace import Model
from tests.unit.state.keyspace.test_keyspace import KEYS, LEASES, expected, found, some_query, some_transaction


@pytest.fixture(autouse=True)
def small(monkeypatch):
    monkeypatch.setattr(conversion, "PAGE_KEYS", 2)
    monkeypatch.setattr(reads, "PAGE_KEYS", 2)


@pytest.fixture
def database(tmp_path):
    database = Rocks(tmp_path / "state", KEY_VALUE)
    yield database
    database.close()


@pytest.mark.parametrize("seed", range(8))
def test_a_half_converted_keyspace_answers_as_a_converted_one(database, seed):
    random = Random(seed)
    values = {key: random.choice([b"", b"x", b"y" * 2000]) for key in random.sample(KEYS, 6)}
    batch = WriteBatch()
    for key, value in values.items():
        batch.put(UNCONVERTED + key, value)
    database.write(batch)
    model = Model(LEASES, values)
    records = Unconverted(database, b"")
    keyspace = Keyspace(records, model.revision, model.compacted, LEASES)
    for _ in range(25):
        transaction = some_transaction(random)
        batch = WriteBatch()
        keyspace.begin(records.begin(batch), Reach(transaction).keys)
        keyspace.transact(transaction)
        keyspace.finish()
        if random.random() < 0.1:
            records.convert_page(batch)
        database.write(batch)
        model.transact(transaction)
        view = database.view()
        seen = UnconvertedView(view)
        for _ in range(10):
            query = some_query(random, model.revision, model.compacted)
            assert found(read_range(seen, query)) == expected(model, query), query
        view.close()
    has_more = True
    while has_more:
        batch = WriteBatch()
        records.begin(batch)
        has_more = records.convert_page(batch)
        database.write(batch)
    assert list(database.scan(UNCONVERTED, b"l")) == []


def test_a_changed_key_has_no_old_record(database):
    batch = WriteBatch()
    for key in (b"a", b"b", b"c"):
        batch.put(UNCONVERTED + key, b"long" * 1000)
    database.write(batch)
    records = Unconverted(database, b"")
    keyspace = Keyspace(records, 1, 1)
    change = Transaction((), (Put(b"a", b"x"), Delete(b"b")), ())
    assert not Reach(change).ranges
    batch = WriteBatch()
    keyspace.begin(records.begin(batch), Reach(change).keys)
    keyspace.transact(change)
    keyspace.finish()
    database.write(batch)
    assert [key for key, _ in database.scan(UNCONVERTED, b"l")] == [UNCONVERTED + b"c"]
