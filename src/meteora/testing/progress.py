"""Liveness checks: the progress that a cluster must make after the faults, without operator action."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final, NamedTuple

from meteora.state.keyspace.store import SWEEP_KEY
from meteora.testing.api import Apis
from meteora.testing.api_clients import run_in
from meteora.testing.application import Application
from meteora.testing.cluster import Cluster
from meteora.testing.invariants import Violation

RECOVERY_SECONDS: Final = 60.0
"""Seconds allowed for joins, elections and catching up."""

FREEING_SECONDS: Final = 20.0
"""Seconds allowed for a store to free space after a delete, and again for the final put."""

SHORT_LEASE_SECONDS: Final = 10
"""Maximum TTL, in seconds, of the leases whose expiry a run waits for."""

POLL_SECONDS: Final = 0.1

QUIET_SECONDS: Final = 2.0
"""Seconds for which an idle cluster must write nothing."""

IDLE_STEPS: Final = 150
"""Base number of callbacks allowed per second and node in an idle cluster, for ticks and heartbeats."""

IDLE_STEPS_PER_PEER: Final = 4
"""Additional callbacks per second for each peer, whose staleness check needs a heartbeat round."""


async def until(cluster: Cluster, holds: Callable[[], bool], what: str, seconds: float = RECOVERY_SECONDS) -> None:
    """Wait for a condition. Raise `Violation` if it does not hold in time."""
    give_up_at = cluster.loop.now + seconds
    while not holds():
        if cluster.loop.now > give_up_at:
            raise Violation(f"progress: no {what} within {seconds:g} s without faults; {cluster.describe()}")
        await asyncio.sleep(POLL_SECONDS)


async def finish(cluster: Cluster, work: Awaitable[None], what: str, seconds: float = RECOVERY_SECONDS) -> None:
    """Wait for `work`. Raise `Violation` if it does not finish within `seconds`."""
    working = asyncio.ensure_future(work)
    await until(cluster, working.done, what, seconds)
    working.result()


async def check_puts(cluster: Cluster, application: Application) -> None:
    """Check that the application's puts work. If space is limited, first fill the store and free it."""
    process = application.process
    if cluster.conditions.space_bytes:
        await finish(cluster, run_in(process, application.delete_all()), "delete")
        await until(cluster, lambda: _has_space(cluster), "free space after a delete", FREEING_SECONDS)
        await finish(cluster, run_in(process, application.fill_and_free()), "full store")
        await until(cluster, lambda: _has_space(cluster), "free space in an emptied store", FREEING_SECONDS)
    await finish(cluster, run_in(process, application.put_until_done()), "put", FREEING_SECONDS)


def _has_space(cluster: Cluster) -> bool:
    spaces = [machine.node.disk_space for machine in cluster.machines.values() if machine.node is not None]
    return not any(each.alarms or each.usage.stored_bytes > cluster.conditions.space_bytes > 0 for each in spaces)


async def check_idle(apis: Apis) -> None:
    """Check that short leases expire, background work finishes, and the cluster and its clients go idle."""
    cluster = apis.cluster

    def have_leases_ended() -> bool:
        leases = (lease for machine in cluster.running() for lease in machine.state_machine.leases.values())
        return all(lease.ttl_seconds > SHORT_LEASE_SECONDS for lease in leases)

    await until(cluster, have_leases_ended, "expiry of abandoned leases", 3 * SHORT_LEASE_SECONDS)
    await until(cluster, lambda: all(SWEEP_KEY not in each.state for each in cluster.running()), "end of the sweep")
    give_up_at = cluster.loop.now + RECOVERY_SECONDS
    while True:
        before, steps = _activity(apis), cluster.loop.steps
        await asyncio.sleep(QUIET_SECONDS)
        after, steps = _activity(apis), cluster.loop.steps - steps
        nodes = len(cluster.running())
        if after == before and steps <= (IDLE_STEPS + IDLE_STEPS_PER_PEER * (nodes - 1)) * QUIET_SECONDS * nodes:
            return
        if cluster.loop.now > give_up_at:
            raise Violation(
                f"an idle cluster goes quiet: {steps} callbacks ran, and the counters went from {before} to {after}"
            )


class _Activity(NamedTuple):
    """Counters that stay constant in an idle cluster."""

    entries: int
    disk_steps: int
    requests: int


def _activity(apis: Apis) -> _Activity:
    cluster = apis.cluster
    disk_steps = sum(machine.disk.steps for machine in cluster.running())
    return _Activity(cluster.invariants.committed_index, disk_steps, apis.requests)
