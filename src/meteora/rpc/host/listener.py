"""Binding and listening for a server's TCP and Unix sockets.

Rule: a port conflict must fail early. SO_REUSEPORT is never set, and binding is a separate step before listening. A
node therefore detects an existing listener on its address before it joins a cluster.
"""

import errno
import socket
from collections.abc import Iterable, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Any, Final

from meteora.addresses import UNIX_PORT, Address
from meteora.errors import AddressInUse

BACKLOG: Final = 16_384
"""Listen backlog, sized for all of a cluster's clients reconnecting after a restart. Linux caps it at
`net.core.somaxconn`.
"""

_KEEPALIVE: Final = (
    # A client that loses power does not close its connections. Probe after 60 s of silence, and close after another 30
    # s without a response.
    (socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1),
    (socket.IPPROTO_TCP, getattr(socket, "TCP_KEEPIDLE", None), 60),
    (socket.IPPROTO_TCP, getattr(socket, "TCP_KEEPINTVL", None), 10),
    (socket.IPPROTO_TCP, getattr(socket, "TCP_KEEPCNT", None), 3),
)
"""TCP keepalive options. Accepted connections inherit them from the listening socket."""

_ATTEMPTS_AT_ANY_PORT: Final = 16

_ADDRESS_UNAVAILABLE: Final = frozenset({errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT})

_Address = tuple[socket.AddressFamily, tuple[Any, ...]]
"""Family and socket address."""

_HINTS: Final = {
    errno.EADDRINUSE: "it is in use by another process; stop that process, or choose another port",
    errno.EACCES: "permission denied for this port; choose port 1024 or higher",
    errno.EADDRNOTAVAIL: "it is not an address of this host; choose one of its addresses, or 0.0.0.0 for all of them",
}


def bind(host: str, port: int, *, is_dual_stack: bool = False) -> list[socket.socket]:
    """Bind `port` on each address of `host`, without listening. Port 0 picks a port that is free on all.

    Addresses that this machine lacks, such as `::1` without IPv6, are skipped. On failure, raise `AddressInUse` with
    the reason. With `is_dual_stack`, 0.0.0.0 also binds all IPv6 addresses. With `UNIX_PORT`, `host` is a socket path.
    """
    if port == UNIX_PORT:
        return [_bound_to_path(host)]
    addresses = _addresses_of(host, port)
    if is_dual_stack and host == "0.0.0.0":
        addresses.append((socket.AF_INET6, ("::", port, 0, 0)))
    for _ in range(_ATTEMPTS_AT_ANY_PORT):
        try:
            return _bound(host, port, addresses)
        except AddressInUse:
            # The system chose a port that is free on the first address, and may be taken on the next one.
            if port or len(addresses) == 1:
                raise
    return _bound(host, port, addresses)


def _bound_to_path(path: str) -> socket.socket:
    """Bind a Unix socket. Replace a socket file that refuses connections, but no other file."""
    try:
        if Path(path).is_socket():
            with socket.socket(socket.AF_UNIX) as probe:
                probe.setblocking(False)
                if probe.connect_ex(path) == errno.ECONNREFUSED:
                    Path(path).unlink()
        return _bound_to(socket.AF_UNIX, path, is_one_of_many=False)
    except OSError as error:
        is_taken = error.errno == errno.EADDRINUSE
        reason = "the path is in use by another process or file" if is_taken else error.strerror or str(error)
        raise _refusal(path, UNIX_PORT, reason) from error


def _addresses_of(host: str, port: int) -> list[_Address]:
    try:
        found = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)
    except socket.gaierror as error:
        raise _refusal(host, port, _HINTS[errno.EADDRNOTAVAIL]) from error
    # A hosts file may name the same address twice.
    return list(dict.fromkeys((family, address) for family, _, _, _, address in found))


def _bound(host: str, port: int, addresses: Sequence[_Address]) -> list[socket.socket]:
    """Bind the same port on each address that this machine has. Raise `AddressInUse` on failure."""
    listeners: list[socket.socket] = []
    missing: OSError | None = None
    with ExitStack() as opened:
        for family, (name, _, *scope) in addresses:
            shared_port = listeners[0].getsockname()[1] if listeners else port
            try:
                listener = _bound_to(family, (name, shared_port, *scope), is_one_of_many=len(addresses) > 1)
            except OSError as error:
                if error.errno not in _ADDRESS_UNAVAILABLE:
                    raise _refusal_of(host, port, error, str(name) if len(addresses) > 1 else "") from error
                missing = error
            else:
                listeners.append(opened.enter_context(listener))
        if not listeners:
            assert missing is not None
            raise _refusal_of(host, port, missing) from missing
        opened.pop_all()
    return listeners


def _bound_to(family: socket.AddressFamily, address: tuple[Any, ...] | str, *, is_one_of_many: bool) -> socket.socket:
    listener = socket.socket(family, socket.SOCK_STREAM)
    try:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if family == socket.AF_INET6 and is_one_of_many:
            # Otherwise :: would also bind the IPv4 port, which another address in the list may need.
            listener.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        listener.bind(address)
    except OSError:
        listener.close()
        raise
    return listener


def listen(listeners: Iterable[socket.socket], host: str, port: int) -> None:
    """Listen on the sockets from `bind`. Raise `AddressInUse` if another process started listening first."""
    for listener in listeners:
        for level, option, value in _KEEPALIVE:
            if option is not None and port != UNIX_PORT:
                listener.setsockopt(level, option, value)
        listener.setblocking(False)
        try:
            listener.listen(BACKLOG)
        except OSError as error:
            raise _refusal_of(host, port, error) from error


def address_of(host: str, port: int) -> str:
    """Format a host and port as an `Address` string."""
    return str(Address(host, port))


def _refusal(host: str, port: int, reason: str) -> AddressInUse:
    """Return the error for an address that a server can't listen on."""
    return AddressInUse(f"can't listen on {address_of(host, port)}: {reason}")


def _refusal_of(host: str, port: int, error: OSError, failed_address: str = "") -> AddressInUse:
    reason = _HINTS.get(error.errno or 0, error.strerror or str(error))
    return _refusal(host, port, f"at {failed_address}, {reason}" if failed_address else reason)
