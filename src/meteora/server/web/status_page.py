"""The pages at `/` and `/keys`, and `/status.json`, which the status page polls every two seconds.

The status is collected on demand and cached for a second. It shows this node's view of the cluster, and the progress
that the other members report. It contains no keys or values, so like `/metrics` it requires no login. The `/keys`
script reads keys as an ordinary client, subject to authentication.
"""

import asyncio
import hashlib
import json
import time
from importlib.resources import files
from typing import Any, Final

import meteora
from meteora.node import Member, Node
from meteora.pb.raft_pb2 import NodeStatusReply, Role
from meteora.server.web.alarms import View, alarms
from meteora.server.web.census import Census
from meteora.server.web.member_watch import MemberWatch
from meteora.server.web.peer_statuses import PeerStatuses
from meteora.server.web.recent import SAMPLE_SECONDS, RecentWork, Sample, known_matches
from meteora.transport.outgoing import GrpcTransport
from meteora.web import Handler, Request, Response, WebApplication

FRESH_SECONDS: Final = 1.0
"""Seconds for which `/status.json` is cached."""

_FILES: Final = {
    "/": ("index.html", b"text/html; charset=utf-8"),
    "/keys": ("keys.html", b"text/html; charset=utf-8"),
    **{f"/{name}.css": (f"{name}.css", b"text/css; charset=utf-8") for name in ("status", "keys")},
    **{
        f"/{name}.js": (f"{name}.js", b"text/javascript; charset=utf-8")
        for name in ("common", "status", "bytes", "texts", "store", "changes", "keys")
    },
    "/favicon.svg": ("favicon.svg", b"image/svg+xml"),
}
"""File name in the `page` directory and content type, by URL path."""

_SAFE: Final = [
    (
        b"content-security-policy",
        b"default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; "
        b"base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'",
    ),
    (b"referrer-policy", b"no-referrer"),
    (b"cross-origin-opener-policy", b"same-origin"),
]
"""Security headers: load only same-origin resources, never interpret text as HTML, and forbid framing."""


class StatusPage:
    """One node's status page and the samples for its plots."""

    def __init__(
        self, node: Node, cluster_id: int, transport: GrpcTransport, recent: RecentWork, peers: PeerStatuses
    ) -> None:
        self._node = node
        self._cluster_id = cluster_id
        self._transport = transport
        self._recent = recent
        self._peers = peers
        self._collecting: asyncio.Task[bytes] | None = None
        """The latest status collection, shared by all requests within `FRESH_SECONDS`."""
        self._checked_at = 0.0
        self._watch = MemberWatch(node, transport)
        self._census = Census(node)

    def add_to(self, application: WebApplication) -> None:
        """Register the routes for the pages, their assets and `/status.json`."""
        for path, (name, content_type) in _FILES.items():
            application.add("GET", path, _file(name, content_type))
        application.add("GET", "/status.json", self._serve)

    async def stop(self) -> None:
        """Cancel pending work and close the peer channels."""
        if self._collecting is not None:
            self._collecting.cancel()
            await asyncio.wait([self._collecting])
        await self._census.stop()
        await self._peers.close()

    async def sample(self) -> None:
        """Take the samples of the page's plots, until cancelled."""
        while True:
            await asyncio.sleep(SAMPLE_SECONDS)
            self._recent.take()
            self._watch.look()
            await self._peers.close_unused()

    async def _serve(self, _: Request) -> Response:
        now = asyncio.get_running_loop().time()
        looking = self._collecting
        if looking is None or (looking.done() and (now - self._checked_at > FRESH_SECONDS or _has_failed(looking))):
            self._checked_at = now
            looking = self._collecting = asyncio.create_task(self._collect())
        # A client that disconnects must not cancel the shared collection.
        body = await asyncio.shield(looking)
        return Response(200, [(b"content-type", b"application/json"), (b"cache-control", b"no-store"), *_SAFE], body)

    # Content

    async def _collect(self) -> bytes:
        await self._census.refresh()
        # Use the links' addresses, which are newer than the member records if a peer has moved.
        members, links = self._node.members.by_id, self._transport.links
        answers = await self._peers.ask({each: link.address for each, link in links.items() if each in members})
        return json.dumps(self._seen(answers), separators=(",", ":")).encode()

    def _seen(self, answers: dict[int, NodeStatusReply | None]) -> dict[str, Any]:
        node, status, samples = self._node, self._node.status(), list(self._recent.samples)
        members = node.members.by_id if node.opening.is_open else {}
        unreachable = {each: why for each, answer in answers.items() if (why := self._why_unreachable(each, answer))}
        return {
            "now": time.time(),
            "version": meteora.__version__,
            "cluster_id": f"{self._cluster_id:016x}",
            "node_id": str(node.node_id),
            "leader_id": str(status.leader_id),
            "has_majority": self._has_majority(answers, unreachable),
            "term": status.term,
            "alarms": alarms(View(node=node, unreachable=unreachable, samples=samples)),
            "store": self._store(),
            "members": [
                self._member(each, member, answers.get(each), unreachable) for each, member in sorted(members.items())
            ],
            "sample_seconds": SAMPLE_SECONDS,
            "samples": [_sample_row(each) for each in samples],
            "events": [{"at": each.at, "text": each.text} for each in node.events.newest_first()],
        }

    def _has_majority(self, answers: dict[int, NodeStatusReply | None], unreachable: dict[int, str]) -> bool:
        """Return whether this node leads and reaches a quorum, or its leader still reports being the leader.

        Knowing a leader is not enough, because a node remembers a failed leader until its election timeout.
        """
        node = self._node
        if node.leads:
            reached = (each for each in answers if each not in unreachable)
            return node.members.configuration.has_majority((node.node_id, *reached))
        answer = answers.get(node.leader_id)
        return answer is not None and answer.role == Role.LEADER

    def _store(self) -> dict[str, Any]:
        node, usage = self._node, self._node.disk_space.usage
        return {
            "revision": str(node.revision),
            "keys": self._census.keys,
            "leases": self._census.leases,
            "stored_bytes": usage.stored_bytes,
            "quota_bytes": usage.quota_bytes,
            "watches": len(node.watches),
            "watches_behind": node.watches.behind,
        }

    def _why_unreachable(self, member: int, answer: NodeStatusReply | None) -> str:
        link = self._transport.links.get(member)
        if link is not None and not link.is_connected:
            return "can't be reached"
        return "is connected but not responding" if answer is None else ""

    def _member(
        self, node_id: int, member: Member, answer: NodeStatusReply | None, unreachable: dict[int, str]
    ) -> dict[str, Any]:
        link = self._transport.links.get(node_id)
        source = self._node.status() if node_id == self._node.node_id else answer
        applied = None if source is None else source.applied_index
        return {
            # A string, because JavaScript numbers have only 53 bits of precision.
            "id": str(node_id),
            "role": self._role(node_id, answer),
            "kv_address": member.kv_address,
            "raft_address": member.raft_address,
            "applied_index": applied,
            "commit_index": None if source is None else source.commit_index,
            "lag": self._lag(node_id, applied),
            "round_trip_seconds": None if link is None else link.round_trip_seconds(),
            "state": "differs" if node_id in self._node.divergence.differing else unreachable.get(node_id, "ok"),
        }

    def _lag(self, node_id: int, applied: int | None) -> int | None:
        """Return a member's lag in entries, by its match index or else its applied index. None if unknown."""
        status = self._node.status()
        match_index = known_matches(self._node).get(node_id)
        if match_index is not None:
            return max(status.last_index - match_index, 0)
        return None if applied is None else max(status.commit_index - applied, 0)

    def _role(self, node_id: int, answer: NodeStatusReply | None) -> str:
        status = self._node.status()
        if node_id == status.leader_id:
            return "leader"
        if node_id in status.configuration.learners:
            return "learner"
        if node_id == status.node_id:
            return status.role.value
        if answer is None:
            return "voter"
        # A partitioned former leader may still report itself as the leader.
        says = Role.FOLLOWER if answer.role == Role.LEADER else answer.role
        return Role.Name(says).lower().replace("_", "-")


def _has_failed(task: asyncio.Task[bytes]) -> bool:
    return task.cancelled() or task.exception() is not None


def _sample_row(sample: Sample) -> list[float | None]:
    """Return a sample's values in the order that status.js expects, with latencies in milliseconds."""
    times = (sample.request_p50, sample.request_p99, sample.disk_p99)
    return [
        round(sample.at, 1),
        round(sample.requests, 1),
        round(sample.writes, 1),
        *(None if each is None else round(each * 1000, 3) for each in times),
    ]


def _file(name: str, content_type: bytes) -> Handler:
    """Return a handler that serves one static file."""
    body = (files("meteora.server.web") / "page" / name).read_bytes()
    tag = f'"{hashlib.sha256(body).hexdigest()[:16]}"'.encode()
    headers = [(b"content-type", content_type), (b"cache-control", b"no-cache"), (b"etag", tag), *_SAFE]

    async def serve(request: Request) -> Response:
        known = request.header(b"if-none-match") or b""
        if tag in known:
            return Response(304, headers)
        return Response(200, headers, body)

    return serve
