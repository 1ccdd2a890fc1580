"""The leader's promises about leases, and the times at which it ends them."""

import asyncio

import pytest

from meteora.errors import NotApplied
from meteora.node.lease import leases as module
from meteora.node.lease.leases import GONE, UNDECIDED, Leases
from meteora.raft.errors import ProposalDropped
from meteora.state.command import Command, CommandKind, decode_batch, encode_batch
from meteora.state.keyspace.lease_commands import decode_decision, encode_revocation
from meteora.state.keyspace.records import Lease

TICK_SECONDS = 0.1


class Cluster:
    """The core, the state machine and the life of a node, as far as leases need them."""

    def __init__(self):
        self.now = 0.0
        self.term = self.applied_term = 1
        self.leads = True
        self.leader_id = 1
        self.is_in_touch = True
        self.takes_proposals = True
        self.leases = {}
        self.log = []
        """Entries that are not applied yet: kinds with decisions."""
        self.applied_index = self.last_index = 0
        self.is_applying_long = False
        self.rounds = 0
        self.during_round = lambda: None
        self.start()

    def start(self):
        self.node = Leases(self, self, self, self.confirm, self.catch_up, clock=lambda: self.now, election_seconds=1.0)

    # As the core, and as the life of a node

    def propose(self, payloads):
        if not self.takes_proposals:
            raise ProposalDropped("not now")
        for payload in payloads:
            (command,) = decode_batch(payload)
            self.log.append((command.kind, decode_decision(command.value)))

    def wake(self):
        pass

    async def confirm(self, deadline):
        self.rounds += 1
        self.during_round()
        return self.last_index

    async def catch_up(self, deadline):
        self.applied_index = await self.confirm(deadline)

    # As the state machine

    def set(self, lease, times):
        if times is None:
            self.leases.pop(lease, None)
        else:
            self.leases[lease] = times
        self.on_lease(lease, times)

    def apply(self):
        """Apply the log. Return what it was, in short."""
        applied, self.log = self.log, []
        for kind, decision in applied:
            assert decision.term == self.term
            for lease, _, seconds in decision.leases:
                is_over = kind is CommandKind.EXPIRE_LEASES
                self.set(lease, None if is_over else self.leases[lease]._replace(remaining_seconds=seconds))
        return [
            (kind, [(each.lease, each.remaining_seconds) for each in decision.leases]) for kind, decision in applied
        ]

    # Events

    def pass_time(self, seconds, *, applies=True):
        """Return all that was proposed."""
        proposed = []
        for _ in range(round(seconds / TICK_SECONDS)):
            self.now += TICK_SECONDS
            self.node.check()
            self.node.propose()
            if applies:
                proposed += self.apply()
        return proposed

    def renew(self, *leases):
        return asyncio.run(self.node.answer(leases, (), 0.0))[0]

    def remaining(self, *leases):
        return asyncio.run(self.node.answer((), leases, 0.0))[1]

    def elect(self, *, has_applied=True):
        """This node leads again, in the next term."""
        self.term += 1
        self.applied_term = self.term if has_applied else self.term - 1
        self.leads = True


@pytest.fixture
def cluster():
    cluster = Cluster()
    cluster.node.check()
    return cluster


def test_silent_lease_ends_and_a_renewed_one_lives(cluster):
    cluster.set(1, Lease(2))
    cluster.set(2, Lease(2))
    for _ in range(8):
        assert cluster.renew(1) == [2]
        cluster.pass_time(0.5)
    assert list(cluster.leases) == [1]
    assert cluster.renew(1, 2) == [2, 0]
    assert cluster.remaining(1, 2) == [2, GONE]


def test_keepalives_write_nothing(cluster):
    cluster.set(1, Lease(9))
    for _ in range(10):
        assert cluster.pass_time(3) == []
        assert cluster.renew(1) == [9]


def test_each_answer_comes_after_a_round_of_its_own(cluster):
    cluster.set(1, Lease(9))
    cluster.renew(1, 1, 1)
    cluster.remaining(1)
    assert cluster.rounds == 2


def test_renewal_waits_only_for_entries_about_its_lease(cluster):
    cluster.set(1, Lease(9))
    cluster.set(2, Lease(9))
    cluster.last_index, revocation = 1, encode_revocation(2)
    cluster.node.note_proposed([encode_batch([Command(CommandKind.REVOKE_LEASE, 0, 0, 0, False, b"", revocation)])])
    cluster.node.check()
    assert (cluster.renew(1), cluster.applied_index) == ([9], 0)
    cluster.renew(2)
    assert cluster.applied_index == 1


def test_unknown_lease_is_gone_only_after_all_entries_are_applied(cluster):
    cluster.last_index = 1
    assert (cluster.renew(1), cluster.applied_index) == ([0], 1)


@pytest.mark.parametrize("is_elected_again", [False, True])
def test_leader_that_is_deposed_during_the_round_promises_nothing(cluster, is_elected_again):
    def depose():
        cluster.leads = False
        if is_elected_again:
            cluster.elect()

    cluster.set(1, Lease(9))
    cluster.during_round = depose
    with pytest.raises(NotApplied):
        cluster.renew(1)


def test_new_leader_answers_once_it_has_applied_an_entry_of_its_term(cluster):
    cluster.set(1, Lease(9))
    cluster.elect(has_applied=False)
    with pytest.raises(NotApplied):
        cluster.renew(1)
    cluster.applied_term = cluster.term
    assert cluster.renew(1) == [9]


def test_lease_that_is_over_is_not_revived_while_its_end_is_under_way(cluster):
    cluster.set(1, Lease(2))
    cluster.pass_time(3, applies=False)
    assert cluster.renew(1) == [UNDECIDED]
    assert cluster.remaining(1) == [0]
    cluster.apply()
    assert cluster.renew(1) == [0]


def test_lease_is_not_revived_before_its_end_is_proposed(cluster):
    cluster.set(1, Lease(2))
    cluster.takes_proposals = False
    cluster.pass_time(3)
    assert cluster.renew(1) == [UNDECIDED]
    cluster.takes_proposals = True
    assert cluster.pass_time(TICK_SECONDS) == [(CommandKind.EXPIRE_LEASES, [(1, 0)])]


def test_recorded_time_is_taken_back_before_the_answer(cluster):
    cluster.set(1, Lease(10))
    assert cluster.pass_time(4.5) == [(CommandKind.RECORD_REMAINING, [(1, 6)])]
    assert cluster.renew(1) == [UNDECIDED]
    assert cluster.renew(1) == [UNDECIDED]
    cluster.node.propose()
    assert cluster.apply() == [(CommandKind.RECORD_REMAINING, [(1, 0)])]
    assert cluster.renew(1) == [10]
    assert cluster.leases == {1: Lease(10)}


def test_record_under_way_is_taken_back_too(cluster):
    cluster.set(1, Lease(10))
    cluster.pass_time(4.5, applies=False)
    assert cluster.leases == {1: Lease(10)}
    assert cluster.renew(1) == [UNDECIDED]
    cluster.node.propose()
    cluster.apply()
    assert cluster.leases == {1: Lease(10)}
    assert cluster.renew(1) == [10]


def test_taking_time_back_does_not_revive_a_lease_that_is_over_meanwhile(cluster):
    cluster.set(1, Lease(10))
    cluster.pass_time(4.5)
    cluster.renew(1)
    cluster.node.propose()
    cluster.pass_time(11, applies=False)
    assert [kind for kind, _ in cluster.log] == [CommandKind.RECORD_REMAINING, CommandKind.EXPIRE_LEASES]
    expiry = cluster.log.pop()
    cluster.apply()
    assert cluster.renew(1) == [UNDECIDED]
    cluster.log.append(expiry)
    cluster.apply()
    assert cluster.renew(1) == [0]


@pytest.mark.parametrize(("leader_id", "left"), [(2, 1), (0, 3)])
def test_follower_counts_a_record_down_under_a_leader(cluster, leader_id, left):
    cluster.leads, cluster.leader_id = False, leader_id
    cluster.set(1, Lease(10, 3))
    cluster.set(2, Lease(10))
    cluster.pass_time(1.5)
    cluster.elect()
    assert cluster.remaining(1, 2) == [left, 10]


@pytest.mark.parametrize("leads", [False, True])
def test_silence_at_the_end_of_a_term_does_not_count(cluster, leads):
    cluster.leads = leads
    cluster.set(1, Lease(10, 5))
    cluster.pass_time(1.5)
    cluster.is_in_touch = False
    cluster.pass_time(2)
    cluster.elect()
    assert cluster.remaining(1) == [3]


def test_silence_counts_if_the_leader_is_heard_again(cluster):
    cluster.leads = cluster.is_in_touch = False
    cluster.set(1, Lease(10, 5))
    cluster.pass_time(1)
    cluster.is_in_touch = True
    cluster.pass_time(0.5)
    cluster.elect()
    assert cluster.remaining(1) == [3]


def test_pause_of_a_follower_does_not_count_if_its_leader_is_gone(cluster):
    cluster.leads = False
    cluster.set(1, Lease(10, 5))
    cluster.pass_time(0.5)
    cluster.now += 60
    cluster.node.check()
    cluster.elect()
    assert cluster.remaining(1) == [4]


@pytest.mark.parametrize("by_snapshot", [False, True])
def test_follower_counts_again_after_a_renewal(cluster, by_snapshot):
    cluster.leads = False
    cluster.set(1, Lease(10, 6))
    cluster.pass_time(20)
    if by_snapshot:
        cluster.leases = dict(cluster.leases)
    else:
        cluster.set(1, Lease(10))
        cluster.set(1, Lease(10, 6))
    cluster.elect()
    cluster.pass_time(5.5)
    assert list(cluster.leases) == [1]


@pytest.mark.parametrize("term_seconds", [0.3, 1, 2, 4, 5, 50])
@pytest.mark.parametrize("ttl", [10, 600])
def test_lease_ends_although_leaders_keep_changing(cluster, ttl, term_seconds):
    cluster.set(1, Lease(ttl))
    while cluster.leases:
        assert cluster.now < ttl + term_seconds + 2
        cluster.pass_time(term_seconds)
        cluster.elect()
    assert cluster.now >= ttl


def test_lease_ends_although_its_node_keeps_restarting(cluster):
    cluster.set(1, Lease(10))
    for _ in range(12):
        cluster.pass_time(2)
        cluster.start()
        cluster.elect()
    assert cluster.leases == {}


def test_change_of_a_steady_leader_records_nothing(cluster):
    cluster.pass_time(10)
    cluster.set(1, Lease(10))
    cluster.elect()
    assert cluster.pass_time(3.5) == []


def test_deposed_leader_ends_nothing(cluster):
    cluster.set(1, Lease(2))
    cluster.leads = False
    assert cluster.pass_time(5) == []


def test_time_stands_still_while_the_node_does(cluster):
    cluster.set(1, Lease(10))
    cluster.now += 60
    assert cluster.renew(1) == [10]


def test_lease_that_is_granted_again_has_its_whole_time(cluster):
    cluster.set(1, Lease(3))
    cluster.pass_time(2.5)
    cluster.set(1, None)
    cluster.set(1, Lease(3))
    cluster.pass_time(2.5)
    assert list(cluster.leases) == [1]


def test_many_leases_are_taken_over_and_ended_in_parts(cluster, monkeypatch):
    monkeypatch.setattr(module, "LEASES_PER_BATCH", 10)
    monkeypatch.setattr(module, "EXPIRED_PER_COMMAND", 4)
    for lease in range(1, 31):
        cluster.set(lease, Lease(2))
    cluster.elect()
    assert cluster.remaining(30) == [2]
    sizes = [len(leases) for kind, leases in cluster.pass_time(10) if kind is CommandKind.EXPIRE_LEASES]
    assert sum(sizes) == 30
    assert max(sizes) == 4
