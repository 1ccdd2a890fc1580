"""Paper 5.4.2: entries of earlier terms are not committed by counting replicas."""

from contextlib import suppress

import pytest

from meteora.raft import Configuration, HardState, MessageKind, RoleName, Settings
from meteora.raft.errors import InvariantViolation
from meteora.raft.snapshot import Snapshot
from tests.raft_network import Network, acknowledge, cluster, lead, log_of, lone_member

ELECTION_TICKS = 10


@pytest.mark.parametrize(("acknowledged", "commit"), [(1, 0), (2, 0), (3, 3)])
def test_a_leader_only_commits_by_counting_what_is_of_its_current_term(acknowledged: int, commit: int) -> None:
    """5.4.2: once one such entry is committed, all before it are."""
    member = lone_member(entries=log_of(1, 2))
    lead(member)
    assert member.terms() == [1, 2, 3]
    acknowledge(member, 2, index=acknowledged)
    assert member.commit_index == commit


def figure_8() -> Network:
    """Before (c): n1 and n2 have 2@2 of n1's first term as leader, n5 has 2@3 of its own; n1 can reach n2 and n3."""
    network = cluster(
        range(1, 6),
        logs={1: log_of(1, 2), 2: log_of(1, 2), 3: log_of(1), 4: log_of(1), 5: log_of(1, 3)},
        hard_states={node_id: HardState(term=3, commit=1) for node_id in range(1, 6)},
        settings=Settings(election_ticks=ELECTION_TICKS, max_append_bytes=1),
    )
    network.isolate(1, 2, 3)
    return network


def n5_campaigns_without_n1(network: Network) -> None:
    network.heal()
    network.isolate(1)
    # The others have heard nothing of n1 for long enough to vote for somebody else.
    network.tick(ELECTION_TICKS, 2, 3, 4, 5)
    # By the first try it learns of term 4.
    network.campaign(5)
    network.campaign(5)


def test_what_a_majority_has_may_still_be_overwritten() -> None:
    """5.4.2, figure 8: 2@2 is on a majority in (c), and 2@3 replaces it in (d): so it must not have been committed."""
    network = figure_8()
    # (c): n1 leads term 4 and replicates 2@2, but its own entry to nobody.
    network.drop(
        lambda message: message.kind is MessageKind.APPEND and any(entry.term == 4 for entry in message.entries)
    )
    network.campaign(1)
    network.post(network[1].heard(MessageKind.APPEND_RESPONSE, 2, index=2))
    network.post(network[1].heard(MessageKind.APPEND_RESPONSE, 3, index=2, reject=True, hint=1, log_term=1))
    network.settle()
    assert [network[node_id].terms() for node_id in (1, 2, 3)] == [[1, 2, 4], [1, 2], [1, 2]]
    peers = network[1].raw.status().peers
    assert [peers[node_id].match_index for node_id in (1, 2, 3)] == [3, 2, 2]
    assert network[1].commit_index == 1
    # (d): n5's last entry is of a higher term than theirs.
    n5_campaigns_without_n1(network)
    assert network[5].role is RoleName.LEADER
    network.heal()
    network.tick()
    assert all(member.terms()[:2] == [1, 3] for member in network.members.values())


def test_what_a_majority_has_is_safe_once_an_entry_of_the_leaders_term_is_committed() -> None:
    """5.4.2, figure 8 (e): then n5 can't win any more."""
    network = figure_8()
    network.campaign(1)
    assert network[1].commit_index == 3
    n5_campaigns_without_n1(network)
    assert network[5].role is not RoleName.LEADER
    network.tick(2 * ELECTION_TICKS, 2, 3, 4, 5)
    assert network.leaders()[-1] in (2, 3)
    assert network[5].terms()[:3] == [1, 2, 4]


@pytest.mark.parametrize("base", [(1, 1), (2, 3)], ids=["below the commit index", "at the commit index"])
def test_a_deposed_leader_may_lack_what_a_later_term_has_committed(base: tuple[int, int]) -> None:
    """Figure 8: n2 hears from a pre-vote that 2@2 is committed, and must then not follow a leader with 2@3."""
    network = figure_8()
    network.heal()
    network.delay(lambda message: message.kind is MessageKind.APPEND and message.sender == 5)
    network.campaign(5)
    (late,) = (message for message in network.held_back if message.receiver == 2)
    # n1 leads term 5 without n2, and commits. n5 gets 2@2, and no later entry.
    network.isolate(2)
    network.drop(lambda message: message.receiver == 5 and bool(message.entries) and network[5].terms() == [1, 2])
    network.campaign(1)
    network.tick(1, 1)
    assert (network.leaders(), network[5].commit_index) == ([1], 2)
    network.heal()
    network.isolate(2, 5)
    network.drop(lambda message: message.kind is MessageKind.PRE_VOTE_RESPONSE)
    network.campaign(5)
    assert network[2].commit_index == 2

    (answer,) = network[2].step(late._replace(index=base[0], log_term=base[1], entries=()))

    assert answer.reject
    assert answer.term > late.term


@pytest.mark.parametrize("cause", ["crash", "peer of 0.5.0"])
def test_commit_without_its_term_stops_no_follower(cause: str) -> None:
    """Figure 8: term 5 has committed 2@2, and n2 knows of the commit in term 4, whose leader has 2@3."""
    member = lone_member(2, voters=range(1, 6), entries=log_of(1, 2), hard_state=HardState(term=4, commit=1))
    if cause == "crash":
        member.holds_writes = True
        member.heard(MessageKind.PRE_VOTE, 3, term=6, index=2, log_term=2, commit=2, hint=2)
        member.save_state()
        member.holds_writes = False
        member.start()
    else:
        # That release stays in term 4 when a pre-vote reports the commit.
        member.heard(MessageKind.PRE_VOTE, 3, term=5, index=2, log_term=2, commit=2, hint=2)
    assert (member.raw.term, member.commit_index) == (4, 2)

    (answer,) = member.heard(MessageKind.APPEND, 5, index=2, log_term=3, commit=1)

    assert answer.reject


def test_deposed_leader_steps_down_for_a_commit_that_it_lacks() -> None:
    """Figure 8: term 5 has committed 4@2. n2 knows of that commit in term 4, and answers that term's leader with it."""
    leader = lone_member(5, voters=range(1, 6), entries=log_of(1, 3), hard_state=HardState(term=3, commit=1))
    lead(leader)
    follower = lone_member(2, voters=range(1, 6), entries=log_of(1, 2, 2, 2), hard_state=HardState(term=4, commit=4))
    (answer,) = follower.heard(MessageKind.APPEND, 5, index=2, log_term=3, commit=1)

    leader.step(answer)

    assert (leader.role, leader.commit_index) == (RoleName.FOLLOWER, 1)


def test_leader_that_lacks_a_commit_in_its_next_term_too_stops() -> None:
    """5.4.3: the winner of a later election has all committed entries, unless the cluster has two histories."""
    leader = lone_member(entries=log_of(1))
    lead(leader)
    acknowledge(leader, 2, index=9)
    with pytest.raises(InvariantViolation, match="which this log lacks"):
        lead(leader)


@pytest.mark.parametrize("restarts", [False, True])
def test_next_term_does_not_count_the_missing_commit(restarts: bool) -> None:
    """The empty entry of the next term has the index of n2's commit, so n2's answer looks like an acknowledgement."""
    leader = lone_member(entries=log_of(1))
    lead(leader)
    follower = lone_member(2, entries=log_of(1, 1, 1), hard_state=HardState(term=2, commit=3))
    leader.step(*follower.heard(MessageKind.APPEND, 1, index=1, log_term=1))
    if restarts:
        leader.start()

    with suppress(InvariantViolation):
        lead(leader)
        leader.step(*follower.heard(MessageKind.APPEND, 1, term=3, index=2, log_term=2))

    assert leader.commit_index == 0


def test_commit_of_another_entry_is_no_acknowledgement() -> None:
    """n2 has committed 2@1, and the leader has 2@2."""
    leader = lone_member(entries=log_of(1))
    lead(leader)
    follower = lone_member(2, entries=log_of(1, 1), hard_state=HardState(term=2, commit=2))

    leader.step(*follower.heard(MessageKind.APPEND, 1, index=1, log_term=1))

    assert (leader.role, leader.commit_index) == (RoleName.FOLLOWER, 0)


def test_answer_to_a_snapshot_acknowledges_no_other_entry() -> None:
    leader = lone_member(entries=log_of(1))
    lead(leader)
    follower = lone_member(2, entries=log_of(1, 1), hard_state=HardState(term=2, commit=2))
    snapshot = Snapshot(1, 1, Configuration.of((1, 2, 3)))

    leader.step(*follower.heard(MessageKind.SNAPSHOT, 1, snapshot=snapshot))

    assert (leader.role, leader.commit_index) == (RoleName.FOLLOWER, 0)


def test_leader_with_another_entry_in_its_next_term_too_stops() -> None:
    leader = lone_member(entries=log_of(1))
    lead(leader)
    leader.heard(MessageKind.APPEND_RESPONSE, 2, index=2, log_term=1)
    with pytest.raises(InvariantViolation, match="which this log lacks"):
        lead(leader)


def test_node_that_has_got_the_missing_commit_leads_again() -> None:
    member = lone_member(entries=log_of(1))
    lead(member)
    acknowledge(member, 2, index=3)
    member.heard(MessageKind.APPEND, 3, term=3, index=1, log_term=1, entries=tuple(log_of(1, 1, 1)[1:]))

    lead(member)

    assert member.terms() == [1, 1, 1, 4]
