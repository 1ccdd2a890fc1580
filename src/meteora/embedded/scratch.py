"""A temporary node that many tests share, and that is emptied between them."""

from contextlib import suppress

from meteora.client import LeaseLost
from meteora.embedded.cluster import TIMEOUT_SECONDS
from meteora.embedded.node import Node
from meteora.embedded.process import ReservedPorts
from meteora.errors import MeteoraError


class ScratchNode:
    """A node that keeps its endpoint, even if another node replaces it."""

    def __init__(self) -> None:
        self._ports = ReservedPorts()
        self._kv_port = self._ports.reserve()
        self.node = Node(kv_port=self._kv_port)

    def empty(self) -> None:
        """Remove all keys, leases, users and custom roles. Replace the node if necessary, which is much slower."""
        if not _empty(self.node):
            self.node.close()
            self.node = Node(kv_port=self._kv_port)

    def close(self) -> None:
        """Stop the node."""
        self.node.close()
        self._ports.close()


def _empty(node: Node) -> bool:
    """Remove all leases and keys. Return False if the node has users, custom roles or peers, or is broken."""
    # A node that has failed is not restarted. A node whose replacement has failed is closed.
    with suppress(MeteoraError, RuntimeError), node.client(timeout_seconds=TIMEOUT_SECONDS) as client:
        # The role root always exists.
        if len(client.status().members) > 1 or client.users() or set(client.roles()) - {"root"}:
            return False
        for lease in client.leases():
            # The lease may have expired since it was listed.
            with suppress(LeaseLost):
                client.revoke_lease(lease.lease_id)
        client.delete_prefix("")
        return True
    return False
