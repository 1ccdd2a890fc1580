"""The state machine from the feature level of revisions on."""

import asyncio
from contextlib import closing, suppress
from random import Random

import pytest

from meteora.features import LEVEL_OF_FULL_COMPACTION, LEVEL_OF_REVISIONS
from meteora.state.command import Command, CommandKind, compact, raise_level, raise_revision
from meteora.state.keyspace import compaction, history
from meteora.state.keyspace.cache.versions import no_op
from meteora.state.keyspace.effects import Effect, Refusal
from meteora.state.keyspace.events import PAGE_BYTES, REST_BYTES, Selection, read_page, read_rest
from meteora.state.keyspace.query import Query
from meteora.state.keyspace.reads import read_range
from meteora.state.keyspace.records import encode_revision
from meteora.state.keyspace.transaction import FROM_KEY, Delete, Put, Reach, Transaction, encode
from meteora.state.keyspace.views import NotCached
from meteora.state.legacy import conversion
from meteora.state.legacy.conversion import UNCONVERTED, UnconvertedView
from meteora.state.machine import StateMachine
from meteora.state.records import viewed
from meteora.testing.keyspace import Model
from tests.unit.state.keyspace.test_keyspace import KEYS, expected, found, some_query, some_transaction, some_value
from tests.unit.state.state_machines import delete, entry_of, put

LEVEL = 2


@pytest.fixture(autouse=True)
def small(monkeypatch):
    monkeypatch.setattr(conversion, "PAGE_KEYS", 1)
    monkeypatch.setattr(compaction, "PAGE_RECORDS", 3)
    monkeypatch.setattr(compaction, "PAGE_CHANGE_RECORDS", 1)
    monkeypatch.setattr(history, "MAX_CHANGES_BYTES", 150)


def command(kind, value):
    return Command(kind, 0, 0, 0, False, b"", value)


def transact(transaction):
    kind = CommandKind.RANGE_TRANSACTION if Reach(transaction).ranges else CommandKind.TRANSACTION
    return command(kind, encode(transaction))


class Replica:
    """A state machine that is stopped and opened again now and then."""

    def __init__(self, path):
        self.path = path
        self.machine = StateMachine.open(path)

    def apply(self, *entries):
        return self.machine.apply(entries)

    def run(self, *commands):
        """Apply each command in an entry of its own, and then empty entries until no work is left."""
        for each in commands:
            self.apply(entry_of(self.machine.applied_index + 1, each))
        while self.machine.has_work:
            self.apply(entry_of(self.machine.applied_index + 1)._replace(data=b""))

    def holds(self, data):
        return any(data in key or data in record for key, record in self.records())

    def events(self, revision):
        """Return the key and the previous value of each event from a revision on."""
        events = []
        selection = Selection(lambda event: events.append(event) or b"", b"\x00", FROM_KEY, has_previous=True)
        with viewed(self.machine.database.rocks) as (view, revisions):
            read_page(view, revisions, no_op, starts={selection: revision}, max_bytes=PAGE_BYTES)
        return [(each.key, each.previous and each.previous.value) for each in events]

    def restart(self):
        self.machine.close()
        self.machine = StateMachine.open(self.path)

    def values(self, keys):
        return asyncio.run(self.machine.reader.get_many(keys))

    def remembered(self, query):
        return found(self.machine.reader.read_cached(lambda view, _: read_range(view, query)))

    def records(self):
        return list(self.machine.database.rocks.scan(b"", b"\xff"))


@pytest.fixture
def replicas(tmp_path):
    replicas = [Replica(tmp_path / name) for name in ("one", "other")]
    yield replicas
    for replica in replicas:
        replica.machine.close()


def some_entries(random, index, model):
    """The next entries, and what they do to the model."""
    entries = []
    for _ in range(random.choice([1, 1, 3])):
        index += 1
        kind = random.choice(["plain", "plain", "transaction", "compact"] * 4 + ["raise"])
        if kind == "plain":
            commands = []
            for _ in range(random.randrange(1, 5)):
                key, value = random.choice(KEYS), some_value(random)
                is_put = random.random() < 0.7
                commands.append(put(key, value) if is_put else delete(key))
                if is_put or key in model.keys(key, b""):
                    model.transact(Transaction((), (Put(key, value),), ()) if is_put else deletion_of(key))
            entries.append(entry_of(index, *commands))
        elif kind == "transaction":
            transaction = some_transaction(random)
            entries.append(entry_of(index, transact(transaction)))
            model.transact(transaction)
        elif kind == "raise":
            entries.append(entry_of(index, raise_level(LEVEL_OF_FULL_COMPACTION)))
        else:
            revision = random.choice(
                [random.randrange(model.revision + 2), max(model.revision - random.randrange(3), 0)]
            )
            model.compact(revision)
            entries.append(entry_of(index, command(CommandKind.COMPACT, encode_revision(revision))))
    return entries


def deletion_of(key):
    return Transaction((), (Delete(key),), ())


@pytest.mark.long
@pytest.mark.parametrize("seed", range(12))
def test_replicas_hold_what_a_plain_model_does_through_restarts(replicas, seed):
    random = Random(seed)
    old = {key: random.choice([b"", b"x", b"y" * 2000]) for key in random.sample(KEYS, random.choice([0, 5]))}
    entries = [entry_of(1, *[put(key, value) for key, value in old.items()]), entry_of(2, raise_level(LEVEL))]
    model = Model(old=old)
    for replica in replicas:
        replica.apply(*entries)
    index = 2
    for _ in range(25):
        entries = some_entries(random, index, model)
        index += len(entries)
        replicas[0].apply(*entries)
        for entry in entries:
            replicas[1].apply(entry)
        if random.random() < 0.2:
            random.choice(replicas).restart()
        for replica in replicas:
            assert tuple(replica.machine.revisions()) == (model.revision, model.compacted)
            latest = model.keys(b"", FROM_KEY)
            assert replica.values(KEYS) == [latest[key].value if key in latest else None for key in KEYS]
            for query in map(Query, KEYS):
                with suppress(NotCached):
                    assert replica.remembered(query) == expected(model, query)
        assert replicas[0].records() == replicas[1].records()
    assert replicas[0].machine.checkpoints() == replicas[1].machine.checkpoints()
    view = replicas[0].machine.database.rocks.view()
    for _ in range(50):
        query = some_query(random, model.revision, model.compacted)
        assert found(read_range(UnconvertedView(view), query)) == expected(model, query), query
    view.close()


def test_keys_that_were_written_lately_are_read_from_memory(replicas):
    replica = replicas[0]
    replica.apply(entry_of(1, raise_level(LEVEL)))
    replica.apply(entry_of(2, put(b"a", b"1"), put(b"b", b"2"), delete(b"b"), put(b"long", b"3" * 2000)))
    pairs = [replica.remembered(Query(key))[0] for key in (b"a", b"b")]
    assert [[pair.value for _, pair in each] for each in pairs] == [[b"1"], []]
    for query in (Query(b"never named"), Query(b"long"), Query(b"a", FROM_KEY)):
        with pytest.raises(NotCached):
            replica.remembered(query)


def test_compaction_removes_the_same_however_entries_are_written(replicas):
    entries = [entry_of(1, raise_level(LEVEL))]
    entries += [entry_of(index, put(b"a", b"%d" % index)) for index in range(2, 6)]
    entries.append(entry_of(6, command(CommandKind.COMPACT, encode_revision(5))))
    replicas[0].apply(*entries)
    for entry in entries:
        replicas[1].apply(entry)
    assert replicas[0].records() == replicas[1].records()


def test_restart_forgets_no_compaction_that_waits_for_conversions(replicas, monkeypatch):
    monkeypatch.setattr(conversion, "PAGE_KEYS", 1)
    old = [put(b"old %d" % number, b"") for number in range(8)]
    entries = [entry_of(1, *old), entry_of(2, raise_level(LEVEL)), entry_of(3, put(b"a", b""), delete(b"a"))]
    entries += [entry_of(4, put(b"b", b"")), entry_of(5, compact(5))]
    for replica in replicas:
        replica.apply(*entries)
    replicas[0].restart()
    for index in range(6, 15):
        for replica in replicas:
            replica.apply(entry_of(index, put(b"b", b"")))
    assert replicas[0].records() == replicas[1].records()


FILLING = [b"filling %d" % number for number in range(10)]
OF_DELETE = 2 + len(FILLING)
"""The revision of the delete in `fill_and_delete`."""


def fill_and_delete(replica, level, value):
    deletion = transact(Transaction((), (Delete(b"filling", b"g"),), ()))
    replica.run(raise_level(level), *[put(key, value) for key in FILLING], deletion)


@pytest.mark.parametrize("value", [b"small value", b"large value" * 200], ids=len)
@pytest.mark.parametrize("later", [[], [put(b"later", b"")]], ids=len)
def test_compaction_removes_what_its_revision_replaced(replicas, value, later):
    fill_and_delete(replicas[0], LEVEL_OF_FULL_COMPACTION, value)
    replicas[0].run(*later, compact(OF_DELETE))
    assert not replicas[0].holds(value)


@pytest.mark.parametrize("value", [b"small value", b"large value" * 200], ids=len)
def test_level_3_removes_what_level_2_has_kept(replicas, value):
    fill_and_delete(replicas[0], LEVEL, value)
    replicas[0].run(compact(OF_DELETE))
    assert replicas[0].events(OF_DELETE) == [(key, value) for key in FILLING]
    replicas[0].run(raise_level(LEVEL_OF_FULL_COMPACTION))
    assert not replicas[0].holds(value)


def test_compacted_revision_has_events_without_old_values(replicas):
    replica = replicas[0]
    fill_and_delete(replica, LEVEL_OF_FULL_COMPACTION, b"large value" * 200)
    replica.run(put(b"a", b"1"), put(b"a", b"2"))
    replica.apply(entry_of(replica.machine.applied_index + 1, compact(OF_DELETE)))
    during_sweep = replica.events(OF_DELETE)
    replica.run()
    assert during_sweep == replica.events(OF_DELETE) == [*((key, None) for key in FILLING), (b"a", None), (b"a", b"1")]


def test_compacted_empty_revision_leaves_no_deleted_key(replicas):
    for replica in replicas:
        fill_and_delete(replica, LEVEL_OF_FULL_COMPACTION, b"")
        replica.run(raise_revision(OF_DELETE + 1), compact(OF_DELETE + 1))
    replicas[0].restart()
    for replica in replicas:
        replica.run(put(b"a", b"1"))
        assert not replica.holds(b"filling")
        assert replica.events(OF_DELETE + 1) == [(b"a", None)]
    assert replicas[0].records() == replicas[1].records()


def test_all_keys_are_converted_by_and_by(replicas):
    replica = replicas[0]
    replica.apply(entry_of(1, put(b"a", b"1"), put(b"b", b"2"), put(b"c", b"3")), entry_of(2, raise_level(LEVEL)))
    for index in range(3, 8):
        replica.apply(entry_of(index, put(b"d", b"4")))
    assert [key for key, _ in replica.records() if key.startswith(UNCONVERTED)] == []
    assert replica.values([b"a", b"b", b"c", b"d"]) == [b"1", b"2", b"3", b"4"]


def test_results_say_what_became_of_a_transaction(replicas):
    replica = replicas[0]
    replica.apply(entry_of(1, raise_level(LEVEL)))
    fine, refused = Transaction((), (Put(b"a", b"1"),), ()), Transaction((), (Put(b"a", b"1", 99),), ())
    results = replica.apply(entry_of(2, transact(fine), transact(refused), put(b"b", b"2")))
    assert [(each.result.revision, each.result.effect) for each in results] == [
        (2, Effect(2, (True,), 1, (0,))),
        (2, Refusal.NO_LEASE),
        (3, None),
    ]


def test_event_loop_reads_no_history_of_many_long_keys(tmp_path):
    key_bytes, replica = 60_000, Replica(tmp_path)
    keys = [b"%d".ljust(key_bytes) % number for number in range(REST_BYTES // key_bytes + 1)]
    replica.run(raise_level(LEVEL_OF_REVISIONS), *(Command(CommandKind.PUT, 0, 0, 0, False, key, b"") for key in keys))
    selection = Selection(lambda _: b"", b"another key")
    with closing(replica.machine), viewed(replica.machine.database.rocks) as (view, revisions):
        assert read_rest(view, revisions, {selection: 1}) is None
        assert read_rest(view, revisions, {selection: revisions.latest}) is not None
