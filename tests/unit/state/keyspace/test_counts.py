"""Counts that follow from earlier ones: against a plain model, and the work that they take."""

import sys
from concurrent.futures import ThreadPoolExecutor
from random import Random

import pytest

from meteora.state.command import raise_level
from meteora.state.keyspace import counts as counts_module
from meteora.state.keyspace import store
from meteora.state.keyspace.counts import Counts, RangeAt
from meteora.state.keyspace.query import Query
from meteora.state.keyspace.store import Revisions
from meteora.state.keyspace.transaction import FROM_KEY, Delete, Transaction
from meteora.state.keyspace.views import DiskView
from meteora.state.records import viewed
from meteora.testing.keyspace import Model
from tests.unit.state.keyspace.test_keyspace import KEYS, expected
from tests.unit.state.keyspace.test_store import LEVEL, Replica, some_entries, transact
from tests.unit.state.state_machines import delete, entry_of, put

MANY = 20_000


@pytest.fixture
def replica(tmp_path):
    replica = Replica(tmp_path)
    yield replica
    replica.machine.close()


@pytest.mark.parametrize("seed", range(8))
def test_counts_are_those_of_a_plain_model(replica, monkeypatch, seed):
    # So a few keys are worth many changes, and some commands are long ones.
    monkeypatch.setattr(counts_module, "KEYS_PER_CHANGE", 0.1)
    monkeypatch.setattr(counts_module, "MAX_COUNTS", 20)
    monkeypatch.setattr(counts_module, "INITIAL_SCAN_KEYS", 1)
    monkeypatch.setattr(store, "LONG_KEYS", 2)
    random, counts = Random(seed), Counts()
    old = dict.fromkeys(random.sample(KEYS, random.choice([0, 5])), b"old")
    replica.apply(entry_of(1, *[put(*each) for each in old.items()]), entry_of(2, raise_level(LEVEL)))
    model, keys = Model(old=old), sorted(KEYS)
    for _ in range(80):
        replica.apply(*some_entries(random, replica.machine.applied_index, model))
        with viewed(replica.machine.database.rocks) as (view, revisions):
            for _ in range(4):
                key, end = random.choice(keys[:3]), random.choice([keys[-2], FROM_KEY])
                revision = max(revisions.latest - random.choice([0, 0, 1, 5, 20]), revisions.compacted, 1)
                wanted = len(expected(model, Query(key, end, revision=revision))[0])
                assert counts.count(view, revisions, RangeAt(end, revision, key)) == wanted


@pytest.fixture
def counted(replica):
    """A function that returns a count of many keys, and the steps that it took."""
    counts = Counts()
    replica.run(raise_level(LEVEL))
    replica.apply(entry_of(2, *[put(b"k%05d" % number, b"") for number in range(MANY)]))

    def counted(key=b"k", revision=0):
        steps = []
        with viewed(replica.machine.database.rocks) as (records, revisions):
            view = DiskView(records, counts, steps.append)
            return counts.count(view, revisions, RangeAt(b"l", revision or revisions.latest, key)), sum(steps)

    return counted


def test_another_count_costs_the_changes_since(replica, counted):
    _, first_steps = counted()
    replica.run(put(b"k+", b""), put(b"k++", b""), delete(b"k00007"), put(b"k00008", b"x"), put(b"l", b""))
    count, steps = counted()
    assert (count, steps < first_steps / 50) == (MANY + 1, True)


def test_count_of_the_past_costs_about_one_of_the_present(replica, counted):
    past = replica.machine.revisions().latest
    replica.run(*[delete(b"k%05d" % (number * 37)) for number in range(500)])
    count, steps = counted(revision=past)
    assert (count, steps < 1.2 * counted(b"j")[1]) == (MANY, True)


def test_lists_at_one_revision_keep_their_own_counts(counted):
    _, first_steps = counted()
    counted(b"k15000")
    found = [counted(key) for key in (b"k00010", b"k15010")]
    assert [(count, steps < first_steps / 50) for count, steps in found] == [(MANY - 10, True), (4_990, True)]


def test_count_of_a_few_last_keys_does_not_pass_those_before(counted):
    _, first_steps = counted()
    count, steps = counted(b"k19990")
    assert (count, steps < first_steps / 5) == (10, True)


def test_count_after_a_large_revision_is_made_anew(replica, counted):
    counted()
    replica.run(transact(Transaction((), (Delete(b"k00100", b"l"),), ())))
    assert counted()[0] == 100


def test_several_threads_keep_counts():
    counts = Counts()

    def add(name):
        for number in range(20_000):
            counts.add(Revisions(2, 0), RangeAt(b"x", 1, b"%d/%d" % (name, number)), number)

    interval = sys.getswitchinterval()
    sys.setswitchinterval(1e-6)
    try:
        with ThreadPoolExecutor(2) as threads:
            list(threads.map(add, range(2)))
    finally:
        sys.setswitchinterval(interval)
