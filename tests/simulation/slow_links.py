"""Stories about links with little bandwidth and about lost proposals, and the mistakes that they show."""

import asyncio
from contextlib import suppress
from dataclasses import replace

from meteora.errors import RequestError
from meteora.node.lease import leases
from meteora.node.loop import MainLoop
from meteora.node.requests.barriers import Barriers
from meteora.node.requests.writes import MAX_IN_FLIGHT_BYTES, PendingWrites
from meteora.raft import Settings
from meteora.raft.progress import Progress
from meteora.state.command import CommandKind
from meteora.testing import network
from meteora.testing.api import node_of
from meteora.testing.cluster import Cluster, Machine
from tests.simulation.keyspace_directed import TTL_SECONDS, grant, renew
from tests.simulation.patches import Mutant, instead
from tests.simulation.telling import Story, begin, cut_off
from tests.simulation.waiting import PATIENCE_SECONDS, ask, until

RATE = 10_000
"""Bytes a second."""


async def begin_slow(cluster: Cluster, rate: int = RATE) -> tuple[Machine, Machine, Machine]:
    """Return three machines with the default limits, the leader first."""
    machines = await begin(cluster)
    for each in machines:
        each.flush_bytes = 1 << 30
        each._core.settings = replace(Settings(), lease_reads=cluster.lease_reads)
    cluster.network.bytes_per_second, cluster.network.sent_bytes = rate, 0
    return machines


async def write(cluster: Cluster, machine: Machine, size_bytes: int, seconds: float = PATIENCE_SECONDS) -> None:
    await ask(cluster, machine, lambda each: each.write_anonymously(CommandKind.PUT, b"k", bytes(size_bytes), seconds))


async def slow_writes_cross_each_link_once(cluster: Cluster) -> None:
    leader, follower, _ = await begin_slow(cluster)
    await asyncio.gather(*(write(cluster, each, 2 * RATE) for each in 3 * [leader, follower]), return_exceptions=True)
    assert cluster.network.sent_bytes // (2 * RATE) == 3 * 2 + 3 * 3


async def slow_writes_cause_no_election(cluster: Cluster) -> None:
    leader, *followers = await begin_slow(cluster)
    term = leader.term
    await asyncio.gather(*(write(cluster, each, 5 * RATE) for each in followers), return_exceptions=True)
    assert (cluster.leader(), leader.term) == (leader, term)


async def returning_member_gets_a_slow_entry_once(cluster: Cluster) -> None:
    leader, _, late = await begin_slow(cluster)
    cut_off(cluster, late)
    await write(cluster, leader, 5 * RATE)
    await until(lambda: late.node_id not in leader.connected_peers(), "the stream has ended")
    cluster.network.cut.clear()
    cluster.network.sent_bytes = 0
    await until(lambda: late.log.applied == leader.log.last_index, "the member has caught up")
    assert cluster.network.sent_bytes < 1.1 * 5 * RATE


async def dropped_writes_are_resent_beside_others(cluster: Cluster) -> None:
    """A leader with too many uncommitted bytes drops proposals without a reply."""
    leader, follower, _ = await begin_slow(cluster)
    usual = leader._core.settings
    first = asyncio.ensure_future(write(cluster, leader, RATE))
    await asyncio.sleep(0.1)
    leader._core.settings = replace(usual, max_uncommitted_bytes=1)
    dropped = asyncio.gather(*(write(cluster, each, 100, 3.0) for each in (leader, follower)), return_exceptions=True)
    await first
    leader._core.settings = usual
    while not dropped.done():
        await write(cluster, follower, 100)
    assert dropped.result() == [None, None]


async def write_is_resent_at_once_after_a_broken_stream(cluster: Cluster) -> None:
    leader, follower, _ = await begin_slow(cluster)
    writing = asyncio.gather(write(cluster, follower, RATE // 10, 0.9), return_exceptions=True)
    await asyncio.sleep(0.05)
    stream = node_of(follower)._main_loop._transport._streams[leader.node_id]
    cluster.loop.call_in(follower.process, 0.0, stream.end, stream._attempt)
    assert await writing == [None]


async def timeouts_build_no_backlog(cluster: Cluster) -> None:
    leader, _, _ = await begin_slow(cluster)
    for _ in range(8):
        with suppress(RequestError):
            await write(cluster, leader, MAX_IN_FLIGHT_BYTES // 4, 0.2)
    assert leader._core.role._uncommitted_bytes < 1.1 * MAX_IN_FLIGHT_BYTES


async def late_renewal_waits_for_no_slow_write(cluster: Cluster) -> None:
    leader, follower, _ = await begin_slow(cluster)
    await asyncio.sleep(TTL_SECONDS)
    await grant(cluster)
    writing = asyncio.ensure_future(write(cluster, leader, 2 * TTL_SECONDS * RATE))
    await asyncio.sleep(0.7 * TTL_SECONDS)
    answer = await renew(cluster, follower), writing.done()
    await writing
    assert answer == (TTL_SECONDS, False)


_sent = Progress.sent
_forget = PendingWrites._forget


def _forgets_its_probe(progress: Progress, count: int, size_bytes: int) -> None:
    _sent(progress, count, size_bytes)
    progress.has_probed = False


def _frees_the_window(writes: PendingWrites, write) -> None:
    _forget(writes, write)
    writes._in_flight_bytes = 0


_MISTAKES: dict[str, tuple[Story, Mutant]] = {
    "resends every late write": (
        slow_writes_cross_each_link_once,
        instead(PendingWrites, "has_in_flight", PendingWrites.resend),
    ),
    "resends no dropped write": (
        dropped_writes_are_resent_beside_others,
        instead(Barriers, "applied", lambda *_: None),
    ),
    "ignores a broken stream to the leader": (
        write_is_resent_at_once_after_a_broken_stream,
        instead(MainLoop, "unreachable", lambda loop, peer: loop.raw.unreachable(peer)),
    ),
    "sends heartbeats behind entries": (slow_writes_cause_no_election, instead(network, "BULK_KINDS", ())),
    "repeats the entries of a probe": (
        returning_member_gets_a_slow_entry_once,
        instead(Progress, "sent", _forgets_its_probe),
    ),
    "records the time of leases in a slow log": (
        late_renewal_waits_for_no_slow_write,
        instead(leases, "SLOW_LOG_SECONDS", PATIENCE_SECONDS),
    ),
    "forgets abandoned writes in flight": (
        timeouts_build_no_backlog,
        instead(PendingWrites, "_forget", _frees_the_window),
    ),
}

SLOW_LINK_DIRECTED = {name: story for name, (story, _) in _MISTAKES.items()}
SLOW_LINK_MUTANTS = {name: mutant for name, (_, mutant) in _MISTAKES.items()}
