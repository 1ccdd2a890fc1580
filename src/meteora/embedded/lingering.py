"""Port handover: a new embedded node can ask an unused, lingering one to stop and release its ports.

A node listens on one abstract Unix socket per port that it can hand over. Like ports, these sockets belong to the
network namespace and disappear with their process. A new node connects and waits for the connection to close. A node
that is in use closes it at its next check. An unused node stops, which closes the connection after the ports are free.
"""

import socket
from collections.abc import Iterable
from contextlib import suppress


def ask_for_ports(ports: Iterable[int], timeout_seconds: float) -> None:
    """Wait for unused nodes to release the ports. Startup later reports any port that is still in use."""
    for port in ports:
        with suppress(OSError), socket.socket(socket.AF_UNIX) as request:
            request.settimeout(timeout_seconds)
            request.connect(_name(port))
            request.recv(1)


class PortRequests:
    """Requests from new nodes for this node's ports."""

    def __init__(self, ports: Iterable[int]) -> None:
        self._listeners: list[socket.socket] = []
        self._requests: list[socket.socket] = []
        for port in ports:
            # A node on another address may have the same port.
            with suppress(OSError):
                self._listeners.append(socket.create_server(_name(port), family=socket.AF_UNIX))
                self._listeners[-1].setblocking(False)

    def receive(self) -> bool:
        """Accept new port requests, and return whether any request is pending."""
        for listener in self._listeners:
            with suppress(BlockingIOError):
                self._requests.append(listener.accept()[0])
        return bool(self._requests)

    def refuse(self) -> None:
        """Reject the pending requests by closing their connections."""
        while self._requests:
            self._requests.pop().close()


def _name(port: int) -> str:
    return f"\0meteora-port-{port}"
