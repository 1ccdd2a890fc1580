"""A quiet client, with one call after another, beside a client that keeps many puts open. Both ask the leader."""

import multiprocessing
import time
from collections.abc import Iterator
from contextlib import contextmanager
from ctypes import c_long
from functools import partial
from random import Random
from statistics import median
from typing import Final, NamedTuple

from bench.calls import SILENCE_SECONDS, LoadFailed, Shape
from bench.certificates import Certificates
from bench.lean import CallFailed, Channel, Client
from bench.plan import Bench
from bench.race import Racer, racers, settle
from bench.recipes import PUT, RANGE, grant
from bench.results import FAILURES, LONGEST, P50, THROUGHPUT, Measure, Sample
from bench.turns import take_turns
from meteora.embedded.process import wait_until
from meteora.pb.etcd import rpc_pb2 as etcd

PART: Final = "floods"
CALLS: Final = ("get", "put", "renewal")
ALL_CALLS: Final = "calls"
QUIET_DEADLINE_SECONDS: Final = 5.0


class Flood(NamedTuple):
    """Puts of one key."""

    shape: Shape
    value_bytes: int


FLOODS: Final = {
    "16,384 small puts": Flood(Shape(connections=8, streams=2_048), 64),
    "256 puts of 500 KiB": Flood(Shape(connections=4, streams=64), 500 << 10),
}


def beside(call: str, flood: str) -> str:
    """Return the name of a quiet call's load."""
    return f"quiet {call} beside {flood}"


def run(bench: Bench) -> None:
    """Measure the quiet client's calls, and the rate of the puts that the flood gets through."""
    with racers(bench) as systems:
        clusters = [each.cluster for each in systems.values()]

        def turn(racer: Racer, name: str) -> Sample:
            settle(clusters, quiet_samples=1)
            _compact(racer)
            settle(clusters)
            return _turn(bench, racer, name)

        for name in FLOODS:
            bench.say(f"{PART}: {name}")
            turns = {system: partial(turn, racer, name) for system, racer in systems.items()}
            bench.record(PART, take_turns(turns, bench.plan.rounds, bench.say))


def _turn(bench: Bench, racer: Racer, name: str) -> Sample:
    leader = racer.addresses()[0]
    with Client([leader], racer.certificates) as client:
        quiet = _Quiet(client)
        with _flooding(leader, racer.certificates, FLOODS[name]) as answered:
            time.sleep(bench.plan.warm_up_seconds)
            began_at, before = time.monotonic(), answered.value
            # A flood is answered in waves, so it gets more time. It lasts until the last quiet call has ended.
            client.repeat(2 * bench.plan.seconds, [quiet.call_each])
            rate = (answered.value - before) / (time.monotonic() - began_at)
    sample: dict[tuple[str, Measure], float] = {(name, THROUGHPUT): rate}
    sample |= {(beside(call, name), P50): median(seconds) * 1000 for call, seconds in quiet.latencies.items()}
    sample[beside(ALL_CALLS, name), LONGEST] = max(map(max, quiet.latencies.values())) * 1000
    return sample | {(beside(ALL_CALLS, name), FAILURES): quiet.failures}


def _compact(racer: Racer) -> None:
    """Remove the history of earlier floods, which would fill the quota."""
    with Client(racer.addresses()[:1], racer.certificates) as client:
        revision = etcd.PutResponse.FromString(client.ask(PUT, etcd.PutRequest(key=b"quiet"))).header.revision
        client.ask("/etcdserverpb.KV/Compact", etcd.CompactionRequest(revision=revision))


class _Quiet:
    """The quiet client. A call that fails counts with the time that it took."""

    def __init__(self, client: Client) -> None:
        self._channel = client.channels[0]
        self._requests = (
            (RANGE, etcd.RangeRequest(key=b"quiet")),
            (PUT, etcd.PutRequest(key=b"quiet", value=b"1")),
            ("/etcdserverpb.Lease/LeaseKeepAlive", etcd.LeaseKeepAliveRequest(ID=grant(client))),
        )
        self.latencies = {call: list[float]() for call in CALLS}
        self.failures = 0

    async def call_each(self) -> None:
        for latencies, (path, request) in zip(self.latencies.values(), self._requests, strict=True):
            began_at = time.monotonic()
            try:
                await self._channel.call(path, request, QUIET_DEADLINE_SECONDS)
            except CallFailed:
                self.failures += 1
            latencies.append(time.monotonic() - began_at)


@contextmanager
def _flooding(address: str, certificates: Certificates, flood: Flood) -> Iterator[c_long]:
    """Flood a node from another process. Yield the count of its successful puts, once one has ended."""
    context = multiprocessing.get_context("spawn")
    answered = context.RawValue(c_long, -1)
    process = context.Process(target=_flood, args=(address, certificates, flood, answered))
    process.start()
    try:
        wait_until(lambda: answered.value >= 0 or not process.is_alive(), "the flood begins", 2 * SILENCE_SECONDS)
        yield answered
        if not process.is_alive():
            raise LoadFailed("the flood has failed, and has printed why")
    finally:
        process.kill()
        process.join()


def _flood(address: str, certificates: Certificates, flood: Flood, answered: c_long) -> None:
    request = etcd.PutRequest(key=b"flood", value=Random(0).randbytes(flood.value_bytes))

    async def greet(channel: Channel) -> None:
        """Learn the server's limit of streams."""
        await channel.call(RANGE, etcd.RangeRequest(key=b"quiet"))

    async def put(channel: Channel) -> None:
        while True:
            try:
                await channel.call(PUT, request)
                answered.value += 1
            except CallFailed:
                answered.value = max(answered.value, 0)

    with Client([address] * flood.shape.connections, certificates) as client:
        client.run([greet(each) for each in client.channels])
        client.run([put(each) for each in client.channels for _ in range(min(flood.shape.streams, each.max_streams))])
