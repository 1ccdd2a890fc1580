"""Event history entries for members that stop or resume responding."""

from typing import Final

from meteora.node import Node
from meteora.transport.outgoing import GrpcTransport

MAX_MISSED_CHECKS: Final = 2
"""Failed checks before a member counts as unresponsive. A new leader needs time to receive its first responses."""


class MemberWatch:
    """A monitor of whether the other members respond to this node."""

    def __init__(self, node: Node, transport: GrpcTransport) -> None:
        self._node = node
        self._transport = transport
        self._missed: dict[int, int] = {}
        """Consecutive failed checks by member."""

    def look(self) -> None:
        """Record an event for each member that has stopped or resumed responding."""
        others = self._node.members.by_id.keys() - {self._node.node_id}
        self._missed = {member: missed for member, missed in self._missed.items() if member in others}
        for member in sorted(others):
            if self._answers(member):
                if self._missed.pop(member, 0) >= MAX_MISSED_CHECKS:
                    self._node.events.note(f"node {member} is responding again")
                continue
            self._missed[member] = self._missed.get(member, 0) + 1
            if self._missed[member] == MAX_MISSED_CHECKS:
                self._node.events.note(f"node {member} is not responding")

    def _answers(self, member: int) -> bool:
        """Return whether the member is connected and, if this node is the leader, recently active."""
        link = self._transport.links.get(member)
        is_connected = link is not None and link.is_connected
        return is_connected and (not self._node.leads or self._node.leadership.hears(member))
