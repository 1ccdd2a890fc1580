"""A network that takes time: a relay, in a process of its own, delays the bytes of each connection both ways."""

import select
import socket
import sys
from collections import deque
from collections.abc import Mapping
from contextlib import AbstractContextManager, suppress
from selectors import EVENT_READ, EpollSelector
from time import monotonic
from typing import Final

from bench.processes import emulating, free_port

HOST: Final = "127.0.0.1"
READ_BYTES: Final = 1 << 16


class SlowLinks:
    """The ports of a relay, each in front of a server's port."""

    def __init__(self) -> None:
        self._outer_ports: dict[int, int] = {}

    def outer_port(self, port: int) -> int:
        """Return the relay's port that leads to this one. Ask for all before `relaying`."""
        if port not in self._outer_ports:
            self._outer_ports[port] = free_port()
        return self._outer_ports[port]

    def relaying(self, one_way_seconds: float) -> AbstractContextManager[None]:
        """Run the relay during a block."""
        listeners = [socket.create_server((HOST, outer)).detach() for outer in self._outer_ports.values()]
        return emulating(__name__, one_way_seconds, listeners, *self._outer_ports)


class _Relay:
    """Writes block, so it is for loads that fit the sockets' buffers."""

    def __init__(self, ports: Mapping[socket.socket, int], seconds: float) -> None:
        self._ports, self._seconds = ports, seconds
        self._due: deque[tuple[float, socket.socket, bytes]] = deque()
        """When to write to which socket. No bytes stand for the end."""
        self._selector = EpollSelector()
        for each in (sys.stdin, *ports):
            self._selector.register(each, EVENT_READ)

    def run(self) -> None:
        while True:
            # Epoll's own timeout counts whole milliseconds.
            select.select([self._selector], [], [], max(self._due[0][0] - monotonic(), 0) if self._due else None)
            for key, _ in self._selector.select(0):
                if not isinstance(key.fileobj, socket.socket):
                    return
                if key.data is None:
                    self._accept(key.fileobj)
                else:
                    self._read(key.fileobj, key.data)
            while self._due and self._due[0][0] <= monotonic():
                _, target, data = self._due.popleft()
                with suppress(OSError):
                    target.sendall(data) if data else target.shutdown(socket.SHUT_WR)

    def _accept(self, listener: socket.socket) -> None:
        near, _ = listener.accept()
        try:
            far = socket.create_connection((HOST, self._ports[listener]))
        except OSError:
            near.close()
            return
        for source, target in ((near, far), (far, near)):
            source.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            self._selector.register(source, EVENT_READ, target)

    def _read(self, source: socket.socket, target: socket.socket) -> None:
        try:
            data = source.recv(READ_BYTES)
        except OSError:
            data = b""
        if not data:
            # A socket closes with its last reference, once both directions have ended.
            self._selector.unregister(source)
        self._due.append((monotonic() + self._seconds, target, data))


if __name__ == "__main__":
    _numbers = [int(word) for word in sys.argv[2:]]
    _listeners = [socket.socket(fileno=each) for each in _numbers[: len(_numbers) // 2]]
    _Relay(dict(zip(_listeners, _numbers[len(_listeners) :], strict=True)), float(sys.argv[1])).run()
