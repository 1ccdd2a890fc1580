"""Client addresses. Fair shares are keyed by address, so each connection needs a unique one."""

from itertools import count
from typing import Final

UNIX: Final = "unix"
"""Placeholder host for Unix socket clients. Their port is a connection sequence number."""

_numbers: Final = count(1)


def peer_of(address: object) -> tuple[str, int] | None:
    """Return the host and the port for a new connection's remote address; None if the socket has none."""
    if isinstance(address, tuple):
        return address[0], address[1]
    return None if address is None else (UNIX, next(_numbers))
