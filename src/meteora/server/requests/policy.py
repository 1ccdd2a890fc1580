"""The policy for all requests of one node: callers, limits, deadlines, and the node that serves a request."""

import asyncio
from typing import Final

from meteora.errors import NotApplied, OutcomeUnknown, Overloaded, RequestError
from meteora.node.node import Node
from meteora.server.activity.record import Journal
from meteora.server.requests.gate import Gate
from meteora.server.requests.limits import Limits

ANSWER_MARGIN_SECONDS: Final = 0.25
"""Time that is kept before a client's own deadline, so that the client gets an answer and not its own time-out: two
ticks, and the way back."""


class _NoLeader(NotApplied):
    """This node forwards nothing, and no leader is known that the client could ask."""


class Policy:
    """The policy of one node; see the package for the way of a request through it."""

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
        """`forwards`: this node serves clients while another one leads; False with `--no-forward`."""
        self.node = node
        self.cluster = b"%016x" % cluster_id
        """The id of this node's cluster, as requests name it."""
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
        """Return when to give a request up, in the loop's time. Its client waits so long; None: for ever."""
        return deadline_after(remaining_seconds, self.timeout_seconds, self._loop.time())

    async def is_served_here(self, deadline: float, *, forwards: bool) -> bool:
        """Wait until this node may serve what needs the leader. False if the client has to ask the leader itself.

        A node that was out of touch catches up first: its state may say that a caller has a right that has ended.
        Raises `NotApplied` or `Overloaded`.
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
        """Return the error of a write for which `is_served_here` raised `cause`; it may have been sent before."""
        if not isinstance(cause, _NoLeader):
            return self.node.unanswered(cause, may_be_applied=may_be_applied)
        return (
            OutcomeUnknown(f"{self.node.leadership.why_unanswered()}: a retry is safe")
            if may_be_applied
            else NotApplied(str(cause))
        )


def deadline_after(remaining_seconds: float | None, longest_seconds: float, now: float) -> float:
    """Return the deadline of a request at `now`. Its client waits for `remaining_seconds`; None: for ever."""
    if remaining_seconds is None or remaining_seconds >= longest_seconds + ANSWER_MARGIN_SECONDS:
        return now + longest_seconds
    return now + max(remaining_seconds - ANSWER_MARGIN_SECONDS, remaining_seconds / 2)
