"""Probes for orchestrators and load balancers: `/livez`, `/readyz`, `/health`, `/version`.

A node is live if it needs no restart: its event loop runs, no log write is stuck, and it has not failed. Quorum loss
does not affect liveness. To be ready, a node must also have applied the log up to a confirmed read index. With etcd's
named checks, it must not be a learner.
"""

import asyncio
import json
import platform
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

import meteora
from meteora.errors import Corruption, RequestError, StateDiverged
from meteora.node.node import Node
from meteora.server.services.etcd.version import MINOR_VERSION, VERSION
from meteora.web import Request, Response, WebApplication, text_response

READY_SECONDS: Final = 1.0
"""Timeout of the read index check in seconds. It matches Kubernetes' default probe timeout, and a healthy leader
responds in milliseconds.
"""

STUCK_DISK_SECONDS: Final = 30.0
"""Seconds after which a log write is considered stuck."""

Check = Callable[[], Awaitable[str]]
"""A check that returns the reason for its failure, or an empty string if it passes."""


class Probes:
    """The probe handlers of one node."""

    def __init__(self, node: Node, cluster_id: int, *, has_etcd_names: bool = False) -> None:
        """With `has_etcd_names`, `/livez` and `/readyz` have the same named checks as in etcd."""
        self._has_etcd_names = has_etcd_names
        self._node = node
        self._cluster_id = cluster_id
        self._loop = asyncio.get_running_loop()
        self._catching_up: asyncio.Task[str] | None = None
        """The latest read index check, which concurrent probes share."""
        self._alive: dict[str, Check] = {"node": self._node_check, "disk": self._disk_check}

    def add_to(self, application: WebApplication) -> None:
        """Register the probe routes."""
        ready: dict[str, Check] = {**self._alive, "leader": self._leader_check, "read-index": self._read_index_check}
        probes = self._of_etcd() if self._has_etcd_names else {"livez": self._alive, "readyz": ready}
        for probe, checks in probes.items():
            application.add("GET", f"/{probe}", partial(_probe, probe, checks))
            for name, check in checks.items():
                application.add("GET", f"/{probe}/{name}", partial(_probe, probe, {name: check}))
        application.add("GET", "/health", lambda request: self._health(request, ready))
        application.add("GET", "/version", self._version)

    def _of_etcd(self) -> dict[str, dict[str, Check]]:
        alive: dict[str, Check] = {"serializable_read": self._alive_check}
        ready: dict[str, Check] = {
            "data_corruption": self._corruption_check,
            "linearizable_read": self._read_index_check,
            "non_learner": self._voter_check,
        }
        return {"livez": alive, "readyz": alive | ready}

    async def is_alive(self) -> bool:
        """Return whether `/livez` would succeed."""
        return not await self._alive_check()

    async def stop(self) -> None:
        """Cancel a pending read index check."""
        if self._catching_up is not None:
            self._catching_up.cancel()
            await asyncio.wait([self._catching_up])

    # Checks

    async def _node_check(self) -> str:
        # Any response proves that the event loop is running.
        return "the node has failed: see its log" if self._node.failed.done() else ""

    async def _disk_check(self) -> str:
        seconds = self._node.log_write.seconds
        return f"a write to the log has taken {seconds:.0f} s so far" if seconds > STUCK_DISK_SECONDS else ""

    async def _alive_check(self) -> str:
        return await self._node_check() or await self._disk_check()

    async def _corruption_check(self) -> str:
        failed = self._node.failed
        cause = failed.exception() if failed.done() and not failed.cancelled() else None
        return "the node's data is corrupt: see its log" if isinstance(cause, Corruption | StateDiverged) else ""

    async def _voter_check(self) -> str:
        return "the node is a learner" if self._node.node_id in self._node.members.configuration.learners else ""

    async def _leader_check(self) -> str:
        if self._node.leader_id:
            return ""
        return "RAFT NO LEADER" if self._has_etcd_names else "no leader is known"

    async def _read_index_check(self) -> str:
        if self._catching_up is None or self._catching_up.done():
            self._catching_up = self._loop.create_task(self._catch_up())
        # A client that disconnects must not cancel the shared check.
        return await asyncio.shield(self._catching_up)

    async def _catch_up(self) -> str:
        try:
            async with asyncio.timeout(READY_SECONDS):
                await self._node.catch_up(self._loop.time() + READY_SECONDS)
        except (RequestError, TimeoutError):
            return f"the node did not reach a confirmed read index within {READY_SECONDS:g} s"
        return ""

    # Handlers

    async def _health(self, request: Request, ready: dict[str, Check]) -> Response:
        """Serve `/health` like etcd. With `serializable=true`, the check needs no quorum.

        A space alarm fails this probe unless `exclude=NOSPACE` is given. It does not fail `/readyz`, so a load balancer
        that uses `/readyz` still routes the deletes that free space.
        """
        checks = self._alive if request.query.get("serializable") == ["true"] else ready
        reasons = [reason for reason in [await check() for check in checks.values()] if reason]
        if self._node.disk_space.alarms and "NOSPACE" not in request.query.get("exclude", ()):
            reasons.insert(0, "ALARM NOSPACE")
        return _health_response(reasons)

    async def _version(self, _: Request) -> Response:
        return json_response(
            200,
            {
                "version": meteora.__version__,
                "etcdserver": VERSION,
                "etcdcluster": MINOR_VERSION,
                "python": platform.python_version(),
                "node_id": str(self._node.node_id),
                "cluster_id": f"{self._cluster_id:016x}",
            },
        )


def add_migration_probes(application: WebApplication) -> None:
    """Register the probes for an in-place migration, during which the node is live but not ready."""

    async def alive() -> str:
        return ""

    async def waiting() -> str:
        return "the migration from etcd is not complete: see the node's log"

    async def health(request: Request) -> Response:
        return _health_response([] if request.query.get("serializable") == ["true"] else [await waiting()])

    for path in ("/livez", "/livez/serializable_read"):
        application.add("GET", path, partial(_probe, "livez", {"serializable_read": alive}))
    application.add("GET", "/readyz", partial(_probe, "readyz", {"swap": waiting}))
    application.add("GET", "/health", health)


def _health_response(reasons: list[str]) -> Response:
    health = {"health": "false" if reasons else "true", "reason": "; ".join(reasons)}
    return json_response(503 if reasons else 200, health)


def json_response(status: int, value: object) -> Response:
    """Return an uncacheable JSON response."""
    headers = [(b"content-type", b"application/json"), (b"cache-control", b"no-store")]
    return Response(status, headers, json.dumps(value, separators=(",", ":")).encode() + b"\n")


async def _probe(name: str, checks: dict[str, Check], request: Request) -> Response:
    """Run all checks but those in `exclude`. Like Kubernetes, list them on failure or with `verbose`."""
    excluded = request.query.get("exclude", ())
    results = {check: await ask() for check, ask in checks.items() if check not in excluded}
    is_well = not any(results.values())
    if is_well and "verbose" not in request.query:
        return text_response(200, "ok")
    lines = [f"[-]{check} failed: {wrong}" if wrong else f"[+]{check} ok" for check, wrong in results.items()]
    lines.append(f"{name} check {'passed' if is_well else 'failed'}")
    return text_response(200 if is_well else 503, "\n".join(lines))
