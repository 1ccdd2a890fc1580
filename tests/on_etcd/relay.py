"""An address that leads to a server, loses data on request, and can be switched to another server."""

import asyncio
from contextlib import suppress
from typing import Literal, Self

Direction = Literal["requests", "replies"]


class Relay:
    """Passes connections on to `target`, from `async with` to its end."""

    def __init__(self, target: str) -> None:
        self.target = target
        self.loses: Direction | None = None
        self.has_lost = asyncio.Event()
        self.connections = 0
        self._writers: list[asyncio.StreamWriter] = []
        self._tasks: list[asyncio.Task] = []

    async def __aenter__(self) -> Self:
        self._server = await asyncio.start_server(self._accept, "127.0.0.1", 0)
        self.address = f"127.0.0.1:{self._server.sockets[0].getsockname()[1]}"
        return self

    async def __aexit__(self, *_: object) -> None:
        self._server.close()
        self.cut()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    def cut(self) -> None:
        """End all connections. Later ones lose nothing."""
        self.loses = None
        for task in self._tasks:
            task.cancel()
        while self._writers:
            self._writers.pop().transport.abort()

    def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.connections += 1
        self._writers.append(writer)
        self._tasks.append(asyncio.create_task(self._serve(reader, writer)))

    async def _serve(self, requests: asyncio.StreamReader, to_client: asyncio.StreamWriter) -> None:
        replies, to_server = await asyncio.open_connection(*self.target.split(":"))
        self._writers.append(to_server)
        await asyncio.gather(self._pass(requests, to_server, "requests"), self._pass(replies, to_client, "replies"))

    async def _pass(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, direction: Direction) -> None:
        with suppress(ConnectionError):
            while data := await reader.read(1 << 16):
                if self.loses != direction:
                    writer.write(data)
                elif b"lost" in data:
                    self.has_lost.set()
        writer.close()
