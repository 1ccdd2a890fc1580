"""Puts and linearizable gets in closed loops: at the peak, one at a time, and with more keys, connections and nodes.

Both systems get the same bytes, because the requests of both APIs have the key as field 1 and the value as field 2.
"""

import time
from collections.abc import Iterable, Sequence
from functools import partial
from random import Random
from typing import Final

from bench.calls import Call, Caller, LoadFailed, Shape, call_all, numbered_key
from bench.figures import percentile
from bench.plan import LONE, PEAK, Bench, named_nodes
from bench.results import MEMORY, P50, P99, P999, THROUGHPUT, Measure, Sample
from bench.systems import SYSTEMS, Cluster, follower_address, leader_address, memory_mib, running
from bench.turns import take_turns
from meteora.pb.etcd.rpc_pb2 import PutRequest

VALUE_BYTES: Final = 64

MAX_LOAD_BYTES: Final = 256 << 20
"""Memory for the calls of one load, which are encoded before it. A load ends early if it needs more."""

CALL_BYTES: Final = 1_024
"""Memory that a call and its answer take beside the value."""

FOLLOWER_GET: Final = "get through a follower"


def run(bench: Bench) -> None:
    """Measure each size of cluster with each size of values."""
    for nodes in bench.plan.nodes:
        loads = [("put", PEAK), ("get", PEAK), *[(FOLLOWER_GET, PEAK)] * (nodes > 1), ("put", LONE), ("get", LONE)]
        for value_bytes in bench.plan.value_sizes_bytes:
            rounds = bench.plan.rounds if value_bytes == VALUE_BYTES else 0
            _compare(bench, "throughput", nodes, loads, value_bytes=value_bytes, rounds=rounds)


def run_keys(bench: Bench) -> None:
    """Measure one node with ever more keys."""
    for keys in bench.plan.growing_keys:
        _compare(bench, "more keys", 1, [("get", PEAK), ("put", PEAK)], keys=keys)


def run_connections(bench: Bench) -> None:
    """Measure the largest cluster with ever more connections, each with one request at a time."""
    loads = [("put", Shape(connections=count, streams=1)) for count in bench.plan.growing_connections]
    _compare(bench, "more connections", max(bench.plan.nodes), loads)


def run_nodes(bench: Bench) -> None:
    """Measure ever more nodes, all on this machine."""
    for nodes in bench.plan.growing_nodes:
        _compare(bench, "more nodes", nodes, [("put", PEAK), ("get", PEAK)])


def _compare(
    bench: Bench,
    part: str,
    nodes: int,
    loads: Sequence[tuple[str, Shape]],
    *,
    value_bytes: int = VALUE_BYTES,
    keys: int = 0,
    rounds: int = 0,
) -> None:
    """Run the loads on each system in turns. Without `keys` and `rounds`, the plan's keys and long rounds count."""
    keys = keys or bench.plan.keys
    setting = f"{named_nodes(nodes)}, {keys} keys of {value_bytes} B"
    bench.say(f"{part}: {setting}")

    def turn(system: str) -> Sample:
        with running(system, nodes, bench.folder) as cluster:
            sample = {(f"idle, {setting}", MEMORY): memory_mib(cluster)}
            fill(cluster, keys, value_bytes)
            for what, shape in loads:
                figures = _Load(cluster, what, shape, keys, value_bytes).measure(bench)
                sample |= {(f"{what}, {setting}, {shape}", measure): value for measure, value in figures.items()}
            return sample | {(f"after the load, {setting}", MEMORY): memory_mib(cluster)}

    turns = {system: partial(turn, system) for system in SYSTEMS}
    bench.record(part, take_turns(turns, rounds or bench.plan.long_rounds, bench.say))


def fill(cluster: Cluster, keys: int, value_bytes: int) -> None:
    """Write each key once. Raises `LoadFailed`."""
    load = _Load(cluster, "put", PEAK, keys, value_bytes)
    for first in range(0, keys, load.max_calls):
        call_all(load.address, PEAK, load.calls(range(keys)[first : first + load.max_calls]))


class _Load:
    """Puts of random bytes, or gets, with the same keys and values in every run."""

    def __init__(self, cluster: Cluster, what: str, shape: Shape, keys: int, value_bytes: int) -> None:
        self.address = follower_address(cluster) if what == FOLLOWER_GET else leader_address(cluster)
        self.max_calls = MAX_LOAD_BYTES // (CALL_BYTES + value_bytes)
        self._path = cluster.put_path if what == "put" else cluster.get_path
        self._sent_bytes, self._read_bytes = (value_bytes, 0) if what == "put" else (0, value_bytes)
        self._shape, self._keys, self._random = shape, keys, Random(what)

    def calls(self, numbers: Iterable[int]) -> list[Call]:
        """Return a call for each number of a key."""
        requests = (PutRequest(key=numbered_key(n), value=self._random.randbytes(self._sent_bytes)) for n in numbers)
        return [Call(self._path, request.SerializeToString()) for request in requests]

    def measure(self, bench: Bench) -> dict[Measure, float]:
        """Return throughput and latencies. The warm-up finds out how many calls fill the plan's time."""
        count, seconds = self._shape.connections * self._shape.streams, 0.0
        while seconds < bench.plan.warm_up_seconds / 2 and count < self.max_calls / 2:
            count *= 2
            seconds, _ = self._run(count)
        wanted = round(count * bench.plan.seconds / seconds) if seconds else count
        seconds, latencies = self._run(min(max(wanted, 1), self.max_calls))
        percents = {P50: 50.0, P99: 99.0, P999: 99.9}
        figures = {measure: 1000 * percentile(latencies, percent) for measure, percent in percents.items()}
        return {THROUGHPUT: len(latencies) / seconds, **figures}

    def _run(self, count: int) -> tuple[float, list[float]]:
        """Return the seconds of all calls and of each, ascending. One more call opens each connection before."""
        calls = self.calls(self._random.choices(range(self._keys), k=self._shape.connections + count))
        with Caller(self.address, self._shape, calls) as caller:
            caller.make(self._shape.connections)
            began = time.monotonic()
            latencies = caller.make(count)
            seconds = time.monotonic() - began
            if min(map(len, caller.replies())) < self._read_bytes:
                raise LoadFailed("a get has not found its value")
        return seconds, sorted(latencies)
