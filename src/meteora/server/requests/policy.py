"""The request policy of one node: callers, limits, deadlines, and the node that serves a request."""

import asyncio
from typing import Final

from meteora.errors import NotApplied, OutcomeUnknown, Overloaded, RequestError
from meteora.node.node import Node
from meteora.server.activity.record import Journal
from meteora.server.requests.gate import Gate
from meteora.server.requests.limits import Limits

ANSWER_MARGIN_SECONDS: Final = 0.25
"""Seconds by which the node's deadline should precede the client's, so a response can arrive before the timeout.

This allows for the node's periodic timeout check and the return trip. For a short timeout, the margin shrinks to half
of it.
"""


class _NoLeader(NotApplied):
    """Forwarding is disabled, and there is no known leader to redirect the client to."""


class Policy:
    """The request policy of one node. The package docstring describes a request's path."""

    def __init__(
        self,
        node: Node,
        gate: Gate,
        limits: Limits,
        *,
        timeout_seconds: float,
        forwards: bool,
        cluster_id: int = 0,
        has_cert_users: bool = False,
    ) -> None:
        """`forwards`: whether followers serve Meteora's KV API rather than redirect; False with `--no-forward`."""
        self.node = node
        self.cluster = b"%016x" % cluster_id
        """The cluster id in the format of the request metadata."""
        self.users = node.users
        self.gate = gate
        self.limits = limits
        self.timeout_seconds = timeout_seconds
        self.forwards = forwards
        self.has_cert_users = has_cert_users
        """Whether a client's certificate names its user."""
        self.journal = Journal()
        self._loop = asyncio.get_running_loop()

    def deadline(self, remaining_seconds: float | None) -> float:
        """Return a request's deadline in loop time. `remaining_seconds` is the client's timeout, if it has one."""
        return deadline_after(remaining_seconds, self.timeout_seconds, self._loop.time())

    async def is_served_here(self, deadline: float, *, forwards: bool) -> bool:
        """Wait until this node can serve a request that needs the leader. Return False to redirect the client.

        A node that has fallen behind catches up first, because its state may still contain a revoked permission. Raises
        `NotApplied` or `Overloaded`.
        """
        node = self.node
        if not forwards:
            if not await node.leadership.wait_for_leader(deadline):
                raise _NoLeader(f"{node.leadership.why_unanswered()}: nothing was done")
            if not node.leads:
                return False
        if node.staleness.is_behind:
            await node.catch_up(deadline)
        return forwards or node.leads

    def unserved(self, cause: NotApplied | Overloaded, *, may_be_applied: bool) -> RequestError:
        """Return the error for a write whose admission raised `cause`. Pass `may_be_applied` for a retry."""
        if not isinstance(cause, _NoLeader):
            return self.node.unanswered(cause, may_be_applied=may_be_applied)
        return (
            OutcomeUnknown(f"{self.node.leadership.why_unanswered()}: a retry is safe")
            if may_be_applied
            else NotApplied(str(cause))
        )


def deadline_after(remaining_seconds: float | None, longest_seconds: float, now: float) -> float:
    """Return the deadline of a request that starts at `now`. `remaining_seconds` is the client's timeout, if any."""
    if remaining_seconds is None or remaining_seconds >= longest_seconds + ANSWER_MARGIN_SECONDS:
        return now + longest_seconds
    return now + max(remaining_seconds - ANSWER_MARGIN_SECONDS, remaining_seconds / 2)
