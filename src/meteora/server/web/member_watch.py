"""Members that stop answering, as lines in the history of a node."""

from typing import Final

from meteora.node import Node
from meteora.transport.outgoing import GrpcTransport

PATIENCE_LOOKS: Final = 2
"""Looks without an answer before a member counts as silent: a new leader has yet to hear from the others."""


class MemberWatch:
    """The other members as one node knows them: whether they answer."""

    def __init__(self, node: Node, transport: GrpcTransport) -> None:
        self._node = node
        self._transport = transport
        self._missed: dict[int, int] = {}
        """By member, the looks in a row that found it silent."""

    def look(self) -> None:
        """Note each member that answers no longer, or again."""
        others = self._node.members.by_id.keys() - {self._node.node_id}
        self._missed = {member: missed for member, missed in self._missed.items() if member in others}
        for member in sorted(others):
            if self._answers(member):
                if self._missed.pop(member, 0) >= PATIENCE_LOOKS:
                    self._node.events.note(f"node {member} is responding again")
                continue
            self._missed[member] = self._missed.get(member, 0) + 1
            if self._missed[member] == PATIENCE_LOOKS:
                self._node.events.note(f"node {member} is not responding")

    def _answers(self, member: int) -> bool:
        """Return whether there is a connection, and a leader hears from the member on it."""
        link = self._transport.links.get(member)
        is_connected = link is not None and link.is_connected
        return is_connected and (not self._node.leads or self._node.leadership.hears(member))
