"""The names of a server's clients. Limits and fair shares count by them, so each connection needs its own."""

from itertools import count
from typing import Final

UNIX: Final = "unix"
"""The host of all clients on a Unix socket. Their port is the number of the connection."""

_numbers: Final = count(1)


def peer_of(address: object) -> tuple[str, int] | None:
    """Return the host and the port for a new connection's remote address; None if the socket has none."""
    if isinstance(address, tuple):
        return address[0], address[1]
    return None if address is None else (UNIX, next(_numbers))
