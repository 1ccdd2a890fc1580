"""The limits of a connection between peers, and the reason for a failed one."""

import os
import socket
from typing import Final

from meteora.raft.message import MessageKind

BULK_KINDS: Final = frozenset({MessageKind.APPEND, MessageKind.PROPOSE})
"""The messages that carry entries. They have a connection of their own: on a slow link, a heartbeat or a vote would
wait behind them for longer than an election timeout. Raft accepts the other messages in any order."""

KEEPALIVE_SECONDS: Final = 2
"""Seconds without data after which a peer is pinged. The connection ends if the answer takes as long again."""

MAX_MESSAGE_BYTES: Final = 64 * 1024 * 1024
"""Longest gRPC message that a receiver accepts: a batch, or one longer message alone, with a large reserve. Without a
limit, anyone with access to the port could fill the receiver's memory."""


def why_unreachable(error: OSError | ValueError) -> str:
    """Return why there is no connection, for people."""
    if isinstance(error, socket.gaierror):
        return f"can't resolve its host name: {error.strerror}"
    # asyncio's message would repeat the address.
    reason = os.strerror(error.errno) if isinstance(error, OSError) and error.errno else str(error)
    return f"can't connect: {reason}"
