"""A local cluster of real nodes that a test can kill, pause and isolate. Nodes never restart automatically."""

import os
import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from typing import Any, Final, NamedTuple, Self

from meteora.client import AsyncClient, Client
from meteora.client.core.processes import OwnerProcess
from meteora.embedded.arguments import reject_ignored
from meteora.embedded.claim import Claim
from meteora.embedded.clients import Clients
from meteora.embedded.links import Links
from meteora.embedded.process import LOOPBACK, Process, ReservedPorts, wait_until
from meteora.errors import ConfigurationError

TIMEOUT_SECONDS: Final = 30.0
"""Default timeout of a test's clients, and of waits for a leader: enough for elections on a busy machine."""

_METRICS_SECONDS: Final = 2.0
"""Timeout of one request for a node's metrics."""


class _View(NamedTuple):
    """The role, the term and the number of voters that one node reports."""

    is_leader: bool
    term: int
    voters: int


class Member:
    """One node of a `Cluster`."""

    def __init__(self, node_id: int, endpoint: str, claim: Claim, links: Links, isolated: set[int]) -> None:
        self.id = node_id
        """The node id, starting at 1."""
        self.endpoint = endpoint
        """The KV address."""
        self.log_file: Path = claim.directory.log
        """The log file, which is kept across restarts."""
        self._claim = claim
        self._links = links
        self._isolated = isolated
        self._is_paused = False
        self._started_in = OwnerProcess()

    def __repr__(self) -> str:
        return f"<node {self.id} at {self.endpoint}>"

    @property
    def is_available(self) -> bool:
        """Whether the node runs, and is neither paused nor isolated."""
        return not self._is_paused and self.id not in self._isolated and self._child.is_running

    def kill(self) -> None:
        """Kill the node with SIGKILL. It keeps its data and its ports."""
        self._child.kill()
        self._is_paused = False

    def start(self) -> None:
        """Restart the node unless it is running."""
        if self._claim.restart():
            self._started_in = OwnerProcess()

    def pause(self) -> None:
        """Pause the node with SIGSTOP. Its connections stay open but unresponsive."""
        if self._child.is_running:
            self._child.process.send_signal(signal.SIGSTOP)
            os.waitid(os.P_PID, self._child.process.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)
            self._is_paused = True

    def resume(self) -> None:
        """Resume a paused node."""
        self._child.process.send_signal(signal.SIGCONT)
        self._is_paused = False

    def isolate(self) -> None:
        """Cut the node's links to its peers, until `Cluster.heal`. Clients still reach it."""
        self._links.isolate(self._isolated | {self.id})
        self._isolated.add(self.id)

    @property
    def _child(self) -> Process:
        # In a forked child, `Popen` reports a running node as exited, and does not signal it.
        if not self._started_in.is_here and self._claim.directory.is_running():
            self._started_in.ensure_here("Cluster")
        assert self._claim.child is not None
        return self._claim.child


class Cluster:
    """A temporary cluster of `size` voters. `settings` are `Node` settings that apply to every node."""

    def __init__(self, size: int = 3, **settings: Any) -> None:
        """Start the nodes, and wait until all are voters."""
        if size < 1:
            raise ConfigurationError(f"size is {size}: a cluster needs at least one node")
        self.members: list[Member] = []
        """The nodes, by ascending id."""
        self._clients = Clients(timeout_seconds=TIMEOUT_SECONDS)
        self._isolated: set[int] = set()
        self._home = OwnerProcess()
        self._claims: list[Claim] = []
        with ExitStack() as parts:
            ports = ReservedPorts()
            parts.callback(ports.close)
            raft_ports = {node_id: ports.reserve() for node_id in range(1, size + 1)}
            self._metrics_ports = {node_id: ports.reserve() for node_id in raft_ports}
            self._links = Links(raft_ports, ports)
            parts.callback(self._links.close)
            self._links.open()
            for node_id, raft_port in raft_ports.items():
                kv_port, peer = ports.reserve(), f"{LOOPBACK}:{raft_ports[1]}" if node_id > 1 else None
                own = {"id": node_id, "raft_port": raft_port, "kv_port": kv_port, "peer_raft_address": peer}
                own["listen_metrics_urls"] = f"http://{LOOPBACK}:{self._metrics_ports[node_id]}"
                reject_ignored(settings, own, "a Cluster sets it for each node")
                claim = Claim(None, settings | own, peer_routes=self._links.routes_of(node_id))
                parts.callback(_end, claim)
                self._claims.append(claim)
                self.members.append(Member(node_id, f"{LOOPBACK}:{kv_port}", claim, self._links, self._isolated))
            with ThreadPoolExecutor(size) as threads:
                list(threads.map(Claim.take, self._claims))
            wait_until(self._all_vote, "all nodes are voters", 2 * TIMEOUT_SECONDS)
            parts.callback(self._clients.close)
            self._parts = parts.pop_all()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    @property
    def endpoints(self) -> list[str]:
        """The KV addresses of all nodes."""
        return [member.endpoint for member in self.members]

    def client(self, **options: Any) -> Client:
        """Return a new `Client` with these options and a default timeout of 30 s. `close` closes it."""
        return self._clients.new(self.endpoints, options)

    def async_client(self, **options: Any) -> AsyncClient:
        """Return a new `AsyncClient` with these options, for use in `async with`."""
        return self._clients.new_async(self.endpoints, options)

    def leader(self) -> Member:
        """Wait for an available leader and return it.

        Raises `TimeoutError`, immediately if no more than half of the nodes are available.
        """
        available = [member for member in self.members if member.is_available]
        if len(available) <= len(self.members) // 2:
            raise TimeoutError(f"no leader is possible: {len(available)} of {len(self.members)} nodes are available")
        found: list[Member] = []

        def one_leads() -> bool:
            views = {each: _view_of(self._metrics_ports[each.id]) for each in available if each.is_available}
            terms = {view.term if view else None for view in views.values()}
            found[:] = [member for member, view in views.items() if view and view.is_leader]
            return bool(found) and len(terms) == 1

        wait_until(one_leads, "an available node is the leader", TIMEOUT_SECONDS)
        return found[0]

    def followers(self) -> list[Member]:
        """Return the available nodes except the leader. Raises `TimeoutError` like `leader`."""
        leader = self.leader()
        return [member for member in self.members if member.is_available and member is not leader]

    def heal(self) -> None:
        """End the isolation of all nodes."""
        self._links.isolate(set())
        self._isolated.clear()

    def close(self) -> None:
        """Kill the nodes, and remove their data. In a forked child, only stop using them."""
        if self._home.is_here:
            self._parts.close()
        else:
            self._clients.close()
            for claim in self._claims:
                claim.close_descriptors()

    def _all_vote(self) -> bool:
        for claim in self._claims:
            claim.check()
        views = [_view_of(port) for port in self._metrics_ports.values()]
        # A node counts all voters only when it has applied the last promotion.
        return all(view is not None and view.voters == len(views) for view in views)


def _view_of(metrics_port: int) -> _View | None:
    """Read a node's metrics, which need no certificate or login. Return None if it does not respond."""
    try:
        with closing(HTTPConnection(LOOPBACK, metrics_port, timeout=_METRICS_SECONDS)) as connection:
            connection.request("GET", "/metrics")
            lines = connection.getresponse().read().decode().splitlines()
        values = {name: value for name, _, value in (line.rpartition(" ") for line in lines)}
        names = "meteora_server_is_leader", "meteora_raft_term", 'meteora_cluster_members{role="voter"}'
        is_leader, term, voters = (int(float(values[name])) for name in names)
    except (OSError, HTTPException, KeyError):
        return None
    return _View(bool(is_leader), term, voters)


def _end(claim: Claim) -> None:
    if claim.child is not None:
        claim.child.kill()
    claim.release()
