"""A cluster of each system, all up at once, for turns that are too short to start one each time."""

import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from bench.certificates import Certificates
from bench.meteora_system import MeteoraCluster
from bench.plan import Bench, Plan
from bench.results import BASELINE
from bench.slow_disks import slow_disks
from bench.slow_links import SlowLinks
from bench.systems import SYSTEMS, Cluster, cpu_seconds, new_folder

SETTLED_CORES: Final = 0.05
"""Cores that a node takes at most when it has only its timers to serve."""

SAMPLE_SECONDS: Final = 0.5
MAX_SETTLE_SECONDS: Final = 60.0


class Delays(NamedTuple):
    """The seconds that a network and disks add."""

    round_trip_seconds: float
    write_seconds: float


class Racer(NamedTuple):
    """A cluster that serves with mutual TLS."""

    cluster: Cluster
    certificates: Certificates
    folder: Path
    """Has the data of all nodes."""

    def addresses(self) -> list[str]:
        """Return the addresses of the nodes, the leader's first."""
        leader = self.cluster.addresses[self.cluster.leader()]
        return sorted(self.cluster.addresses, key=lambda each: each != leader)

    def cpu_seconds(self) -> float:
        """Return the CPU time of all nodes together."""
        return cpu_seconds(self.cluster)


def makers(plan: Plan) -> dict[str, Callable[..., Cluster]]:
    """Return the constructors of the plan's systems by name."""
    found = {system: SYSTEMS[system] for system in plan.systems}
    if plan.baseline is not None:
        found[BASELINE] = partial(MeteoraCluster, package_folder=plan.baseline)
    return found


@contextmanager
def racers(bench: Bench, delays: Delays | None = None) -> Iterator[dict[str, Racer]]:
    """Yield the plan's systems by name. In the end they are stopped, and their data are gone."""
    nodes = max(bench.plan.nodes)
    with ExitStack() as running:
        folder = running.enter_context(new_folder(bench.folder))
        certificates, links = Certificates.made_in(folder), SlowLinks()
        systems = {}
        for system, make in makers(bench.plan).items():
            (folder / system).mkdir()
            outer_port = links.outer_port if delays else int
            cluster = make(nodes, folder / system, certificates=certificates, outer_port=outer_port)
            systems[system] = Racer(cluster, certificates, folder / system)
        if delays:
            running.enter_context(links.relaying(delays.round_trip_seconds / 2))
            disks = [folder / system / str(place + 1) for system in systems for place in range(nodes)]
            running.enter_context(slow_disks(disks, delays.write_seconds))
        for racer in systems.values():
            running.callback(racer.cluster.stop)
            racer.cluster.start()
        yield systems


def settle(clusters: Iterable[Cluster], quiet_samples: int = 3) -> None:
    """Wait until the work that a load has left is done, such as merges: it would slow the next load down.

    A node looks for such work once a second, so by default the quiet has to last longer.
    """
    clusters, quiet, ends_at = list(clusters), 0, time.monotonic() + MAX_SETTLE_SECONDS
    while quiet < quiet_samples:
        if time.monotonic() > ends_at:
            print(f"The nodes are still at work after {MAX_SETTLE_SECONDS:g} s. The run goes on.", flush=True)
            return
        limits = {each: cpu_seconds(each) + SETTLED_CORES * SAMPLE_SECONDS * len(each.nodes) for each in clusters}
        time.sleep(SAMPLE_SECONDS)
        quiet = quiet + 1 if all(cpu_seconds(each) < limit for each, limit in limits.items()) else 0
