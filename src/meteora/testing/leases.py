"""The lease scenario: under faults, no lease may expire early, and every abandoned lease must expire.

Owners send requests to random machines, with a bias toward stale leaders. Each successful grant or renewal guarantees
that the lease, unless revoked, lasts for its full TTL from the time of the request, reduced by the maximum clock skew.
Most renewals set `is_routine`, so nodes may batch them. Groups of leases are revoked together, so their entries can
share fsyncs.
"""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from itertools import compress
from typing import Final, TypeVar

from meteora.errors import RequestError
from meteora.node.requests.keyspace_changes import seen
from meteora.state.keyspace.effects import Refusal
from meteora.state.keyspace.records import ATTACHED, LATEST, LEASES
from meteora.state.keyspace.transaction import Put, alone
from meteora.testing.api import Apis, node_of
from meteora.testing.cluster import Cluster, Machine
from meteora.testing.faults import Nemesis
from meteora.testing.invariants import Violation
from meteora.testing.machine_faults import CHANGED_CLOCK_SKEW
from meteora.testing.network import ConnectionRefused
from meteora.testing.outages import Outages
from meteora.testing.simulation import Story

OWNERS: Final = 6
GROUP: Final = 4
"""Number of leases that are revoked together."""
TTLS: Final = (2, 3, 5, 10)
"""Choices for a lease's TTL in seconds."""

FAULTS: Final = (
    "kill",
    "lose power",
    "leave behind",
    "topple",
    "restart",
    "pause",
    "suspend",
    "change clock",
    "cut one way",
    "flap",
    "isolate",
    "split",
    "worsen network",
    "slow disk",
    "hand over",
)

FAULT_SECONDS: Final = 3.0
"""Mean seconds between faults. With more frequent faults, the cluster rarely has a leader to grant leases."""

DEPOSED_SECONDS: Final = 4.0
"""Seconds that a leader stays partitioned, and minimum seconds between two such partitions."""

CALL_SECONDS: Final = 2.0
POLL_SECONDS: Final = 0.02
ASK_SECONDS: Final = 0.05
"""Seconds between rounds of renewals at a stale leader. Regular owners rarely hit that short window."""
TIMEOUT_SECONDS: Final = 30.0
"""Base timeout in seconds for progress in a healthy cluster."""

T = TypeVar("T")


def lease_story(seconds: float) -> Story:
    """Return the lease scenario with `seconds` of faults."""

    async def run_story(cluster: Cluster) -> None:
        await wait_for_all_voters(cluster)
        owners = Owners(cluster)
        # The TTL guarantees allow only for `cluster.clock_skew`.
        faults = [each for each in FAULTS if each != "change clock" or cluster.clock_skew >= CHANGED_CLOCK_SKEW]
        nemesis = Nemesis(cluster, faults, FAULT_SECONDS)
        await asyncio.gather(owners.run(seconds), nemesis.run_for(seconds), _depose(cluster, seconds))
        nemesis.heal()
        timeout_seconds = TIMEOUT_SECONDS + 2 * max(TTLS) / (1 - cluster.clock_skew)
        await _until(owners.are_all_expired, "the expiry of all leases", cluster, timeout_seconds)

    return Story(run_story, machines=3, snapshot_catchup_entries=1)


async def _depose(cluster: Cluster, seconds: float) -> None:
    """Repeatedly make the leader stale with a partition and a slow clock, unless lease reads are on."""
    # Lease reads do not tolerate this much clock skew.
    end = 0.0 if cluster.lease_reads else cluster.loop.now + seconds
    while cluster.loop.now < end:
        await asyncio.sleep(DEPOSED_SECONDS)
        leader = cluster.leader()
        if leader is None or leader.process is None:
            continue
        process = leader.process
        process.set_clock_rate(0.4)
        await Outages(cluster).cut_off(leader, DEPOSED_SECONDS)
        process.set_clock_rate(1.0)


async def wait_for_all_voters(cluster: Cluster) -> None:
    """Wait until all machines are voters."""
    await _until(lambda: len(_voters(cluster)) == len(cluster.machines), "the promotion of all learners", cluster)


def _voters(cluster: Cluster) -> frozenset[int]:
    leader = cluster.leader()
    return frozenset() if leader is None else leader.configuration.voters


async def _until(
    holds: Callable[[], bool], what: str, cluster: Cluster, timeout_seconds: float = TIMEOUT_SECONDS
) -> None:
    give_up_at = cluster.loop.now + timeout_seconds
    while not holds():
        if cluster.loop.now > give_up_at:
            raise Violation(f"leases: {what} did not happen within {timeout_seconds:g} s without faults")
        await asyncio.sleep(POLL_SECONDS)


class Owners:
    """Clients that own leases, and the lifetimes guaranteed to them."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._random = cluster.random
        self._is_over = False
        self._promised: dict[int, tuple[int, float]] = {}
        """For each lease, the index of its grant and the true time until which it must exist."""
        self._left: set[int] = set()
        """Leases whose owners stop renewing them, because they were chosen to probe a stale leader."""
        self._apis = Apis(cluster)
        self.renewals = 0
        """Number of acknowledged renewals of tracked leases."""

    async def run(self, seconds: float) -> None:
        """Grant, renew, abandon and revoke leases for `seconds`."""
        owners = [asyncio.ensure_future(self._own(number)) for number in range(OWNERS)]
        owners.append(asyncio.ensure_future(self._revoke_groups()))
        asking = asyncio.ensure_future(self._probe_stale_leaders())
        end = self._cluster.loop.now + seconds
        while self._cluster.loop.now < end:
            await asyncio.sleep(POLL_SECONDS)
            self._check_invariant()
        self._is_over = True
        await asyncio.gather(asking, *owners)

    def are_all_expired(self) -> bool:
        """Return whether all machines are running, and none stores a lease or an attached key."""
        self._check_invariant()
        prefixes = (LEASES, ATTACHED, LATEST + b"owned")
        machines = self._cluster.running()
        return len(machines) == len(self._cluster.machines) and not any(
            key.startswith(prefixes) for machine in machines for key in machine.state
        )

    def _check_invariant(self) -> None:
        """Raise `Violation` if a lease has expired early."""
        now = self._cluster.loop.now
        self._promised = {lease: promise for lease, promise in self._promised.items() if promise[1] > now}
        for machine in self._cluster.running():
            state = machine.state_machine
            for lease, (granted_at, until) in self._promised.items():
                if state.applied_index >= granted_at and lease not in state.leases:
                    raise Violation(f"leases last their TTL: {lease} expired {until - now:.3f} s early")

    async def _probe_stale_leaders(self) -> None:
        while not self._is_over:
            await asyncio.sleep(ASK_SECONDS)
            if len(self._leaders()) > 1:
                self._left.update(self._promised)
                await asyncio.gather(*map(self._renew_soon, self._promised))

    async def _renew_soon(self, lease: int) -> None:
        """Renew after a short random delay, so that a node may queue the renewal behind another one."""
        await asyncio.sleep(self._random.uniform(0, ASK_SECONDS))
        await self._renew(lease)

    def _leaders(self) -> list[Machine]:
        """Return all machines that consider themselves the leader, lowest term first."""
        leaders = [machine for machine in self._cluster.running() if machine.is_leader]
        return sorted(leaders, key=lambda each: each.term)

    async def _own(self, number: int) -> None:
        while not self._is_over:
            ttl_seconds = self._random.choice(TTLS)
            lease = self._random.getrandbits(62) + 1
            await asyncio.sleep(POLL_SECONDS)
            if not await self._grant(lease, ttl_seconds):
                continue
            await self._put(b"owned%d" % number, lease)
            for _ in range(self._random.randrange(8)):
                await asyncio.sleep(ttl_seconds * self._random.uniform(0, 0.9))
                if lease in self._left or not await self._renew(lease):
                    break

    async def _revoke_groups(self) -> None:
        while not self._is_over:
            await asyncio.sleep(self._random.random())
            leases = [self._random.getrandbits(62) + 1 for _ in range(GROUP)]
            await asyncio.gather(*(self._grant(lease, max(TTLS)) for lease in leases))
            await asyncio.gather(*map(self._renew_soon, leases))
            for lease in leases:
                self._promised.pop(lease, None)
            revoked = await self._ask(partial(_attach_and_revoke, leases))
            await asyncio.gather(*map(self._ensure_revoked, revoked or ()))

    async def _ensure_revoked(self, lease: int) -> None:
        if await self._ask(lambda machine: self._apis.of(machine).leases.renew(lease, _soon(), is_routine=True)):
            raise Violation(f"revoked leases stay revoked: {lease} was renewed")

    # Requests

    async def _grant(self, lease: int, ttl_seconds: int) -> bool:
        sent_at = self._cluster.loop.now

        async def grant(machine: Machine) -> int:
            node = node_of(machine)
            return (await node.keyspace.grant_lease(lease, ttl_seconds, _soon())).index

        granted_at = await self._ask(grant)
        if granted_at is not None:
            self._promised[lease] = granted_at, self._end_of(sent_at, ttl_seconds)
        return granted_at is not None

    async def _put(self, key: bytes, lease: int) -> None:
        async def put(machine: Machine) -> object:
            return (seen(await node_of(machine).keyspace.transact(alone(Put(key, b"", lease)), _soon()))).effect

        if await self._ask(put) is Refusal.NO_LEASE:
            self._ensure_over(lease)

    async def _renew(self, lease: int) -> bool:
        """Renew a lease, and return whether it may still exist."""
        sent_at = self._cluster.loop.now
        is_routine = self._random.random() < 0.8
        newest_term = max((leader.term for leader in self._leaders()), default=0)

        async def renew(machine: Machine) -> int:
            ttl_seconds = await self._apis.of(machine).leases.renew(lease, _soon(), is_routine=is_routine)
            if ttl_seconds and machine.is_leader and machine.term < newest_term:
                # An ordinary exception in this process would only look like a lost response.
                what = f"a leader of term {machine.term} renewed a lease in term {newest_term}"
                self._cluster.invariants.fail("leases last their TTL", what)
            return ttl_seconds

        ttl_seconds = await self._ask(renew)
        if ttl_seconds == 0:
            self._ensure_over(lease)
        elif ttl_seconds is not None and lease in self._promised:
            self.renewals += 1
            granted_at, until = self._promised[lease]
            self._promised[lease] = granted_at, max(until, self._end_of(sent_at, ttl_seconds))
        return ttl_seconds != 0

    def _end_of(self, sent_at: float, ttl_seconds: int) -> float:
        return sent_at + ttl_seconds / (1 + self._cluster.clock_skew)

    def _ensure_over(self, lease: int) -> None:
        """Raise `Violation` if a lease that was reported as expired must still exist."""
        _, until = self._promised.get(lease, (0, 0.0))
        if until > self._cluster.loop.now:
            raise Violation(f"leases last their TTL: {lease} was reported as expired too early")

    async def _ask(self, serve: Callable[[Machine], Awaitable[T]]) -> T | None:
        """Call a machine, preferring a stale leader. Return the result, or None if the call fails."""
        cluster = self._cluster
        leaders = self._leaders()
        machine = self._random.choice(list(cluster.machines.values()))
        if len(leaders) > 1 or (leaders and self._random.random() < 0.5):
            machine = leaders[0]
        try:
            return await cluster.call(cluster.loop.outside, "owner", machine.raft_address, serve, CALL_SECONDS)
        except (ConnectionRefused, TimeoutError, RequestError):
            return None


async def _attach_and_revoke(leases: list[int], machine: Machine) -> list[int]:
    """Submit a put and a revocation for each lease, all concurrently. Return the revoked leases."""
    keyspace = node_of(machine).keyspace

    async def end(lease: int) -> bool:
        keyspace.transact(alone(Put(b"owned%d" % lease, b"", lease)), _soon())
        return (await keyspace.revoke_lease(lease, _soon())).effect is not Refusal.NO_LEASE

    return list(compress(leases, await asyncio.gather(*map(end, leases))))


def _soon() -> float:
    return asyncio.get_running_loop().time() + CALL_SECONDS
