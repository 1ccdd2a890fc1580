"""Peer connection settings and connection error messages."""

import os
import socket
from typing import Final

from meteora.raft.message import MessageKind

BULK_KINDS: Final = frozenset({MessageKind.APPEND, MessageKind.PROPOSE})
"""The message kinds that carry entries. They use a separate connection, because on a slow link they could delay
heartbeats and votes beyond the election timeout. Raft tolerates reordering of the other messages.
"""

KEEPALIVE_SECONDS: Final = 2
"""Seconds between keepalive checks on a peer connection."""

MAX_MESSAGE_BYTES: Final = 64 * 1024 * 1024
"""Maximum gRPC message size from a peer, with ample headroom for a batch or a single large message. Without a limit,
anyone with access to the port could exhaust the receiver's memory.
"""


def why_unreachable(error: OSError | ValueError) -> str:
    """Return a human-readable reason for a connection failure."""
    if isinstance(error, socket.gaierror):
        return f"can't resolve its host name: {error.strerror}"
    # asyncio's message would repeat the address.
    reason = os.strerror(error.errno) if isinstance(error, OSError) and error.errno else str(error)
    return f"can't connect: {reason}"
