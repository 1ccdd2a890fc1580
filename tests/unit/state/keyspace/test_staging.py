"""Long commands: what they write ahead changes nothing, whenever a crash ends them."""

import asyncio
from contextlib import contextmanager, suppress
from itertools import count
from random import Random

import pytest

from meteora.errors import DiskFailure
from meteora.features import LEVEL_OF_REVISIONS
from meteora.state.command import CommandKind, raise_level
from meteora.state.keyspace import changes, compaction, history, reads, records, store
from meteora.state.keyspace.cache.versions import no_op
from meteora.state.keyspace.events import PAGE_BYTES, Selection, read_page
from meteora.state.keyspace.lease_commands import Decision, Granted
from meteora.state.keyspace.query import Query
from meteora.state.keyspace.reads import read_range
from meteora.state.keyspace.records import encode_revision, large_key
from meteora.state.keyspace.transaction import FROM_KEY, Delete, Put, Transaction
from meteora.state.legacy import conversion
from meteora.state.legacy.conversion import FIRST_REVISION
from meteora.state.records import viewed
from meteora.state.scan import Everything
from tests.unit.state.keyspace.test_keyspace import KEYS, some_transaction, some_value
from tests.unit.state.keyspace.test_leases import grant, revoke
from tests.unit.state.keyspace.test_store import Replica, command, transact
from tests.unit.state.state_machines import delete, entry_of, put

LEASES = (5, -7)


@contextmanager
def long_from(keys):
    """Commands of more keys are long ones."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(changes, "LONG_KEYS", keys)
        patch.setattr(store, "LONG_KEYS", keys)
        yield


@pytest.fixture(autouse=True)
def small(monkeypatch):
    """Bounds that a few changes reach."""
    monkeypatch.setattr(history, "MAX_CHANGES_BYTES", 200)
    monkeypatch.setattr(records, "INLINE_BYTES", 50)
    monkeypatch.setattr(changes, "PAGE_KEYS", 2)
    monkeypatch.setattr(conversion, "INLINE_BYTES", 50)
    monkeypatch.setattr(conversion, "PAGE_KEYS", 1)
    monkeypatch.setattr(compaction, "PAGE_RECORDS", 3)
    monkeypatch.setattr(reads, "PAGE_KEYS", 2)


@pytest.fixture
def replicas(tmp_path):
    replicas = [Replica(tmp_path / name) for name in ("one", "other")]
    yield replicas
    for replica in replicas:
        replica.machine.close()


def some_start(random):
    """Entries that lead to old keys, leases, and keys on them."""
    old = [put(key, some_value(random)) for key in random.sample(KEYS, random.randrange(len(KEYS)))]
    puts = tuple(Put(key, some_value(random), random.choice((0, *LEASES))) for key in random.sample(KEYS, 6))
    return [
        entry_of(1, *old),
        entry_of(2, raise_level(LEVEL_OF_REVISIONS)),
        entry_of(3, *map(grant, LEASES), transact(Transaction((), puts, ()))),
    ]


def some_command(random, machine):
    match random.choice(["put", "delete", "compact", "grant", "revoke", "expire", *["transaction"] * 4]):
        case "put":
            return put(random.choice(KEYS), some_value(random))
        case "delete":
            return delete(random.choice(KEYS))
        case "compact":
            return command(CommandKind.COMPACT, encode_revision(random.randint(1, machine.revisions().latest)))
        case "grant":
            return grant(random.choice(LEASES))
        case "revoke":
            return revoke(random.choice(LEASES))
        case "expire":
            granted = tuple(Granted(lease, times.granted_at) for lease, times in machine.leases.items())
            return command(CommandKind.EXPIRE_LEASES, Decision(1, granted).encode())
    return transact(some_transaction(random))


def apply_beside(machine, entry):
    """Apply an entry as a node does: on a thread if it is a long one."""
    results = machine.apply([entry], defer_long=True)
    return results if machine.applied_index == entry.index else asyncio.run(machine.apply_long(entry))


def seen(replica):
    """Return all that readers, watchers, snapshots and backups see of a state."""
    database = replica.machine.database.rocks
    with viewed(database) as (view, revisions):
        past = range(revisions.compacted, revisions.latest + 1)
        ranges = [read_range(view, Query(b"\x00", FROM_KEY, revision)) for revision in past]
        everything = Selection(lambda event: repr(event).encode(), b"\x00", FROM_KEY, has_previous=True)
        events = read_page(
            view, revisions, no_op, starts={everything: revisions.compacted}, max_bytes=PAGE_BYTES
        ).encoded[everything]
    scan = Everything(database)
    # The long value of an old key may have two records until the key is converted.
    known = [record for record in scan if not record[0].startswith(large_key(FIRST_REVISION, b""))]
    scan.close()
    return ranges, events, known


@pytest.mark.parametrize("seed", range(10))
def test_long_commands_leave_the_records_of_short_ones(replicas, seed):
    random = Random(seed)
    for entry in some_start(random):
        for replica in replicas:
            replica.apply(entry)
    for index in range(4, 40):
        entry = entry_of(index, some_command(random, replicas[1].machine))
        with long_from(0):
            results = apply_beside(replicas[0].machine, entry)
        assert results == replicas[1].apply(entry)
        assert replicas[0].records() == replicas[1].records()
        assert replicas[0].machine.checkpoints() == replicas[1].machine.checkpoints()


def test_long_command_can_be_abandoned_before_it_begins(replicas):
    random, machine = Random(1), replicas[0].machine
    for entry in some_start(random):
        replicas[0].apply(entry)
    entry = entry_of(4, transact(Transaction((), (Delete(b"\x00", FROM_KEY),), ())))
    with long_from(0):
        assert machine.apply([entry], defer_long=True) == []
        machine.abandon_long()
        assert asyncio.run(machine.apply_long(entry)) is None
    assert machine.applied_index == 3


class Writes:
    """Lets a database take a number of writes, and then fail."""

    def __init__(self, database, left):
        self._write = database.write
        self.left = left
        database.write = self.write

    def write(self, batch):
        if not self.left:
            raise DiskFailure("the machine crashes here")
        self.left -= 1
        self._write(batch)


@pytest.mark.long
@pytest.mark.parametrize("seed", range(10))
def test_crash_in_a_long_command_shows_to_nobody(replicas, seed):
    random = Random(seed)
    crashed, other = replicas
    for entry in some_start(random):
        for replica in replicas:
            replica.apply(entry)
    long = [
        transact(Transaction((), (Put(b"a new one", b"x" * 60), Delete(b"b", FROM_KEY)), ())),
        revoke(random.choice(LEASES)),
    ]
    for entry in (entry_of(4, random.choice(long)), entry_of(5, long[0])):
        before, stored = seen(crashed), crashed.records()
        for writes in count():
            Writes(crashed.machine.database.rocks, writes)
            with long_from(0), suppress(DiskFailure):
                apply_beside(crashed.machine, entry)
            if crashed.machine.applied_index == entry.index:
                break
            assert seen(crashed) == before
            crashed.restart()
            assert crashed.records() == stored
        other.apply(entry)
        crashed.restart()
        assert crashed.records() == other.records()
