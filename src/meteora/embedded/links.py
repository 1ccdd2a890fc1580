"""A proxy on each link between two nodes, so that a test can create partitions without root."""

import asyncio
import threading
from collections.abc import Coroutine, Mapping
from itertools import permutations
from random import Random
from typing import Any

from meteora.client.core.processes import OwnerProcess
from meteora.embedded.process import LOOPBACK, ReservedPorts
from meteora.embedded.proxy import Proxy


class Links:
    """The proxies, which run on a dedicated event loop thread. Each method returns when it has taken effect."""

    def __init__(self, raft_ports: Mapping[int, int], ports: ReservedPorts) -> None:
        """`raft_ports` maps node ids to Raft ports."""
        self._raft_ports = raft_ports
        self._ports = {link: ports.reserve() for link in permutations(raft_ports, 2)}
        self._proxies = {link: Proxy(LOOPBACK, raft_ports[link[1]], Random(0)) for link in self._ports}
        self._home = OwnerProcess()
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, name="meteora links", daemon=True)
        self._thread.start()

    def open(self) -> None:
        """Listen on all links."""
        for link, proxy in self._proxies.items():
            self._run(proxy.listen(LOOPBACK, self._ports[link]))

    def routes_of(self, node_id: int) -> dict[str, str]:
        """Return the address that a node dials for each of its peers, by the peer's Raft address."""
        return {
            f"{LOOPBACK}:{self._raft_ports[target]}": f"{LOOPBACK}:{port}"
            for (source, target), port in self._ports.items()
            if source == node_id
        }

    def isolate(self, node_ids: set[int]) -> None:
        """Cut all links of these nodes, and heal all other links."""
        self._home.ensure_here("Cluster")  # A forked child has no copy of the thread.
        self._run(self._isolate(node_ids))

    def close(self) -> None:
        """Close all connections and stop the thread."""
        for proxy in self._proxies.values():
            self._run(proxy.close())
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()

    async def _isolate(self, node_ids: set[int]) -> None:
        for link, proxy in self._proxies.items():
            if node_ids.isdisjoint(link):
                proxy.heal()
            else:
                proxy.cut()

    def _run(self, work: Coroutine[Any, Any, None]) -> None:
        asyncio.run_coroutine_threadsafe(work, self._loop).result()
