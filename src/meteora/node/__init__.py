"""The node, which connects the Raft core to the disk, the peers and client requests.

`node` is the entry point. `loop` defines the order of persisting, sending, applying and responding, so start a safety
review there. `upkeep` has the periodic checks. `disk.recovery` rebuilds a consistent state after a crash.
"""

from meteora.node.cluster.members import Member, Members
from meteora.node.cluster.removal import Removal
from meteora.node.node import Node
from meteora.node.settings import NodeSettings

__all__ = ["Member", "Members", "Node", "NodeSettings", "Removal"]
