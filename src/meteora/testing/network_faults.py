"""Faults of the network between the machines."""

import asyncio

from meteora.testing.cluster import Cluster
from meteora.testing.outages import Outages


class NetworkFaults:
    """Network faults. Each public method injects one kind of fault."""

    def __init__(self, cluster: Cluster, outages: Outages) -> None:
        self._cluster = cluster
        self._random = cluster.random
        self._outages = outages

    async def cut_one_way(self) -> None:
        """Drop the packets from a random sender to a random receiver for a while."""
        await self._outages.cut(
            {(self._outages.any_machine().raft_address, self._outages.any_machine().raft_address)},
            self._outages.random_duration(),
        )

    async def flap(self) -> None:
        """Take a link down and up repeatedly."""
        pair = (self._outages.any_machine().raft_address, self._outages.any_machine().raft_address)
        pairs = self._random.choice([{pair}, {pair, pair[::-1]}])
        ends_at = self._cluster.loop.now + self._outages.random_duration()
        while self._cluster.loop.now < ends_at:
            self._cluster.network.cut |= pairs
            await asyncio.sleep(self._random.uniform(0, 0.5))
            self._cluster.network.cut -= pairs
            await asyncio.sleep(self._random.uniform(0, 0.5))

    async def isolate(self) -> None:
        """Drop a machine's incoming peer traffic, its outgoing peer traffic, or both, for a while."""
        out, back = self._outages.ways(self._outages.any_machine())
        await self._outages.cut(self._random.choice([out, back, out | back]), self._outages.random_duration())

    async def split(self) -> None:
        """Partition the cluster into two halves for a while."""
        one_side = set(self._random.sample(self._cluster.addresses(), len(self._cluster.machines) // 2))
        pairs = {(a, b) for a in self._cluster.addresses() for b in self._cluster.addresses()}
        await self._outages.cut(
            {(a, b) for a, b in pairs if (a in one_side) != (b in one_side)}, self._outages.random_duration()
        )

    async def worsen_network(self) -> None:
        """Choose a new latency and new rates of loss, duplication, reordering and corruption."""
        network, random = self._cluster.network, self._random
        network.mean_delay_seconds = random.choice([0.001, 0.01, 0.1])
        network.loss_rate = random.choice([0, 0.01, 0.2])
        network.duplicate_rate = random.choice([0, 0.1])
        network.reorder_rate = random.choice([0, 0.1])
        network.chunk_corruption_rate = random.choice([0, 0, 0.1])

    async def narrow_network(self) -> None:
        """Limit the bandwidth. The lowest limit is slow even for the small values of most runs."""
        self._cluster.network.bytes_per_second = self._random.choice([5_000, 100_000, 2_000_000])
