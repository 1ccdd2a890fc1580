"""The loads that real programs make: on three nodes, through grpcio, with mutual TLS and a deadline on each call."""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial

import grpc

from bench.calls import LoadFailed
from bench.certificates import Certificates
from bench.plan import Bench
from bench.results import Sample
from bench.systems import SYSTEMS, new_folder, started
from bench.turns import take_turns
from bench.workloads.turn import Turn

Workload = Callable[[Turn], Awaitable[None]]


def run(part: str, workload: Workload, bench: Bench, *, is_once: bool = False) -> None:
    """Run a workload on each system, in turns."""
    bench.say(part)
    turns = {system: partial(_turn, bench, workload, system) for system in bench.plan.systems}
    bench.results.add(part, take_turns(turns, 1 if is_once else bench.plan.rounds, bench.say))


def _turn(bench: Bench, workload: Workload, system: str) -> Sample:
    async def measured() -> Sample:
        async with Turn(bench, system, cluster, certificates, folder) as turn:
            await workload(turn)
        return turn.sample

    with new_folder(bench.folder) as folder:
        certificates = Certificates.made_in(folder)
        with started(partial(SYSTEMS[system], certificates=certificates), max(bench.plan.nodes), folder) as cluster:
            try:
                return asyncio.run(measured())
            except grpc.RpcError as error:
                raise LoadFailed(f"a call of {system} failed: {error}") from error
