"""Snapshot transfer between the real sender and receiver, over a simulated gRPC call.

As in gRPC, messages arrive in order or the call breaks. Packet loss, a partition or a dead process breaks the call, but
both ends detect this only after a delay. A chunk may arrive corrupted.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from contextlib import aclosing
from functools import partial
from random import Random
from typing import Any, Final, NoReturn, Protocol, cast

from zlib_ng.zlib_ng import crc32

from meteora.errors import MeteoraError
from meteora.pb import peer_pb2
from meteora.testing.bandwidth import Medium, Pipe
from meteora.testing.loop import Process
from meteora.transport.codec import INSTANCE_METADATA_KEY, LEVEL_METADATA_KEY
from meteora.transport.incoming import PeerReceiver
from meteora.transport.interface import Identity, OutgoingSnapshot, SnapshotChunk, SnapshotPosition
from meteora.transport.snapshots import SnapshotCall, send_over

KEEPALIVE_SECONDS: Final = (0.1, 4.0)
"""Minimum and maximum seconds between checks for a broken call. Real nodes use keepalive pings."""

PIECES_PER_CHUNK: Final = 16
"""Divisor of a real chunk's size. A chunk is not truncated below the result, because each simulated chunk needs a disk
read.
"""


class Line(Medium, Protocol):
    """The subset of the network that a snapshot call uses."""

    random: Random

    def passes(self, sender: str, receiver: str) -> bool:
        """Decide whether a packet gets through."""

    def delay_seconds(self) -> float:
        """Return a random packet latency."""

    def spoils(self) -> bool:
        """Decide whether a chunk is corrupted in transit."""

    def snapshot_receiver(self, address: str) -> "SnapshotEndpoint | None":
        """Return the receiver of snapshots at this address."""


class SnapshotEndpoint:
    """A node's endpoint for incoming snapshots."""

    def __init__(self, process: Process, receiver: PeerReceiver) -> None:
        self.process = process
        self.receiver = receiver
        self._handlers: dict[asyncio.Task[None], None] = {}

    def serve(self, call: "_Call") -> None:
        """Start the handler for a call, unless the call has ended. This runs in the receiver's process."""
        if call.is_over:
            return
        handler = call.handler = asyncio.ensure_future(call.answer(self.receiver))
        self._handlers[handler] = None
        handler.add_done_callback(self._ended)

    def _ended(self, handler: "asyncio.Task[None]") -> None:
        del self._handlers[handler]
        if not handler.cancelled():
            handler.result()

    async def close(self) -> None:
        """Cancel the active handlers, and wait for them."""
        for handler in self._handlers:
            handler.cancel()
        while self._handlers:
            await asyncio.wait(list(self._handlers))


async def send_snapshot(
    line: Line,
    process: Process,
    identity: Identity,
    snapshot: OutgoingSnapshot,
    *,
    peer: int,
    address: str,
    chunk_bytes: int,
) -> None:
    """Send a snapshot to a peer with the real sender, and propagate its errors.

    Each chunk is truncated to `chunk_bytes`, or to its size divided by `PIECES_PER_CHUNK` if that is larger.
    """
    call = _Call(line, process, identity, address)
    await send_over(cast(SnapshotCall, call), identity, peer, _InPieces(snapshot, chunk_bytes))


class _InPieces:
    """A wrapper that splits a snapshot into smaller chunks, because a small state fits in one real chunk."""

    def __init__(self, snapshot: OutgoingSnapshot, max_bytes: int) -> None:
        self.term = snapshot.term
        self.manifest = snapshot.manifest
        self._snapshot = snapshot
        self._max_bytes = max_bytes

    async def read(self, position: SnapshotPosition) -> tuple[SnapshotChunk, SnapshotPosition] | None:
        """Return the chunk at `position` and the next position, or None at the end."""
        found = await self._snapshot.read(position)
        if found is None:
            return None
        size_bytes = max(self._max_bytes, len(found[0].data) // PIECES_PER_CHUNK)
        data = found[0].data[:size_bytes]
        if len(data) == len(found[0].data):
            return found
        after = SnapshotPosition(position.table_number, position.offset_bytes + size_bytes)
        return SnapshotChunk(position, data, crc32(data)), after


class _Aborted(Exception):
    """The receiver's rejection of a call, with the reason as its message."""


class _Context:
    """The part of gRPC's context that the receiver uses."""

    def __init__(self, identity: Identity) -> None:
        self._identity = identity

    def invocation_metadata(self) -> tuple[tuple[str, str], ...]:
        level = self._identity.release.level
        return ((INSTANCE_METADATA_KEY, str(self._identity.instance_id)), (LEVEL_METADATA_KEY, str(level)))

    def peer(self) -> str:
        return self._identity.raft_address

    async def abort(self, _code: object, details: str, _metadata: object = ()) -> NoReturn:
        raise _Aborted(details)


class _Queue:
    """The unread messages at one end of a call. After `end`, new messages are dropped."""

    def __init__(self) -> None:
        self._items: deque[Any] = deque()
        self._waiter: asyncio.Future[None] | None = None
        self.is_ended = False

    def push(self, item: object) -> None:
        if not self.is_ended:
            self._items.append(item)
            self._wake()

    def end(self) -> None:
        self.is_ended = True
        self._wake()

    def _wake(self) -> None:
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)

    async def next(self) -> Any:
        """Wait for the next item and return it, or None at the end."""
        while not self._items:
            if self.is_ended:
                return None
            self._waiter = asyncio.get_running_loop().create_future()
            await self._waiter
        return self._items.popleft()

    def __aiter__(self) -> "_Queue":
        return self

    async def __anext__(self) -> Any:
        item = await self.next()
        if item is None:
            raise StopAsyncIteration
        return item


class _Direction:
    """One direction of a call. It delivers in order, and stops after the first loss."""

    def __init__(self, line: Line, sender: str, receiver: str) -> None:
        self._line = line
        self._ends = (sender, receiver)
        self._last_arrival = 0.0
        self.is_cut = False

    def carry(self, process: Process, callback: Callable[..., object], *arguments: object) -> None:
        """Run a callback in `process` after the network delay, unless this direction is broken."""
        self.is_cut = self.is_cut or not self._line.passes(*self._ends)
        if not self.is_cut:
            now = self._line.loop.now
            self._last_arrival = max(self._last_arrival, now + self._line.delay_seconds())
            self._line.loop.call_in(process, self._last_arrival - now, callback, *arguments)


class _Call:
    """A snapshot call, which acts as the sender's gRPC call object and feeds the receiver's request stream."""

    def __init__(self, line: Line, process: Process, identity: Identity, address: str) -> None:
        self._line = line
        self._process = process
        self._identity = identity
        self._address = address
        self._pipe = Pipe(line)
        self._out = _Direction(line, identity.raft_address, address)
        self._back = _Direction(line, address, identity.raft_address)
        self._endpoint: SnapshotEndpoint | None = None
        self._parts = _Queue()
        self._answers = _Queue()
        self._details = ""
        self.is_over = False
        self.handler: asyncio.Task[None] | None = None
        self._schedule_keepalive()

    # The sender's end

    async def write(self, part: peer_pb2.SnapshotPart) -> None:
        if self._answers.is_ended:
            raise asyncio.InvalidStateError("the call has already finished")
        if part.data and self._line.spoils():
            part.data = bytes([part.data[0] ^ 1]) + part.data[1:]
        self._pipe.send(len(part.data), partial(self._out.carry, self._line.loop.outside, self._arrive, part))

    async def read(self) -> peer_pb2.SnapshotWanted | None:
        return cast("peer_pb2.SnapshotWanted | None", await self._answers.next())

    async def details(self) -> str:
        return self._details

    async def code(self) -> str:
        return "UNAVAILABLE"

    def cancel(self) -> None:
        if not self.is_over:
            self.is_over = True
            self._line.loop.call_in(self._line.loop.outside, self._line.delay_seconds(), self._hang_up)

    # In transit

    def _arrive(self, part: peer_pb2.SnapshotPart) -> None:
        endpoint = self._line.snapshot_receiver(self._address)
        if endpoint is None or endpoint is not (self._endpoint or endpoint):
            self._back.carry(self._process, self._end, "the connection was refused")
        elif self._endpoint is None:
            self._endpoint = endpoint
            self._parts.push(part)
            self._line.loop.run_in(endpoint.process, endpoint.serve, self)
        else:
            self._line.loop.run_in(endpoint.process, self._parts.push, part)

    def _end(self, details: str) -> None:
        """End the response stream. This runs in the sender's process."""
        self._details = self._details or details
        self._answers.end()

    def _schedule_keepalive(self) -> None:
        seconds = self._line.random.uniform(*KEEPALIVE_SECONDS)
        self._line.loop.call_in(self._line.loop.outside, seconds, self._check_connection)

    def _check_connection(self) -> None:
        """Break the call if either end is gone or a packet was lost. Otherwise schedule the next check."""
        if self.is_over:
            return
        is_gone = self._line.snapshot_receiver(self._address) is not self._endpoint
        if is_gone or self._process.is_dead or self._out.is_cut or self._back.is_cut:
            self.is_over = True
            self._line.loop.call_in(self._process, 0.0, self._end, "the connection is broken")
            self._hang_up()
        else:
            self._schedule_keepalive()

    def _hang_up(self) -> None:
        if self._endpoint is not None and self.handler is not None:
            self._line.loop.call_in(self._endpoint.process, 0.0, self.handler.cancel)

    # The receiver's end

    async def answer(self, receiver: PeerReceiver) -> None:
        """Run the real receiver on the incoming chunks, and send its responses back."""
        details = ""
        try:
            context = cast(Any, _Context(self._identity))
            async with aclosing(cast(Any, receiver.SendSnapshot(self._parts, context))) as answers:
                async for wanted in answers:
                    self._back.carry(self._process, self._answers.push, wanted)
        except (_Aborted, MeteoraError) as error:
            details = str(error)
        self._back.carry(self._process, self._end, details)
