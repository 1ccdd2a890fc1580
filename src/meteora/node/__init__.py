"""A node: joins the core to the disk, the peers and the requests.

`node` is the door. `loop` is the file to read to trust the system: it has the order of persisting, sending, applying
and answering. `upkeep` has all that a node checks at each tick. `disk.recovery` makes one state of what a crash left
on disk.
"""

from meteora.node.cluster.members import Member, Members
from meteora.node.cluster.removal import Removal
from meteora.node.node import Node
from meteora.node.settings import NodeSettings

__all__ = ["Member", "Members", "Node", "NodeSettings", "Removal"]
