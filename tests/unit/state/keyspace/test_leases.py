"""The effects of lease commands on the state of every replica."""

import pytest

from meteora.errors import Corruption
from meteora.features import LEVEL_OF_REVISIONS
from meteora.state.command import Command, CommandKind, encode_batch, raise_level
from meteora.state.keyspace.effects import Effect, Refusal
from meteora.state.keyspace.lease_commands import (
    MAX_TTL_SECONDS,
    Decision,
    Grant,
    Granted,
    decode_decision,
    decode_grant,
    decode_revocation,
    encode_revocation,
)
from meteora.state.keyspace.records import Lease, decode_changes
from meteora.state.keyspace.transaction import Put, Transaction, encode
from meteora.state.machine import StateMachine
from meteora.state.proposals import refusal_of
from meteora.storage.rocks import Rocks
from tests.unit.state.state_machines import entry_of

TERM = 1


def command(kind, value):
    return Command(kind, 0, 0, 0, False, b"", value)


def grant(lease, ttl_seconds=10):
    return command(CommandKind.GRANT_LEASE, Grant(lease, ttl_seconds).encode())


def revoke(lease):
    return command(CommandKind.REVOKE_LEASE, encode_revocation(lease))


def expire(*leases, term=TERM, granted_at=2):
    granted = tuple(Granted(lease, granted_at) for lease in leases)
    return command(CommandKind.EXPIRE_LEASES, Decision(term, granted).encode())


def record(*times, term=TERM, granted_at=2):
    granted = tuple(Granted(lease, granted_at, seconds) for lease, seconds in times)
    return command(CommandKind.RECORD_REMAINING, Decision(term, granted).encode())


def put(key, lease=0):
    return command(CommandKind.TRANSACTION, encode(Transaction((), (Put(key, b"1", lease),), ())))


class Replica:
    def __init__(self, path):
        self.path = path
        self.machine = StateMachine.open(path)
        self.apply(raise_level(LEVEL_OF_REVISIONS))

    def apply(self, *commands):
        """Apply one entry, and return the effect of each command."""
        results = self.machine.apply([entry_of(self.machine.applied_index + 1, *commands)])
        return [each.result.effect for each in results]

    def restart(self):
        self.machine.close()
        self.machine = StateMachine.open(self.path)

    @property
    def revision(self):
        return self.machine.revisions().latest

    def keys(self):
        return [key[1:] for key, _ in self.machine.database.rocks.scan(b"v", b"w")]

    def deletions(self):
        """Return revisions with the keys that they deleted."""
        changes = self.machine.database.rocks.scan(b"r", b"s")
        each = [change for _, record in changes for change in decode_changes(record) if len(change.new) == 9]
        return [(int.from_bytes(change.new[1:]), change.key) for change in each]


@pytest.fixture
def replica(tmp_path):
    replica = Replica(tmp_path)
    yield replica
    replica.machine.close()


def test_lease_id_is_granted_once(replica):
    assert replica.apply(grant(7), grant(7, 20), grant(-7)) == [Grant(7, 10), Refusal.LEASE_EXISTS, Grant(-7, 10)]
    assert replica.machine.leases == {7: Lease(10, 0, 2), -7: Lease(10, 0, 2)}


def test_revoked_lease_takes_its_keys_in_one_revision(replica):
    replica.apply(grant(7), put(b"b", 7), put(b"a", 7), put(b"c"))
    before = replica.revision
    assert replica.apply(revoke(7)) == [Effect(before + 1, (), 2, ())]
    assert replica.revision == before + 1
    assert replica.keys() == [b"c"]
    assert replica.apply(revoke(7)) == [Refusal.NO_LEASE]


def test_each_expired_lease_has_a_revision_of_its_own(replica):
    replica.apply(grant(1), grant(2), grant(3), put(b"b", 1), put(b"a", 1), put(b"c", 3))
    before = replica.revision
    replica.apply(expire(1, 2, 3, 4))
    assert replica.deletions() == [(before + 1, b"a"), (before + 1, b"b"), (before + 2, b"c")]
    assert replica.machine.leases == {}


def test_leaders_commands_count_in_their_own_term_only(replica):
    replica.apply(grant(1), put(b"a", 1))
    assert replica.apply(expire(1, term=TERM + 1)) == [Refusal.OTHER_TERM]
    assert replica.apply(record((1, 3), term=TERM + 1)) == [Refusal.OTHER_TERM]
    assert replica.machine.leases == {1: Lease(10, 0, 2)}
    assert replica.keys() == [b"a"]


def test_decision_does_not_concern_a_later_lease_of_the_same_id(replica):
    replica.apply(grant(1))
    replica.apply(revoke(1))
    replica.apply(grant(1))
    replica.apply(record((1, 3)))
    replica.apply(expire(1))
    assert replica.machine.leases == {1: Lease(10, 0, 4)}


def test_remaining_time_survives_a_restart_until_it_is_taken_back(replica):
    replica.apply(grant(1), record((1, 3), (2, 3)))
    replica.restart()
    assert replica.machine.leases == {1: Lease(10, 3, 2)}
    replica.apply(record((1, 0)))
    assert replica.machine.leases == {1: Lease(10, 0, 2)}


def test_key_lives_on_if_it_has_left_the_lease(replica):
    replica.apply(grant(1), grant(2), put(b"moved", 1), put(b"detached", 1), put(b"left", 1))
    replica.apply(put(b"moved", 2), put(b"detached"))
    replica.apply(expire(1))
    assert replica.keys() == [b"detached", b"moved"]


def test_lease_without_keys_ends_without_a_scan(replica, monkeypatch):
    """A scan has to pass the marks of all leases that have ended before."""
    replica.apply(grant(1), grant(2), put(b"a", 2), put(b"a"))
    replica.restart()
    monkeypatch.setattr(Rocks, "scan", None)
    replica.apply(expire(1, 2))
    monkeypatch.undo()
    assert replica.machine.leases == {}


def test_leases_are_reported_as_they_change(replica):
    seen = []
    replica.machine.on_lease = lambda lease, times: seen.append((lease, times))
    replica.apply(grant(1), record((1, 3)))
    replica.apply(expire(1))
    assert seen == [(1, Lease(10, 0, 2)), (1, Lease(10, 3, 2)), (1, None)]


def test_members_propose_grants_and_revocations_only():
    def refusal(*commands):
        return refusal_of(encode_batch(commands), LEVEL_OF_REVISIONS)

    assert refusal(grant(1), put(b"a", 1)) == ""
    assert refusal(revoke(1)) == ""
    assert refusal(revoke(1), put(b"a")) == "REVOKE_LEASE must be the only command in its entry"
    assert refusal(expire(1)) == "a follower can't propose EXPIRE_LEASES"
    assert refusal(record((1, 1))) == "a follower can't propose RECORD_REMAINING"
    assert refusal_of(encode_batch([grant(1)]), LEVEL_OF_REVISIONS - 1) == "a follower can't propose GRANT_LEASE"
    assert refusal(grant(0)) == "invalid lease grant: id 0, TTL 10 s"
    assert refusal(grant(1, MAX_TTL_SECONDS + 1)) == f"invalid lease grant: id 1, TTL {MAX_TTL_SECONDS + 1} s"


@pytest.mark.parametrize("decode", [decode_grant, decode_revocation, decode_decision])
@pytest.mark.parametrize("value", [b"", b"1234567", b"123456789"])
def test_damaged_commands_are_refused(decode, value):
    with pytest.raises(Corruption):
        decode(value)
