"""gRPC's health service, which reports to load balancers and probes which services this node can serve.

Until shutdown begins:

- Services that need a quorum are serving once a leader has confirmed a read, and then while the node is alive and knows
  a leader. A quick election is normally not reported.
- The other Meteora and etcd services, and the whole server (the empty name), are serving while the node is alive (as in
  `/livez`). A Kubernetes liveness probe checks the empty name by default, and restarting the container would not
  restore a quorum.
"""

import asyncio
from collections.abc import Iterable
from typing import Final

from grpc_health.v1 import health, health_pb2

from meteora.errors import RequestError
from meteora.node import Node
from meteora.server.web.probes import Probes

CHECK_SECONDS: Final = 0.2
"""Seconds between checks. A ready node that knows a leader sends no messages for them."""

CONFIRM_SECONDS: Final = 0.5
"""Seconds to wait for the leader to confirm that this node is up to date."""

SERVING: Final = health_pb2.HealthCheckResponse.SERVING
NOT_SERVING: Final = health_pb2.HealthCheckResponse.NOT_SERVING


class HealthReporter:
    """Keeps the health status of one node's services up to date."""

    def __init__(self, node: Node, probes: Probes, *, of_cluster: Iterable[str], of_node: Iterable[str]) -> None:
        """`of_cluster` names the services that need a quorum, and `of_node` those that only need a live node."""
        self.servicer = health.aio.HealthServicer()
        self._node = node
        self._probes = probes
        self._of_cluster = tuple(of_cluster)
        self._of_node = ("", *of_node)
        self._is_ready = False
        self._published: dict[str, int] = {}

    async def run(self) -> None:
        """Check and publish the status periodically, until cancelled."""
        await self._publish(self._of_cluster, is_serving=False)
        while True:
            await self.report()
            await asyncio.sleep(CHECK_SECONDS)

    async def report(self) -> None:
        """Check the node, and publish each service status that has changed."""
        is_alive = await self._probes.is_alive()
        await self._publish(self._of_node, is_serving=is_alive)
        has_leader = self._is_ready and self._node.leader_id != 0
        self._is_ready = is_alive and (has_leader or await self._is_confirmed())
        await self._publish(self._of_cluster, is_serving=self._is_ready)

    async def stop(self) -> None:
        """Report all services as not serving from now on."""
        await self.servicer.enter_graceful_shutdown()

    async def _is_confirmed(self) -> bool:
        try:
            async with asyncio.timeout(CONFIRM_SECONDS):
                await self._node.catch_up(asyncio.get_running_loop().time() + CONFIRM_SECONDS)
        except (RequestError, TimeoutError):
            return False
        return True

    async def _publish(self, services: Iterable[str], *, is_serving: bool) -> None:
        status = SERVING if is_serving else NOT_SERVING
        for service in services:
            if self._published.get(service) != status:
                self._published[service] = status
                await self.servicer.set(service, status)
