"""A node without users gives way to a new node that needs one of its ports.

For each of its ports, a node listens on an abstract Unix socket. These belong to the network namespace, as ports do,
and vanish with their process. A new node connects, and waits for the end of the connection. A node that has users ends
it at once. A node without users stops, and so ends it last.
"""

import socket
from collections.abc import Iterable
from contextlib import suppress


def ask_for_ports(ports: Iterable[int], timeout_seconds: float) -> None:
    """Wait until no unused node has one of the ports. The node's own start reports any port that stays in use."""
    for port in ports:
        with suppress(OSError), socket.socket(socket.AF_UNIX) as request:
            request.settimeout(timeout_seconds)
            request.connect(_name(port))
            request.recv(1)


class PortRequests:
    """The requests of new nodes for the ports of this one."""

    def __init__(self, ports: Iterable[int]) -> None:
        self._listeners: list[socket.socket] = []
        self._requests: list[socket.socket] = []
        for port in ports:
            # A node on another address may have the same port.
            with suppress(OSError):
                self._listeners.append(socket.create_server(_name(port), family=socket.AF_UNIX))
                self._listeners[-1].setblocking(False)

    def receive(self) -> bool:
        """Return whether a new node asks for a port. It waits until `refuse`, or until this process has ended."""
        for listener in self._listeners:
            with suppress(BlockingIOError):
                self._requests.append(listener.accept()[0])
        return bool(self._requests)

    def refuse(self) -> None:
        """Let the new nodes go on without the ports."""
        while self._requests:
            self._requests.pop().close()


def _name(port: int) -> str:
    return f"\0meteora-port-{port}"
