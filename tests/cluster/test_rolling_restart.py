"""A gRPC client that knows nothing of Meteora, while the nodes restart in turn."""

import asyncio
import json
from collections import Counter

import grpc

from meteora.pb import kv_pb2
from meteora.pb.kv_pb2_grpc import KvServiceStub
from tests.cluster.processes import START_SECONDS, ClusterProcesses, NodeProcess
from tests.polling import wait_until

CALLERS = 8
CALLS_BETWEEN = 100
"""Answers that are awaited before each step."""

ROUND_ROBIN = (
    ("grpc.service_config", json.dumps({"loadBalancingConfig": [{"round_robin": {}}]})),
    ("grpc.use_local_subchannel_pool", 1),
    ("grpc.enable_http_proxy", 0),
)


class Calls:
    """Calls that go on until the end, over all nodes in turn, each tried once."""

    def __init__(self, ports: list[int]) -> None:
        self.outcomes: Counter[str] = Counter()
        self._target = "ipv4:" + ",".join(f"127.0.0.1:{port}" for port in ports)

    async def make(self) -> None:
        async with grpc.aio.insecure_channel(self._target, ROUND_ROBIN) as channel:
            stub = KvServiceStub(channel)
            await asyncio.gather(*(self._call(stub, number) for number in range(CALLERS)))

    async def _call(self, stub: KvServiceStub, number: int) -> None:
        key = b"%d" % number
        while True:
            try:
                await stub.Put(kv_pb2.PutReq(key=key, value=key), timeout=START_SECONDS)
                await stub.Get(kv_pb2.GetReq(key=key), timeout=START_SECONDS)
                self.outcomes["OK"] += 1
            except grpc.aio.AioRpcError as error:
                self.outcomes[f"{error.code().name}: {error.details()}"] += 1

    async def more(self) -> None:
        """Returns when some more were answered."""
        enough = self.outcomes["OK"] + CALLS_BETWEEN
        async with asyncio.timeout(START_SECONDS):
            while self.outcomes["OK"] < enough:
                await asyncio.sleep(0.01)


def start_again(cluster: ClusterProcesses, node: NodeProcess) -> None:
    node.start().wait_until_serving()
    wait_until(cluster.is_whole, "every node knows the same leader and all voters", START_SECONDS)


def test_a_round_robin_client_loses_no_call_in_a_rolling_restart(three_nodes: ClusterProcesses) -> None:
    async def story() -> Counter[str]:
        calls = Calls(three_nodes.kv_ports)
        calling = asyncio.create_task(calls.make())
        for node in three_nodes.nodes:
            await calls.more()
            await asyncio.to_thread(node.stop)
            await calls.more()
            await asyncio.to_thread(start_again, three_nodes, node)
        await calls.more()
        calling.cancel()
        await asyncio.wait([calling])
        return calls.outcomes

    outcomes = asyncio.run(story())
    assert list(outcomes) == ["OK"], outcomes
