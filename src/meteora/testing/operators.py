"""A simulated operator, who requests membership changes and leadership transfers."""

from collections.abc import Awaitable, Callable
from contextlib import suppress

from meteora.errors import RequestError
from meteora.pb import raft_pb2
from meteora.testing.cluster import Cluster, Machine
from meteora.testing.network import ConnectionRefused

CALL_SECONDS = 6.0


class Operator:
    """An administrative client that calls nodes over the simulated network."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster

    async def ask(
        self, machine: Machine, serve: Callable[[Machine], Awaitable[None]], timeout_seconds: float = CALL_SECONDS
    ) -> None:
        """Call a machine, ignoring request errors, refused connections and timeouts."""
        with suppress(RequestError, ConnectionRefused, TimeoutError):
            loop = self._cluster.loop
            await self._cluster.call(loop.outside, "operator", machine.raft_address, serve, timeout_seconds)

    async def hand_over(self) -> None:
        """Request a leadership transfer, if there is a leader."""
        leader = self._cluster.leader()
        if leader is not None:
            await self.ask(leader, lambda machine: machine.hand_over())

    async def request_change(self, kind: raft_pb2.ConfChangeType, machine: Machine) -> None:
        """Request a membership change, if there is a leader."""
        request = raft_pb2.ConfChange(change_type=kind, node_id=machine.node_id)
        leader = self._cluster.leader()
        if leader is not None:

            async def change(machine: Machine) -> None:
                await machine.change_membership(request)

            await self.ask(leader, change)
