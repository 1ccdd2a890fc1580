"""How long it takes to come back: a node that was killed after many writes, and a new member that has to get it all."""

from functools import partial
from typing import Final

from bench.calls import Call, LoadFailed, call_all, numbered_key
from bench.plan import LONE, Bench, named_nodes
from bench.results import DURATION, MEMORY, Sample
from bench.systems import SYSTEMS, Cluster, memory_mib, running
from bench.throughput import fill
from bench.turns import take_turns
from meteora.embedded.process import wait_until
from meteora.pb.etcd.rpc_pb2 import RangeRequest

RESTART_PART: Final = "restart"
CATCH_UP_PART: Final = "catch-up"

RESTART_VALUE_BYTES: Final = 64
CATCH_UP_VALUE_BYTES: Final = 64 * 1024
CATCH_UP_SECONDS: Final = 1200.0


def run_restart(bench: Bench) -> None:
    """One node, `kill -9` after the writes, and the time from its start until it answers a linearizable read."""
    bench.say(f"{RESTART_PART}: after {bench.plan.restart_keys} writes")
    turns = {system: partial(_restart_turn, bench, system) for system in SYSTEMS}
    bench.record(RESTART_PART, take_turns(turns, bench.plan.long_rounds, bench.say))


def run_catch_up(bench: Bench) -> None:
    """The time from the start of one more member until it has, on its own disk, what was written last before that."""
    bench.say(f"{CATCH_UP_PART}: {bench.plan.catch_up_bytes >> 20} MiB")
    turns = {system: partial(_catch_up_turn, bench, system) for system in SYSTEMS}
    bench.record(CATCH_UP_PART, take_turns(turns, bench.plan.long_rounds, bench.say))


def _restart_turn(bench: Bench, system: str) -> Sample:
    keys = bench.plan.restart_keys
    with running(system, 1, bench.folder) as cluster:
        fill(cluster, keys, RESTART_VALUE_BYTES)
        before = memory_mib(cluster)
        cluster.nodes[0].kill()
        cluster.nodes[0].start()
        seconds = wait_until(lambda: _answers(cluster, keys - 1), "it answers", CATCH_UP_SECONDS)
        return {
            (f"restart after {keys} writes", DURATION): seconds,
            (f"after {keys} writes", MEMORY): before,
            (f"after {keys} writes and a restart", MEMORY): memory_mib(cluster),
        }


def _answers(cluster: Cluster, number: int) -> bool:
    """Whether the first node answers a linearizable read of this key, and has it."""
    call = Call(cluster.get_path, RangeRequest(key=numbered_key(number)).SerializeToString())
    try:
        return len(call_all(cluster.addresses[0], LONE, [call])[0]) > RESTART_VALUE_BYTES
    except (LoadFailed, OSError):
        return False


def _catch_up_turn(bench: Bench, system: str) -> Sample:
    total = bench.plan.catch_up_bytes
    nodes = max(bench.plan.nodes)
    with running(system, nodes, bench.folder) as cluster:
        writes = max(8, total // CATCH_UP_VALUE_BYTES)
        fill(cluster, writes, CATCH_UP_VALUE_BYTES)
        cluster.put(b"last", b"written")
        place = cluster.add_node()
        seconds = wait_until(lambda: cluster.has_locally(place, b"last"), "it has caught up", CATCH_UP_SECONDS)
        load = f"a member more for {named_nodes(nodes)} with {total >> 20} MiB"
        return {(load, DURATION): seconds, (load, MEMORY): memory_mib(cluster)}
