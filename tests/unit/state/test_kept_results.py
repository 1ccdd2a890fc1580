"""Retries of writes whose results are kept: none is applied again, and each gets the first result or an error."""

from random import Random

import pytest

from meteora.errors import Corruption, OutcomeUnknown
from meteora.state import kept_results, sessions
from meteora.state.check import check_state
from meteora.state.command import Command, CommandKind, raise_level
from meteora.state.kept_results import KEPT_RESULTS, KeptResults, decode_result, encode_result, read_result
from meteora.state.keyspace.effects import Effect, Refusal
from meteora.state.keyspace.lease_commands import Grant, encode_revocation
from meteora.state.keyspace.records import encode_revision
from meteora.state.keyspace.transaction import Reach, encode
from meteora.state.records import viewed
from meteora.state.result import Outcome
from meteora.storage.rocks import KEY_VALUE, Rocks, WriteBatch
from tests.unit.state.keyspace.test_keyspace import KEYS, LEASES, some_transaction
from tests.unit.state.keyspace.test_store import LEVEL, Replica
from tests.unit.state.state_machines import entry_of, put

CLIENTS = 5


@pytest.fixture
def small(monkeypatch):
    """Bounds that a few writes reach."""
    monkeypatch.setattr(kept_results, "MAX_RESULTS_PER_CLIENT", 4)
    monkeypatch.setattr(sessions, "MAX_RESULTS", 12)


def some_write(random, revision):
    """Kind and value of a command whose caller needs the result."""
    kind = random.choice([CommandKind.TRANSACTION] * 8 + [CommandKind.COMPACT, CommandKind.GRANT_LEASE])
    if kind is CommandKind.COMPACT:
        return kind, encode_revision(random.randrange(revision + 2))
    lease = random.choice([*LEASES, 99])
    if kind is CommandKind.GRANT_LEASE:
        return random.choice(
            [(kind, Grant(lease, 10).encode()), (CommandKind.REVOKE_LEASE, encode_revocation(lease))],
        )
    transaction = some_transaction(random)
    return (CommandKind.RANGE_TRANSACTION if Reach(transaction).ranges else kind), encode(transaction)


class Clients:
    """Clients that finish with their writes now and then, and send others again."""

    def __init__(self, random):
        self.random = random
        self.sent = {client_id: {} for client_id in range(1, CLIENTS + 1)}
        self.finished = dict.fromkeys(self.sent, 0)

    def new(self, revision):
        client_id = self.random.choice(list(self.sent))
        if self.random.random() < 0.15:
            self.finished[client_id] = self.random.randrange(self.finished[client_id], len(self.sent[client_id]) + 1)
        sequence = len(self.sent[client_id]) + 1
        kind, value = some_write(self.random, revision)
        first_outstanding = self.finished[client_id] + 1
        return Command(kind, client_id, sequence, first_outstanding, False, b"", value, keeps_result=True)

    def retry(self):
        client_id = self.random.choice([each for each, sent in self.sent.items() if sent])
        command, first = self.random.choice(list(self.sent[client_id].values()))
        return command._replace(retry=True), first


def told(replica, command):
    with viewed(replica.machine.database.rocks) as (view, revisions):
        return read_result(view, revisions, command)


@pytest.mark.long
@pytest.mark.usefixtures("small")
@pytest.mark.parametrize("seed", range(4))
def test_retry_is_never_applied_and_gets_the_first_result(tmp_path, seed):
    random = Random(seed)
    replicas = [Replica(tmp_path / name) for name in ("one", "other")]
    for replica in replicas:
        replica.apply(entry_of(1, raise_level(LEVEL)))
    clients, index, outcomes = Clients(random), 1, []
    for _ in range(100):
        revision = replicas[0].machine.revisions().latest
        retries = [clients.retry() for _ in range(random.randrange(3))] if any(clients.sent.values()) else []
        command = clients.new(revision)
        entries = [
            entry_of(index + place, each)
            for place, each in enumerate([*(retry for retry, _ in retries), command, put(random.choice(KEYS), b"1")], 1)
        ]
        index += len(entries)
        results = replicas[0].apply(*entries)
        for entry in entries:
            replicas[1].apply(entry)
        clients.sent[command.client_id][command.sequence] = command, results[-2].result
        if random.random() < 0.2:
            random.choice(replicas).restart()
        for replica in replicas:
            replica.machine._sessions.max_sessions = CLIENTS - 1
        for (retry, first), applied in zip(retries, results[: len(retries)], strict=True):
            assert applied.outcome in (Outcome.DUPLICATE, Outcome.EXPIRED)
            if applied.outcome is Outcome.DUPLICATE:
                try:
                    assert told(replicas[0], retry) == first._replace(index=0, replaced=None, command_value=None)
                    outcomes.append("told")
                except OutcomeUnknown:
                    outcomes.append("gone")
    assert "told" in outcomes
    assert replicas[0].records() == replicas[1].records()
    for replica in replicas:
        replica.machine.close()


def test_results_go_with_their_client_and_beyond_the_bound(monkeypatch):
    monkeypatch.setattr(kept_results, "MAX_RESULTS_PER_CLIENT", 3)
    results = KeptResults([(1, 5), (2, 1), (2, 2)])
    results.keep(1, 3, b"")
    results.keep(1, 4, b"")
    results.keep(1, 9, b"")
    results.forget_below(1, 5)
    results.forget_client(2)
    assert results.count == 2
    gone = {key for key, record in results.take_changes().items() if record is None}
    assert gone == {kept_results.result_key(*each) for each in ((1, 3), (1, 4), (2, 1), (2, 2))}


EFFECTS = [
    None,
    Refusal.NO_LEASE,
    Grant(-7, 60),
    Effect(9, (True, False), 1, (0, 1)),
    Effect(9, (False,), 0, ()),
]


@pytest.mark.parametrize("effect", EFFECTS)
def test_damaged_result_is_corruption(effect):
    record = encode_result(put(b"a", b"1"), 9, effect)
    decode_result(record)
    for damaged in (record[:5], record[:12] + b"\x09" + record[13:], record + b"\x02"):
        with pytest.raises(Corruption):
            decode_result(damaged)


def test_verification_finds_a_damaged_result(tmp_path):
    replica = Replica(tmp_path)
    replica.apply(entry_of(1, raise_level(LEVEL)))
    replica.apply(entry_of(2, put(b"a", b"1", client_id=7, sequence=1)._replace(keeps_result=True)))
    replica.restart()
    replica.machine.close()
    damages = []
    check_state(tmp_path, damages.append)
    assert damages == []
    database = Rocks(tmp_path, KEY_VALUE)
    batch = WriteBatch()
    batch.put(kept_results.result_key(7, 1), b"damaged")
    database.write(batch)
    database.flush()
    database.close()
    check_state(tmp_path, damages.append)
    assert [each for each in damages if "is not a result" not in each] == []
    assert len(damages) == 1


def test_result_is_there_after_a_restart(tmp_path):
    replica = Replica(tmp_path / "state")
    replica.apply(entry_of(1, raise_level(LEVEL)))
    grant = Command(CommandKind.GRANT_LEASE, 7, 1, 1, False, b"", Grant(5, 10).encode(), keeps_result=True)
    replica.apply(entry_of(2, grant))
    replica.restart()
    assert told(replica, grant).effect == Grant(5, 10)
    replica.apply(entry_of(3, put(b"a", b"1", client_id=7, sequence=2)._replace(first_outstanding=2)))
    assert [key for key, _ in replica.records() if key.startswith(KEPT_RESULTS)] == []
    replica.machine.close()
