"""A TCP proxy that injects network faults: delay, packet loss, one-way or two-way partitions, and resets.

Rules:

- Data arrives in order and without gaps, as TCP guarantees. Packet loss is therefore modelled as a retransmission
  delay, which also holds up later data.
- A partition closes no connection. Data sent during it arrives when it heals, if the connection still exists.
"""

import asyncio
from collections.abc import Callable
from random import Random
from typing import Final

RETRANSMISSION_SECONDS: Final = 0.2
"""Linux's minimum TCP retransmission timeout, in seconds."""

_PIECE_BYTES: Final = 64 * 1024


class Proxy:
    """A proxy for one target address. It must be used on a single event loop."""

    def __init__(self, host: str, port: int, random: Random) -> None:
        """Create a proxy for the target at `host` and `port`. `random` determines delays and losses."""
        self._host = host
        self._port = port
        self._random = random
        self._server: asyncio.Server | None = None
        self._connections: set[asyncio.Task[None]] = set()
        self._there, self._back = asyncio.Event(), asyncio.Event()
        self.longest_delay_seconds = 0.0
        """Maximum random delay per chunk in seconds, excluding retransmissions. Later chunks wait behind it."""
        self.loss = 0.0
        """Probability, from 0 to 1, that a transmission of a chunk is lost."""
        self.heal()

    async def listen(self, host: str, port: int) -> None:
        """Listen on `host` and `port`. Raises `OSError`."""
        self._server = await asyncio.start_server(self._serve, host, port, limit=_PIECE_BYTES)

    async def close(self) -> None:
        """Stop listening and abort all connections."""
        if self._server is not None:
            self._server.close()
        self.break_off()
        while self._connections:
            await asyncio.wait(self._connections)

    def cut(self, *, there: bool = True, back: bool = True) -> None:
        """Hold back traffic to the target (`there`), from the target (`back`), or both."""
        for is_cut, passes in ((there, self._there), (back, self._back)):
            if is_cut:
                passes.clear()

    def heal(self) -> None:
        """Resume traffic in both directions."""
        self._there.set()
        self._back.set()

    def break_off(self) -> None:
        """Abort all current connections at both ends."""
        for connection in self._connections:
            connection.cancel()

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        # asyncio created this task for the connection, and may hold no strong reference to it.
        task = asyncio.current_task()
        assert task is not None
        self._connections.add(task)
        try:
            await self._join(reader, writer)
        except (OSError, asyncio.CancelledError):
            pass  # The other end notices when its own connection is aborted.
        finally:
            self._connections.discard(task)
            writer.transport.abort()

    async def _join(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Forward in both directions until either end closes."""
        far_reader, far_writer = await asyncio.open_connection(self._host, self._port, limit=_PIECE_BYTES)
        ways = [
            asyncio.ensure_future(self._forward(reader, far_writer, self._there)),
            asyncio.ensure_future(self._forward(far_reader, writer, self._back)),
        ]
        try:
            await asyncio.wait(ways, return_when=asyncio.FIRST_COMPLETED)
        finally:
            for way in ways:
                way.cancel()
            far_writer.transport.abort()  # Before the wait, which `break_off` can cancel.
            await asyncio.gather(*ways, return_exceptions=True)

    async def _forward(self, source: asyncio.StreamReader, sink: asyncio.StreamWriter, passes: asyncio.Event) -> None:
        while piece := await source.read(_PIECE_BYTES):
            await asyncio.sleep(self._pause_seconds())
            await passes.wait()
            sink.write(piece)
            await sink.drain()

    def _pause_seconds(self) -> float:
        random: Callable[[], float] = self._random.random
        pause_seconds = self.longest_delay_seconds * random()
        while random() < self.loss:
            pause_seconds += RETRANSMISSION_SECONDS
        return pause_seconds
