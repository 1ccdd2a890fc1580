"""Batched accepting of pending connections on listening sockets.

uvloop's servers accept one connection per event loop iteration, so a busy node would need minutes to absorb a reconnect
storm.
"""

import asyncio
import errno
import socket
from collections.abc import Callable
from typing import Final

AT_ONCE: Final = 128
"""Maximum accepted connections whose protocols have not started. A full batch is a few milliseconds of work."""

PAUSE_SECONDS: Final = 0.1
"""Seconds to stop accepting after running out of file descriptors or memory."""

_EXHAUSTED: Final = frozenset({errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM})

NewProtocol = Callable[[], asyncio.Protocol]


class Acceptor:
    """The listening sockets of one endpoint."""

    def __init__(self, free: Callable[[], int], on_exhausted: Callable[[OSError], None]) -> None:
        """Create an acceptor. `free` returns the number of free connection slots.

        At the limit, connections are accepted one at a time, so that each is checked against an exact count.
        """
        self._free = free
        self._on_exhausted = on_exhausted
        self._listeners: dict[socket.socket, NewProtocol] = {}
        self._opening: set[asyncio.Task[None]] = set()

    def add(self, listener: socket.socket, backlog: int, new_protocol: NewProtocol) -> None:
        """Accept connections on a socket until `close`."""
        listener.setblocking(False)
        listener.listen(backlog)
        self._listeners[listener] = new_protocol
        self._resume(listener)

    def close(self) -> None:
        """Close the listening sockets."""
        while self._listeners:
            listener, _ = self._listeners.popitem()
            asyncio.get_running_loop().remove_reader(listener.fileno())
            listener.close()

    async def wait_closed(self) -> None:
        """Wait until all accepted connections have started or failed. The caller must call `close` first."""
        if self._opening:
            await asyncio.wait(self._opening)

    def _resume(self, listener: socket.socket) -> None:
        if listener in self._listeners:
            asyncio.get_running_loop().add_reader(listener.fileno(), self._accept, listener)

    def _accept(self, listener: socket.socket) -> None:
        loop = asyncio.get_running_loop()
        for _ in range(min(max(self._free(), 1), AT_ONCE) - len(self._opening)):
            try:
                connection, _ = listener.accept()
            except OSError as error:
                # Any other error means that the backlog is empty, or that its first connection has failed.
                if error.errno in _EXHAUSTED:
                    self._on_exhausted(error)
                    loop.remove_reader(listener.fileno())
                    loop.call_later(PAUSE_SECONDS, self._resume, listener)
                return
            task = loop.create_task(_open(connection, self._listeners[listener]))
            self._opening.add(task)
            task.add_done_callback(self._opening.discard)


async def _open(connection: socket.socket, new_protocol: NewProtocol) -> None:
    try:
        await asyncio.get_running_loop().connect_accepted_socket(new_protocol, connection)
    except OSError:
        connection.close()
