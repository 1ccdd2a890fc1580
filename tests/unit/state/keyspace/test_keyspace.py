"""Random commands on the keyspace, on a real database, against a model that keeps every revision."""

from contextlib import closing
from random import Random

import pytest

from meteora.state.keyspace import compaction, history, reads, records
from meteora.state.keyspace.cache import versions as latest
from meteora.state.keyspace.changes import Keyspace
from meteora.state.keyspace.compaction import Sweep, decode_sweep, remove_changes, sweep_page
from meteora.state.keyspace.counts import Counts
from meteora.state.keyspace.leases import attached_keys
from meteora.state.keyspace.query import Order, Query
from meteora.state.keyspace.reads import read_range
from meteora.state.keyspace.records import Lease, decode_attached, decode_lease, decode_lease_key
from meteora.state.keyspace.transaction import (
    FROM_KEY,
    Compare,
    Delete,
    Put,
    Reach,
    Read,
    Relation,
    Target,
    Transaction,
    decode,
    encode,
)
from meteora.state.keyspace.views import BYTES_PER_STEP, DiskView
from meteora.storage.rocks import KEY_VALUE, Rocks, WriteBatch
from meteora.testing.keyspace import Done, Model, Pair, find

KEYS = [b"a", b"a\x00", b"a\x00\xff", b"ab", b"b", b"b\xff", b"c" * 20, b"\x00", b"\xff\xff"]
ENDS = [b"", FROM_KEY, *KEYS]
LEASES = {5: Lease(10), -7: Lease(20)}


class Store:
    """The keyspace on a database, and the model."""

    def __init__(self, path):
        self.path = path
        self.database = Rocks(path, KEY_VALUE)
        self.keyspace = Keyspace(self.database, 1, 1)
        self.model = Model(LEASES)
        self.model.compact(1)
        self.write(lambda: [self.keyspace.leases.grant(lease, times.ttl_seconds) for lease, times in LEASES.items()])

    def do(self, transactions):
        """Several in one write, unless one has ranges."""
        batch = WriteBatch()
        self.keyspace.begin(batch, [key for each in transactions for key in Reach(each).keys])
        for transaction in transactions:
            done = self.model.transact(transaction)
            assert self.keyspace.transact(transaction) == (done.effect if isinstance(done, Done) else done)
            assert self.keyspace.revision == self.model.revision
        self.keyspace.finish()
        self.database.write(batch)

    def write(self, change):
        batch = WriteBatch()
        self.keyspace.begin(batch, [])
        change()
        self.keyspace.finish()
        self.database.write(batch)

    def end_lease(self, lease):
        ended = []
        self.write(lambda: ended.append(self.keyspace.end_lease(lease)))
        self.keyspace.leases.drop_ended()
        assert ended == [self.model.end_lease(lease)]
        self.write(lambda: self.keyspace.leases.grant(lease, 10))
        self.model.leases.add(lease)

    def put(self, key, value):
        batch = WriteBatch()
        self.keyspace.begin(batch, [key])
        assert self.keyspace.put(key, value) == self.model.revision + 1
        self.keyspace.finish()
        self.database.write(batch)
        self.model.transact(Transaction((), (Put(key, value),), ()))

    def restart(self):
        keyspace = self.keyspace
        leases = {decode_lease_key(key): decode_lease(record) for key, record in self.records(records.LEASES)}
        assert leases == keyspace.leases.times
        attached = attached_keys(self.database)
        self.keyspace = Keyspace(self.database, keyspace.revision, keyspace.compacted_revision, leases, attached)

    def compact(self, revision):
        self.model.compact(revision)
        self.keyspace.compacted_revision = revision
        batch = WriteBatch()
        remove_changes(self.database, batch, revision)
        sweep = Sweep(revision)
        while sweep is not None:
            sweep = sweep_page(
                self.database, batch, decode_sweep(sweep.encode()), self.keyspace.revision, revision, is_full=True
            )
            self.database.write(batch)
            batch = WriteBatch()

    def records(self, prefix):
        return list(self.database.scan(prefix, bytes([prefix[0] + 1])))

    def range(self, query):
        view = self.database.view()
        try:
            return read_range(view, query)
        finally:
            view.close()


@pytest.fixture
def store(tmp_path):
    store = Store(tmp_path / "state")
    yield store
    store.database.close()


@pytest.fixture
def small(monkeypatch):
    """Bounds that a few changes reach."""
    monkeypatch.setattr(records, "MAX_CHANGES_BYTES", 200)
    monkeypatch.setattr(history, "MAX_CHANGES_BYTES", 200)
    monkeypatch.setattr(latest, "CACHED_KEYS", 4)
    monkeypatch.setattr(records, "SKIPPED_VERSIONS", 4)
    monkeypatch.setattr(records, "INLINE_BYTES", 50)
    monkeypatch.setattr(reads, "PAGE_KEYS", 2)
    monkeypatch.setattr(reads, "UNDONE_CHANGES", 10)
    monkeypatch.setattr(compaction, "PAGE_RECORDS", 3)


def some_value(random):
    return bytes([random.randrange(3) + 97]) * random.choice([0, 1, 1, 2, 60])


def some_compare(random):
    target = random.choice(list(Target))
    ends = {Target.COUNT: [*filter(None, ENDS)], Target.LAST_CHANGE: [b""]}.get(target, [b"", b"", *ENDS])
    return Compare(
        target,
        random.choice(list(Relation)),
        random.choice(KEYS),
        random.choice(ends),
        random.choice([0, 1, 2, 5, random.randrange(60)]),
        some_value(random),
    )


def some_operations(random, free_keys, depth):
    """Operations that change a key at most once: `free_keys` are those that are left."""
    operations = []
    for _ in range(random.randrange(4)):
        kind = random.choice(["put", "put", "delete", "read", "transaction"])
        if kind == "put" and free_keys:
            key = free_keys.pop(random.randrange(len(free_keys)))
            keeps = random.randrange(8)
            operations.append(
                Put(
                    key,
                    b"" if keeps == 0 else some_value(random),
                    random.choice([0, 0, *LEASES, 99]) if keeps != 1 else 0,
                    keeps == 0,
                    keeps == 1,
                )
            )
        elif kind == "delete" and free_keys:
            key, end = random.choice(free_keys), random.choice([b"", b"", *ENDS])
            inside = [each for each in KEYS if each == key or (end and each >= key and (end == FROM_KEY or each < end))]
            if all(each in free_keys for each in inside):
                for each in inside:
                    free_keys.remove(each)
                operations.append(Delete(key, end))
        elif kind == "read":
            operations.append(Read(random.choice([0, 0, 1, random.randrange(100)])))
        elif kind == "transaction" and depth:
            operations.append(some_transaction(random, free_keys, depth - 1))
    return tuple(operations)


def some_transaction(random, free_keys=None, depth=2):
    free_keys = list(KEYS) if free_keys is None else free_keys
    compares = tuple(some_compare(random) for _ in range(random.randrange(3)))
    return Transaction(compares, some_operations(random, free_keys, depth), some_operations(random, free_keys, depth))


def expected(model, query):
    return find(model.history[query.revision or model.revision], query)


def found(result):
    return [
        (key, Pair(value, version.mod_revision, version.create_revision, version.version, version.lease))
        for key, version, value in result.pairs
    ], *result[1:]


def some_query(random, revision, first=1):
    return Query(
        random.choice(KEYS),
        random.choice(ENDS),
        random.choice([0, random.randrange(first, revision + 1)]),
        random.choice([0, 0, 1, 3]),
        random.choice(list(Order)),
        random.random() < 0.3,
        False,
        random.random() < 0.1,
        *(random.choice([0, 0, 0, random.randrange(revision + 1)]) for _ in range(4)),
    )


@pytest.mark.long
@pytest.mark.usefixtures("small")
@pytest.mark.parametrize("seed", range(12))
def test_any_commands_do_what_they_do_to_a_plain_model(store, seed):
    random = Random(seed)
    for _ in range(60):
        if random.random() < 0.4:
            store.put(random.choice(KEYS), some_value(random))
        else:
            transactions = [some_transaction(random) for _ in range(random.choice([1, 1, 4]))]
            # A copy of the data is decoded, and the data itself is remembered.
            transactions = [decode(bytes(bytearray(encode(each)))) for each in transactions]
            plain = [each for each in transactions if not Reach(each).ranges]
            store.do(plain)
            for transaction in transactions:
                if Reach(transaction).ranges:
                    store.do([transaction])
        if random.random() < 0.1:
            store.end_lease(random.choice(list(LEASES)))
        if random.random() < 0.1:
            store.restart()
        if random.random() < 0.1:
            store.compact(random.randrange(store.keyspace.compacted_revision, store.keyspace.revision + 1))
    assert {decode_attached(key) for key, _ in store.records(records.ATTACHED)} == {
        key for key, pair in store.model.keys(b"", FROM_KEY).items() if pair.lease
    }
    assert all(key.startswith(store.keyspace.leases.prefix(lease)) for key, lease in attached_keys(store.database))
    for _ in range(150):
        query = some_query(random, store.model.revision, store.keyspace.compacted_revision)
        assert found(store.range(query)) == expected(store.model, query), query


def test_read_of_the_recent_past_skips_earlier_deletions(store):
    for number in range(200):
        store.put(b"queue/%d" % number, b"")
        store.do([Transaction((), (Delete(b"queue/%d" % number),), ())])
    store.put(b"queue/next", b"")
    store.put(b"other", b"")
    steps = []
    view = store.database.view()
    try:
        query = Query(b"queue/", b"queue0", revision=store.keyspace.revision - 1)
        result = read_range(DiskView(view, Counts(), steps.append), query)
    finally:
        view.close()
    assert [each.key for each in result.pairs] == [b"queue/next"]
    assert sum(steps) < 10


def test_long_records_count_for_several_steps_of_a_scan(store):
    batch = WriteBatch()
    batch.put(b"a", bytes(100 * BYTES_PER_STEP))
    store.database.write(batch)
    steps, view = [], store.database.view()
    assert len(list(DiskView(view, Counts(), steps.append).scan(b"a", b"b"))) == 1
    view.close()
    assert sum(steps) > 100


def test_long_value_can_be_compared_and_kept_within_its_write(store):
    value = b"x" * 2_000
    is_same = Compare(Target.VALUE, Relation.EQUAL, b"a", value=value)
    kept = Transaction((is_same,), (Put(b"a", keeps_value=True),), ())
    store.do([Transaction((), (Put(b"a", value),), ()), kept, kept])
    assert [each.value for each in store.range(Query(b"a")).pairs] == [value]


@pytest.mark.usefixtures("small")
def test_compaction_leaves_the_latest_versions_and_one_record_of_changes(store):
    for number in range(20):
        store.put(KEYS[number % 3], b"%d" % number * 30)
    store.do([Transaction((), (Delete(b"a", FROM_KEY),), ())])
    store.put(b"a", b"x" * 60)
    store.compact(store.keyspace.revision)
    assert [len(store.records(prefix)) for prefix in (records.LATEST, records.LARGE, records.DELETED)] == [1, 1, 0]
    assert len(store.records(records.CHANGES)) == 1


def test_past_of_a_long_revision_is_read_in_linear_time(tmp_path, monkeypatch):
    monkeypatch.setattr(history, "MAX_CHANGES_BYTES", 200)
    monkeypatch.setattr(reads, "UNDONE_CHANGES", 0)
    keys, store, steps = [b"%03d" % number for number in range(300)], Store(tmp_path), []
    with closing(store.database):
        for value in (b"old", b"new"):
            store.do([Transaction((), tuple(Put(key, value) for key in keys), ())])
        view = DiskView(store.database.view(), Counts(), steps.append)
        found = read_range(view, Query(b"0", FROM_KEY, revision=store.model.revision - 1))
    assert [pair.value for pair in found.pairs] == [b"old"] * len(keys)
    assert sum(steps) < 5 * len(keys)


def test_recent_past_is_read_without_all_deleted_keys(store):
    keys, steps = [b"a%04d" % number for number in range(5_000)], []
    store.do([Transaction((), tuple(Put(key, b"") for key in keys), ())])
    store.do([Transaction((), (Delete(keys[1], b"b"),), ())])
    revision = store.model.revision
    for _ in range(300):
        store.put(b"other", b"")
    view = DiskView(store.database.view(), Counts(), steps.append)
    assert read_range(view, Query(b"a", b"b", revision=revision)).count == 1
    assert sum(steps) < 1_000


@pytest.mark.usefixtures("small")
@pytest.mark.parametrize("max_bytes", [2_000, reads.MAX_UNDONE_BYTES])
def test_read_may_turn_from_marks_to_undoing_at_any_key(store, monkeypatch, max_bytes):
    monkeypatch.setattr(reads, "MAX_UNDONE_BYTES", max_bytes)
    random = Random(1)
    for number in range(400):
        key = b"%02d" % random.randrange(30)
        store.do([Transaction((), (random.choice([Put(key, b"%d" % number), Delete(key, b"")]),), ())])
    for revision in range(2, store.model.revision):
        found = store.range(Query(b"05", b"25", revision=revision)).pairs
        then = sorted(store.model.history[revision].items())
        assert [(pair.key, pair.value) for pair in found] == [
            (key, pair.value) for key, pair in then if b"05" <= key < b"25"
        ]


def test_read_of_the_past_looks_up_no_newer_key(store, monkeypatch):
    store.put(b"a", b"")
    for number in range(300):
        store.put(b"a%d" % number, b"")
    monkeypatch.delattr(reads, "version_at")
    assert store.range(Query(b"a", b"b", revision=2)).count == 1
