"""Detection of members that still run etcd, and of stale peer URLs.

etcd tolerates a stale peer URL, because both ends of a link dial. Meteora must reach each member at its recorded URL. A
closed port alone proves nothing, because the member may be down. But a running etcd dials its peers ten times a second,
with its own id in the request path.
"""

import asyncio
from collections import Counter
from functools import partial
from typing import Final

from meteora.config import NodeConfig
from meteora.pb.swap_pb2 import Member, Report
from meteora.server.swap.rule import name_of
from meteora.transport.dialler import Dialler
from meteora.web import Request, Response, WebApplication, text_response

CHECK_SECONDS: Final = 0.5
"""Seconds to pause between two checks."""

CONNECT_SECONDS: Final = 3.0

FAILURES: Final = 3
"""Consecutive checks in which a voter connects to this node but is itself unreachable, before this blocks the
migration. An etcd that is shutting down can fail one check.
"""

OWN_FAILURES: Final = 10
"""Consecutive checks with a running peer but no incoming request, before this node's own URL counts as stale."""


async def why_closed(dialler: Dialler, address: str) -> str:
    """Return why connecting to an address fails, or an empty string if it succeeds."""
    try:
        async with asyncio.timeout(CONNECT_SECONDS):
            (await dialler.connect(address)).abort()
    except (ConnectionError, TimeoutError) as error:
        return str(error) or "no answer"
    return ""


def stale_url_obstacle(member: Member, cause: str) -> str:
    """Return the blocker message for a running member that is unreachable at its peer URL."""
    return (
        f"{_name(member)} is running, but unreachable at its peer URL {member.address} ({cause}): open that address, "
        f"or run etcdctl member update {member.id:x} --peer-urls URL"
    )


class Reach:
    """The reachability checks of a node that is waiting to migrate."""

    def __init__(self, config: NodeConfig, report: Report) -> None:
        self.obstacles: list[str] = []
        self.etcds = ""
        """The names of the members whose etcd contacted this node in the last check interval. Empty while any
        reachability check fails.
        """
        self.is_reached = False
        """Whether a `Meet` RPC or an etcd stream request has arrived at this node's peer port."""
        self.pages = WebApplication(0)
        """The HTTP handlers for etcd's requests on the peer port."""
        self._dialler = Dialler(None, config.peer_routes, config.peer_source_host)
        self._peers = [each for each in report.members if each.id != report.member_id]
        # Not every network routes back to the sender, so the node suspects its own URL only if the flags differ.
        own = (each for each in report.members if each.id == report.member_id and each.address != config.raft_address)
        self._moved = next(own, None)
        self._callers: set[int] = set()
        self._open: set[int] = set()
        self._failures: Counter[int] = Counter()
        for peer in self._peers:
            self.pages.add("GET", f"/raft/stream/message/{peer.id:x}", partial(self._called, peer.id))

    async def _called(self, member_id: int, _: Request) -> Response:
        self._callers.add(member_id)
        self.is_reached = True
        return text_response(503, "this member runs Meteora, and is waiting for the other members")

    async def run(self) -> None:
        """Check the members, until cancelled."""
        while True:
            await asyncio.sleep(CHECK_SECONDS)
            callers, self._callers = [each for each in self._peers if each.id in self._callers], set()
            found = [(each, await self._why_closed(each), FAILURES) for each in callers if not each.is_learner]
            if self._moved and not self.is_reached and await self._has_running_peer():
                found.append((self._moved, "no peer has connected to this node", OWN_FAILURES))
            self._failures = Counter({each.id: self._failures[each.id] + 1 for each, cause, _ in found if cause})
            # These names signal to the operator that it is safe to continue.
            self.etcds = "" if self._failures else ", ".join(map(_name, callers))
            self.obstacles = [
                stale_url_obstacle(each, cause) for each, cause, limit in found if self._failures[each.id] >= limit
            ]

    async def _why_closed(self, member: Member) -> str:
        """Probe a member only until the first success, because etcd with TLS logs each attempt."""
        cause = "" if member.id in self._open else await why_closed(self._dialler, member.address)
        if not cause:
            self._open.add(member.id)
        return cause

    async def _has_running_peer(self) -> bool:
        return not all(await asyncio.gather(*(why_closed(self._dialler, each.address) for each in self._peers)))


def _name(member: Member) -> str:
    return name_of(Report(member_id=member.id, members=[member]))
