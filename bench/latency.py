"""One call after another, as programs make them that coordinate: on this machine as it is, and with delays."""

from collections.abc import Callable, Sequence
from contextlib import ExitStack
from functools import partial
from statistics import median
from typing import Final, NamedTuple

from bench import recipes, slow_disks
from bench.calls import LoadFailed
from bench.lean import Client, Operation
from bench.machine import fsync_ms
from bench.plan import Bench
from bench.race import Delays, Racer, racers
from bench.results import CPU, P50, THROUGHPUT, Measure, Sample
from bench.turns import Turn, take_turns
from meteora.pb.etcd.rpc_pb2 import PutRequest

PART: Final = "one call after another"
DELAYED_PART: Final = "with delays"
DELAYS: Final = Delays(round_trip_seconds=0.001, write_seconds=0.002)

WARM_UP_PUTS: Final = 320
"""Meteora's first log file is sparse, so each of its 255 writes commits the file system's journal."""


class Load(NamedTuple):
    """A recipe, and whether its latency or its rate counts."""

    measure: Measure
    prepare: Callable[[Client], list[Operation]]


LEADER_PUT: Final = "lone put at the leader"
FOLLOWER_PUT: Final = "lone put at a follower"
EVENT: Final = "event at a follower"
MUTEX: Final = "Go's mutex, 20 sessions"
LOCK_SERVICE: Final = "Lock service, 20 sessions"
QUEUES: Final = "jobs through 4 queues"

LOADS: Final = {
    LEADER_PUT: Load(P50, partial(recipes.puts, 0)),
    FOLLOWER_PUT: Load(P50, partial(recipes.puts, -1)),
    EVENT: Load(P50, recipes.events),
    MUTEX: Load(THROUGHPUT, recipes.mutex),
    "Go's mutex, 3 sessions": Load(THROUGHPUT, partial(recipes.mutex, sessions=3)),
    LOCK_SERVICE: Load(THROUGHPUT, recipes.lock_service),
    QUEUES: Load(THROUGHPUT, recipes.queues),
}


def run(bench: Bench) -> None:
    """Measure on the loopback interface and the machine's disk."""
    with racers(bench) as systems:
        _race(bench, PART, systems)


def run_delayed(bench: Bench) -> None:
    """Measure with slow links between all nodes and to the client, and a slow disk for each node."""
    if not slow_disks.are_possible():
        bench.say(f"{DELAYED_PART}: skipped, because slow disks need root, FUSE and loop devices")
        return
    with racers(bench, DELAYS) as systems:
        fsync = fsync_ms(next(iter(systems.values())).folder / "1", preallocated=True)
        bench.results.machine["fdatasync of 4 KiB overwritten, on a slow disk"] = f"{fsync:.2f} ms"
        _race(bench, DELAYED_PART, systems)


def _race(bench: Bench, part: str, systems: dict[str, Racer]) -> None:
    for racer in systems.values():
        with Client(racer.addresses(), racer.certificates) as client:
            for _ in range(WARM_UP_PUTS):
                client.ask(recipes.PUT, PutRequest(key=b"lone"))
    for name, load in LOADS.items():
        bench.say(f"{part}: {name}")
        # A median needs less time than the rate of a contended lock.
        seconds = bench.plan.seconds / (3 if load.measure is P50 else 1)
        with ExitStack() as clients:
            turns: dict[str, Turn] = {}
            for system, racer in systems.items():
                client = clients.enter_context(Client(racer.addresses(), racer.certificates))
                operations = load.prepare(client)
                client.repeat(bench.plan.warm_up_seconds / 10, operations)
                turns[system] = partial(_turn, name, racer, client, operations, seconds)
            bench.record(part, take_turns(turns, bench.plan.rounds, bench.say))


def _turn(name: str, racer: Racer, client: Client, operations: Sequence[Operation], seconds: float) -> Sample:
    cpu_before, measure = racer.cpu_seconds(), LOADS[name].measure
    (latencies,) = client.repeat(seconds, operations)
    if not latencies:
        raise LoadFailed(f"{name}: nothing was done in {seconds:g} s")
    # Each task has one more operation under way at the end.
    cpu_seconds = (racer.cpu_seconds() - cpu_before) / (len(latencies) + len(operations))
    figure = median(latencies) * 1000 if measure is P50 else len(latencies) / seconds
    return {(name, measure): figure, (name, CPU): cpu_seconds * 1e6}
