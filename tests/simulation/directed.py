"""Stories that each show one mistake of `mutants` which random runs find late, or never.

Without the mistake each ends well, which `test_directed` checks.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress

from meteora.errors import RequestError
from meteora.raft.membership import Change, ChangeKind, ConfChange
from meteora.raft.message import Message, MessageKind
from meteora.state.command import Command, CommandKind
from meteora.storage.log_frames import BLOCK_BYTES
from meteora.testing.api import Apis
from meteora.testing.api_clients import SimulatedClient, run_in
from meteora.testing.cluster import Cluster, Machine
from meteora.testing.conditions import Disaster
from meteora.testing.disasters import Disasters
from tests.simulation.keyspace_directed import KEYSPACE_DIRECTED
from tests.simulation.late_directed import LATE_DIRECTED
from tests.simulation.slow_links import SLOW_LINK_DIRECTED
from tests.simulation.telling import (
    Story,
    another_leads,
    begin,
    cut,
    cut_off,
    grow,
    lead,
    process_of,
    put,
)
from tests.simulation.waiting import PATIENCE_SECONDS, ask, until

# Votes


async def restarted_voter_elects_no_second_leader(cluster: Cluster) -> None:
    voter, first, second = await begin(cluster)
    term = voter.term + 1
    cut(cluster, (first, second))
    # The entry that opens the next term never reaches the voter: by that, the other log would be old.
    cluster.network.detour_seconds = lambda message: PATIENCE_SECONDS if message.kind is MessageKind.APPEND else 0.0
    voter.kill()
    voter.start()
    await campaign(first, lambda: voter.disk.hard_state[:2] == (term, first.node_id))
    cut(cluster, (first, voter))
    voter.kill()
    voter.start()
    await campaign(second, lambda: second.is_leader)
    assert second.term > term


async def campaign(machine: Machine, ends: Callable[[], bool]) -> None:
    """Have a machine campaign until this holds. A campaign takes less than a tenth of a second."""
    for _ in range(int(PATIENCE_SECONDS / 0.1)):
        machine.campaign()
        await asyncio.sleep(0.1)
        if ends():
            return
    raise AssertionError(f"n{machine.node_id} campaigns in vain")


async def candidate_that_lacks_an_entry_does_not_win(cluster: Cluster) -> None:
    leader, follower, late = await begin(cluster)
    cut_off(cluster, late)
    await put(cluster, leader, 1)
    leader.kill()
    cluster.network.heal()
    # A node that has just started waits for no leader.
    follower.kill()
    follower.start()
    await campaign(late, lambda: cluster.leader() is not None)
    assert not late.is_leader


# Members


async def remove(cluster: Cluster, leader: Machine, *machines: Machine) -> None:
    change = ConfChange(tuple(Change(ChangeKind.REMOVE, each.node_id) for each in machines))
    await ask(cluster, leader, lambda each: each.change_roles(change))


async def removed_members_do_not_count(cluster: Cluster) -> None:
    leader, *others = await begin(cluster)
    for each in others:
        await remove(cluster, leader, each)
    assert leader.configuration.voters == {leader.node_id}
    await put(cluster, leader, 1)


async def membership_changes_wait_for_one_another(cluster: Cluster) -> None:
    leader, *others = await begin(cluster)
    changes = (remove(cluster, leader, each) for each in others)
    await asyncio.gather(*changes, return_exceptions=True)
    await put(cluster, leader, 1)


async def first_node_without_its_disk_founds_no_second_cluster(cluster: Cluster) -> None:
    _, first, _ = await begin(cluster)
    first.kill()
    first.replace_disk()
    first.directory.auto_replace = True
    cut_off(cluster, first)
    # With nobody running, it gets the whole list, and not `-p`.
    others = cluster.running()
    for each in others:
        each.kill()
    first.start()
    await asyncio.sleep(10.0)
    assert first.node is None
    cluster.network.heal()
    for each in others:
        each.start()
    await until(lambda: first.node is not None, "the first node has joined")


# Entries and reads


async def late_entry_of_a_deposed_leader_is_ignored(cluster: Cluster) -> None:
    old, _, _ = await begin(cluster)
    cluster.network.detour_seconds = lambda message: 5.0 if message.sender == old.node_id else 0.0
    writing = asyncio.ensure_future(put(cluster, old, 1))
    await asyncio.sleep(0.1)
    cut_off(cluster, old)
    successor = await another_leads(cluster, old)
    await put(cluster, successor, 2)
    await asyncio.sleep(5.0)
    assert cluster.leader() is successor
    writing.cancel()


async def late_message_cuts_off_no_newer_entry(cluster: Cluster) -> None:
    leader, follower, other = await begin(cluster)
    cut_off(cluster, other)
    last_index = leader.log.last_index
    appends: list[Message] = []

    def detour_seconds(message: Message) -> float:
        if message.entries:
            appends.append(message)
        # The follower must not learn that the first entry is committed.
        return 0.1 if message.sender == follower.node_id else 0.0

    cluster.network.detour_seconds = detour_seconds
    writing = [asyncio.ensure_future(put(cluster, leader, 1))]
    await until(lambda: leader.log.last_index > last_index, "the first entry is on its way")
    writing.append(asyncio.ensure_future(put(cluster, leader, 2)))
    while not follower.disk.holds(last_index + 2, leader.term):
        await asyncio.sleep(0.0001)
    # Nor that the second one is.
    cluster.network.cut.add((leader.raft_address, follower.raft_address))
    await asyncio.gather(*writing)
    cluster.loop.call_in(process_of(follower), 0.0, follower.node.inbox.receive, leader.node_id, appends[:1])
    await asyncio.sleep(1.0)
    leader.kill()
    cluster.network.heal()
    await another_leads(cluster, leader)
    assert await ask(cluster, follower, lambda each: each.get(b"key", PATIENCE_SECONDS)) == b"2"


async def new_leader_reads_no_older_state(cluster: Cluster) -> None:
    leader, follower, other = await begin(cluster)
    cut_off(cluster, other)
    last_index = leader.log.last_index
    writing = asyncio.ensure_future(put(cluster, leader, 1))
    while not follower.disk.last_index > last_index:
        await asyncio.sleep(0.0001)
    # So the follower does not learn that the entry is committed.
    cluster.network.cut.add((leader.raft_address, follower.raft_address))
    await writing
    leader.kill()
    cluster.network.heal()
    # Heartbeats are quicker than the entry that opens the next term.
    cluster.network.detour_seconds = lambda message: 0.5 if message.kind is MessageKind.APPEND else 0.0
    successor = await another_leads(cluster, leader)
    assert await ask(cluster, successor, lambda each: each.get(b"key", PATIENCE_SECONDS)) == b"1"


async def node_stops_after_a_failed_fsync(cluster: Cluster) -> None:
    leader, follower, _ = await begin(cluster)
    follower.disk.fails_next_sync = True
    for sequence in (1, 2):
        await put(cluster, leader, sequence)
    await until(lambda: not follower.is_up, "the node has stopped")


async def power_loss_during_a_cut_loses_no_entry(cluster: Cluster) -> None:
    # So each flush cuts the log, and a segment is full after two writes.
    cluster.snapshot_catchup_entries = 0
    machine = cluster.add_machine()
    machine.segment_bytes = 3 * BLOCK_BYTES
    machine.flush_bytes = 1 << 20
    machine.start(joins=False)
    await until(lambda: machine.is_leader, "the machine leads")
    # The disk may have the write that cuts the log, by chance: hardly each time.
    for last in range(5, 55, 5):
        for sequence in range(last - 4, last):
            await put(cluster, machine, sequence)
        machine.disk.lose_power_after(1, snapshot_steps_only=True)
        machine.flush_bytes = 1
        await put(cluster, machine, last)
        await until(lambda: not machine.is_up, "the power is lost in the cut")
        machine.flush_bytes = 1 << 20
        machine.start()
        await until(lambda: machine.is_leader, "the machine leads again")
        assert await ask(cluster, machine, lambda each: each.get(b"key", PATIENCE_SECONDS)) == b"%d" % last


async def joint_configuration_needs_its_old_voters(cluster: Cluster) -> None:
    leader, *others = await begin(cluster)
    changing = asyncio.ensure_future(remove(cluster, leader, *others))
    while not leader.configuration.is_joint:
        await asyncio.sleep(0.0001)
    cut_off(cluster, leader)
    writing = asyncio.ensure_future(put(cluster, leader, 1))
    await asyncio.sleep(0.5)
    assert not writing.done()
    cluster.network.heal()
    await asyncio.gather(changing, writing)


async def write_of_a_forgotten_client_is_not_repeated(cluster: Cluster) -> None:
    cluster.max_sessions = 2
    await grow(cluster, 1)
    machine = cluster.machines[1]

    async def put_as(client_id: int, *, is_retry: bool = False) -> None:
        command = Command(CommandKind.PUT, client_id, 1, 1, is_retry, b"key", b"%d" % client_id)
        await ask(cluster, machine, lambda each: each.write(command, PATIENCE_SECONDS))

    for client_id in range(1, 5):
        await put_as(client_id)
    with suppress(RequestError):
        await put_as(1, is_retry=True)
    assert await ask(cluster, machine, lambda each: each.get(b"key", PATIENCE_SECONDS)) == b"4"


async def late_answers_prolong_no_lease_of_a_leader(cluster: Cluster) -> None:
    cluster.lease_reads = True
    old, _, _ = await begin(cluster)
    began_at = cluster.loop.now

    def detour_seconds(message: Message) -> float:
        """Let answers come later and later, so that none is missed for long."""
        is_late = message.kind is MessageKind.HEARTBEAT_RESPONSE and message.receiver == old.node_id
        return (cluster.loop.now - began_at) / 2 if is_late else 0.0

    cluster.network.detour_seconds = detour_seconds
    await asyncio.sleep(5.0)
    assert old.is_leader
    cut_off(cluster, old)
    await write_behind(cluster, old)


async def write_behind(cluster: Cluster, old: Machine) -> None:
    """Write once another machine leads, and read where one still believes to lead. It may refuse."""
    successor = await another_leads(cluster, old)
    await put(cluster, successor, 1)
    with suppress(RequestError):
        assert await ask(cluster, old, lambda each: each.get(b"key", 1.0)) == b"1"


async def deposed_leader_reads_nothing_old(cluster: Cluster) -> None:
    old, _, _ = await begin(cluster)
    # It believes to lead for long, because its time hardly passes.
    process_of(old).set_clock_rate(0.1)
    cut_off(cluster, old)
    await write_behind(cluster, old)


async def late_answers_confirm_no_later_read(cluster: Cluster) -> None:
    await grow(cluster, 5)
    old, near, *far = cluster.machines.values()
    await lead(cluster, old)
    await put(cluster, old, 1)
    for each in (old, near):
        process_of(each).set_clock_rate(0.05)
    await asyncio.sleep(0.1)
    cluster.network.detour_seconds = lambda message: (
        8.0 if message.receiver == old.node_id and message.sender != near.node_id else 0.0
    )
    earlier = asyncio.ensure_future(ask(cluster, old, lambda each: each.get(b"key", 1.0)))
    await asyncio.sleep(0.1)
    cut(cluster, *((one, other) for one in (old, near) for other in far))
    await put(cluster, await another_leads(cluster, old), 2)
    with suppress(RequestError):
        assert await ask(cluster, near, lambda each: each.get(b"key", 1.0)) == b"2"
    await earlier


async def leader_that_hands_over_has_no_lease(cluster: Cluster) -> None:
    cluster.lease_reads = True
    old, *others = await begin(cluster)
    # So the leader has a lease, and does not hear that another one leads.
    await asyncio.sleep(1.0)
    cluster.network.cut |= {(each.raft_address, old.raft_address) for each in others}
    handing_over = asyncio.ensure_future(ask(cluster, old, lambda each: each.hand_over()))
    await write_behind(cluster, old)
    handing_over.cancel()


async def restarted_followers_keep_their_promise(cluster: Cluster) -> None:
    cluster.lease_reads = True
    old, *others = await begin(cluster)
    await asyncio.sleep(1.0)
    for each in others:
        each.kill()
        each.start()
    # A node that starts waits for the answers of its peers.
    await until(lambda: all(each.node is not None for each in others), "the followers run")
    cut_off(cluster, old)
    await campaign(others[0], lambda: cluster.leader() is not old)
    await write_behind(cluster, old)


# Clients


async def batch_without_an_answer_is_applied_once(cluster: Cluster) -> None:
    leader, _, _ = await begin(cluster)
    apis, process = Apis(cluster), cluster.loop.new_process("client")
    client, other = SimulatedClient(apis, process), SimulatedClient(apis, cluster.loop.outside)
    await run_in(process, client.put("key", "first"))
    cluster.network.cut.add((leader.raft_address, process.name))
    writes = asyncio.gather(*(run_in(process, client.put(key, "old")) for key in ("key", "another")))
    while await other.get("key") != b"old":
        pass
    await other.put("key", "new")
    assert not writes.done()
    await writes
    assert await other.get("key") == b"new"


async def second_restore_repeats_no_revision(cluster: Cluster) -> None:
    leader, _, _ = await begin(cluster)
    await put(cluster, leader, 1)
    disasters = Disasters()
    await disasters.back_up(cluster, leader)
    for _ in range(2):
        cluster = await disasters.replace(cluster, Disaster.RESTORE)


DIRECTED: dict[str, Story] = {
    "votes twice in a term": restarted_voter_elects_no_second_leader,
    "votes for candidates whose log is behind": candidate_that_lacks_an_entry_does_not_win,
    "confirms reads without a quorum": deposed_leader_reads_nothing_old,
    "confirms a read by a round that was under way": late_answers_confirm_no_later_read,
    "takes any follower that reads for a majority": late_answers_confirm_no_later_read,
    "goes on counting a removed member": removed_members_do_not_count,
    "changes the membership before the last change is applied": membership_changes_wait_for_one_another,
    "founds a cluster while others of its list are silent": first_node_without_its_disk_founds_no_second_cluster,
    "forgets its vote in a restart": restarted_voter_elects_no_second_leader,
    "takes entries from leaders of earlier terms": late_entry_of_a_deposed_leader_is_ignored,
    "cuts off entries that match": late_message_cuts_off_no_newer_entry,
    "confirms reads before the first commit of its term": new_leader_reads_no_older_state,
    "syncs again after a failed fsync": node_stops_after_a_failed_fsync,
    "uses segments again before their entries are cut off": power_loss_during_a_cut_loses_no_entry,
    "does not ask the old voters of a joint configuration": joint_configuration_needs_its_old_voters,
    "takes forgotten clients for new ones": write_of_a_forgotten_client_is_not_repeated,
    "counts a lease from the answer": late_answers_prolong_no_lease_of_a_leader,
    "answers by its leader's lease while it hands over": leader_that_hands_over_has_no_lease,
    "forgets in a restart what it has promised a leader": restarted_followers_keep_their_promise,
    "retries a write of a batch under a new request id": batch_without_an_answer_is_applied_once,
    "raises the revision by the same step in each restore": second_restore_repeats_no_revision,
    **KEYSPACE_DIRECTED,
    **LATE_DIRECTED,
    **SLOW_LINK_DIRECTED,
}
"""By the mistake that each shows."""
