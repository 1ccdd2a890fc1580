"""A keyspace that becomes a copy of another one, and stays it."""

import random

import pytest

from meteora.errors import Corruption
from meteora.state.command import CommandKind
from meteora.state.keyspace.copying import (
    CopiedKeys,
    CopiedPair,
    CopiedRevisions,
    decode_copied_keys,
    decode_copied_revisions,
)
from meteora.state.keyspace.effects import Refusal
from meteora.state.keyspace.query import Query
from meteora.state.keyspace.reads import read_range
from meteora.state.keyspace.transaction import Compare, Delete, Put, Relation, Target, Transaction, encode
from meteora.state.proposals import refusal_of
from meteora.state.records import viewed
from tests.unit.state.keyspace.test_leases import Replica, command, grant, revoke
from tests.unit.state.state_machines import encode_batch

KEYS = [b"a", b"b", b"c", b"d"]
LEASE = 7
LONG = b"x" * 3000


def copy_keys(revision, *pairs):
    return command(CommandKind.COPY_KEYS, CopiedKeys(revision, pairs).encode())


def copy_revisions(first_revision, *changes):
    transactions = tuple(Transaction((), each, ()) for each in changes)
    return command(CommandKind.COPY_REVISIONS, CopiedRevisions(first_revision, transactions).encode())


def keys_of(replica, revision=0):
    """All keys as they were at a revision."""
    query = Query(b"\x00", b"\x00", revision=revision)
    with viewed(replica.machine.database.rocks) as (view, _):
        pairs = read_range(view, query).pairs
    return [
        CopiedPair(key, value, version.mod_revision, version.create_revision, version.version, version.lease)
        for key, version, value in pairs
    ]


@pytest.fixture
def replicas(tmp_path):
    """The store that is copied, and the copy."""
    replicas = [Replica(tmp_path / name) for name in ("source", "copy")]
    for replica in replicas:
        replica.apply(grant(LEASE))
    yield replicas
    for replica in replicas:
        replica.machine.close()


def random_changes(chance, replica):
    """Changes of different keys, of which one at least has an effect."""
    there = replica.keys()
    changed = chance.sample(KEYS, chance.randint(1, 3))
    put = Put(changed[0], chance.choice([b"", b"1", LONG]), chance.choice([0, LEASE]))
    return put, *(Delete(key) if key in there else Put(key, b"2") for key in changed[1:])


def test_copy_has_the_same_revisions_and_history(replicas):
    chance, (source, copy) = random.Random(1), replicas
    for _ in range(200):
        source.apply(command(CommandKind.TRANSACTION, encode(Transaction((), random_changes(chance, source), ()))))
    begun = source.revision
    pairs = keys_of(source)
    for part in (pairs[:2], pairs[1:]):
        assert copy.apply(copy_keys(begun, *part)) == [None]
    for _ in range(100):
        changes = [random_changes(chance, source)]
        source.apply(command(CommandKind.TRANSACTION, encode(Transaction((), changes[0], ()))))
        assert copy.apply(copy_revisions(source.revision, *changes)) == [None]
    copy.restart()
    for revision in range(begun, source.revision + 1):
        assert keys_of(copy, revision) == keys_of(source, revision)
    assert source.apply(revoke(LEASE)) == copy.apply(revoke(LEASE))
    assert keys_of(copy) == keys_of(source)


def test_copied_revisions_are_applied_together(replicas):
    _, copy = replicas
    copy.apply(copy_keys(9))
    assert copy.apply(copy_revisions(10, (Put(b"a"),), (Delete(b"a"),), (Put(b"a"),))) == [None]
    assert keys_of(copy) == [CopiedPair(b"a", b"", 12, 12, 1, 0)]


def test_what_does_not_go_on_is_refused(replicas):
    _, copy = replicas
    pair = CopiedPair(b"a", b"", 9, 9, 1, 0)
    copy.apply(copy_keys(9, pair))
    for wrong in (copy_keys(8), copy_keys(10), copy_revisions(9, (Put(b"b"),)), copy_revisions(11, (Put(b"b"),))):
        assert copy.apply(wrong) == [Refusal.OTHER_REVISION]
    assert copy.apply(copy_revisions(10, (Put(b"b"),), (Put(b"c", lease=99),))) == [Refusal.NO_LEASE]
    assert copy.apply(copy_keys(9, pair._replace(key=b"b", lease=99))) == [Refusal.NO_LEASE]
    assert keys_of(copy) == [pair]


@pytest.mark.parametrize(
    "damaged",
    [
        copy_keys(9, CopiedPair(b"a", b"", 10, 9, 1, 0)),
        copy_keys(9, CopiedPair(b"a", b"", 8, 9, 1, 0)),
        copy_keys(9, CopiedPair(b"", b"", 9, 9, 1, 0)),
        copy_keys(0),
        copy_revisions(9, (Delete(b"a", b"b"),)),
        copy_revisions(9, (Put(b"a"), Delete(b"a"))),
        command(
            CommandKind.COPY_REVISIONS,
            CopiedRevisions(
                9, (Transaction((Compare(Target.VERSION, Relation.EQUAL, b"a"),), (Put(b"a"),), ()),)
            ).encode(),
        ),
    ],
)
def test_copy_that_can_not_be_is_not_proposed(damaged):
    decode = decode_copied_keys if damaged.kind is CommandKind.COPY_KEYS else decode_copied_revisions
    with pytest.raises(Corruption):
        decode(damaged.value)
    assert refusal_of(encode_batch([damaged]), 2)


def test_command_that_is_cut_off_is_not_read():
    for whole, decode in (
        (copy_keys(9, CopiedPair(b"a", b"1", 9, 9, 1, 0)).value, decode_copied_keys),
        (copy_revisions(9, (Put(b"a", b"1"),)).value, decode_copied_revisions),
    ):
        decode(whole)
        for length in {*range(len(whole))} - {8}:
            with pytest.raises(Corruption):
                decode(whole[:length])
