"""One temporary node for many tests, each of which finds it empty."""

from contextlib import suppress

from meteora.embedded.cluster import TIMEOUT_SECONDS
from meteora.embedded.node import Node
from meteora.errors import MeteoraError


class ScratchNode:
    """A node that starts at its first use."""

    def __init__(self) -> None:
        self._node: Node | None = None

    def emptied(self) -> Node:
        """Return a node without keys, leases, users and roles. Emptying is much faster than starting another one."""
        if self._node is None or not _empty(self._node):
            self.close()
            self._node = Node()
        return self._node

    def close(self) -> None:
        """Stop the node."""
        node, self._node = self._node, None
        if node is not None:
            node.close()


def _empty(node: Node) -> bool:
    """Remove all leases and keys. Return False if a test has left the node with users, other members, or broken."""
    with suppress(MeteoraError), node.client(timeout_seconds=TIMEOUT_SECONDS) as client:
        if len(client.status().members) > 1 or client.users() or client.roles():
            return False
        for lease in client.leases():
            client.revoke_lease(lease.lease_id)
        client.delete_prefix("")
        return True
    return False
