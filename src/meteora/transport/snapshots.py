"""Snapshot sending, over a dedicated channel so that other messages are not queued behind it.

The receiver acknowledges each chunk with the next position it expects. Up to `WINDOW_CHUNKS` chunks are in flight, to
keep the link busy. If an acknowledgement has an unexpected position, the sender waits for the remaining
acknowledgements, and resumes from the receiver's position.
"""

import asyncio
from collections import deque

import grpc

from meteora.observability.logs import get_logger
from meteora.pb import peer_pb2
from meteora.pb.peer_pb2_grpc import PeerServiceStub
from meteora.transport.codec import INSTANCE_METADATA_KEY, LEVEL_METADATA_KEY, PROTOCOL_VERSION, RUN_METADATA_KEY
from meteora.transport.dialler import Dialler
from meteora.transport.interface import (
    Identity,
    OutgoingSnapshot,
    SnapshotChunk,
    SnapshotNotSent,
    SnapshotPosition,
    SnapshotUnusable,
)

WINDOW_CHUNKS = 8
"""Maximum unacknowledged chunks. At 256 KiB each, this is the bandwidth-delay product of 1 Gbit/s and 16 ms."""

ANSWER_TIMEOUT_SECONDS = 30.0
"""Timeout for one acknowledgement. The receiver may first have to fsync a whole table on a slow disk."""

PROGRESS_SECONDS = 5.0
"""Minimum seconds between progress log lines for a snapshot transfer."""

SnapshotCall = grpc.aio.StreamStreamCall[peer_pb2.SnapshotPart, peer_pb2.SnapshotWanted]

_log = get_logger("transport")


async def send_snapshot(
    dialler: Dialler, identity: Identity, peer: int, address: str, snapshot: OutgoingSnapshot
) -> None:
    """Send a snapshot to a peer. On failure, raise `SnapshotNotSent` or its subclass `SnapshotUnusable`."""
    async with dialler.open_channel(address) as channel:
        metadata = (
            (INSTANCE_METADATA_KEY, str(identity.instance_id)),
            (RUN_METADATA_KEY, str(identity.run_id)),
            (LEVEL_METADATA_KEY, str(identity.release.level)),
        )
        call = PeerServiceStub(channel).SendSnapshot(metadata=metadata)
        await send_over(call, identity, peer, snapshot)


async def send_over(call: SnapshotCall, identity: Identity, peer: int, snapshot: OutgoingSnapshot) -> None:
    """Send a snapshot over `call`, then close the call. Errors are the same as for `send_snapshot`."""
    try:
        await call.write(peer_pb2.SnapshotPart(offer=_offer(identity, peer, snapshot)))
        await _Sending(call, peer, snapshot).run()
    except TimeoutError:
        raise SnapshotNotSent(f"no answer from node {peer} within {ANSWER_TIMEOUT_SECONDS:g} s") from None
    except (grpc.aio.AioRpcError, asyncio.InvalidStateError) as error:
        # The call's status is more informative than the exception.
        raise SnapshotNotSent(
            f"the transfer to node {peer} failed: {await call.details() or await call.code()}"
        ) from error
    finally:
        call.cancel()


def _offer(identity: Identity, receiver: int, snapshot: OutgoingSnapshot) -> peer_pb2.SnapshotOffer:
    return peer_pb2.SnapshotOffer(
        protocol_version=PROTOCOL_VERSION,
        cluster_id=identity.cluster_id,
        sender=identity.node_id,
        receiver=receiver,
        term=snapshot.term,
        manifest=snapshot.manifest,
    )


class _Sending:
    """The transfer of one snapshot."""

    def __init__(self, call: SnapshotCall, peer: int, snapshot: OutgoingSnapshot) -> None:
        self._call = call
        self._peer = peer
        self._snapshot = snapshot
        self._next: SnapshotPosition | None = None
        """The next position to send; None before the first response and at the end."""
        self._expected: deque[SnapshotPosition] = deque()
        """The positions expected in the acknowledgements of the in-flight chunks."""
        self._sent_bytes = 0
        self._reported_at = asyncio.get_running_loop().time()

    async def run(self) -> None:
        wanted = await self._answer()
        self._next = _position(wanted)
        while not wanted.is_complete:
            await self._fill_window()
            wanted = await self._answer()
            if _position(wanted) != self._expected.popleft():
                wanted = await self._start_over(wanted)

    async def _fill_window(self) -> None:
        while self._next is not None and len(self._expected) < WINDOW_CHUNKS:
            await self._send_next(self._next)
        if not self._expected:
            raise SnapshotNotSent(f"node {self._peer} requested data beyond the end of the snapshot")

    async def _send_next(self, position: SnapshotPosition) -> None:
        found = await self._snapshot.read(position)
        if found is None:
            self._next = None
            return
        chunk, self._next = found
        await self._call.write(_part(chunk))
        self._expected.append(self._next)
        self._sent_bytes += len(chunk.data)
        self._report_progress()

    async def _start_over(self, wanted: peer_pb2.SnapshotWanted) -> peer_pb2.SnapshotWanted:
        """Wait for all in-flight chunks to be acknowledged, and resume from the last reported position."""
        while self._expected:
            self._expected.popleft()
            wanted = await self._answer()
        self._next = _position(wanted)
        return wanted

    async def _answer(self) -> peer_pb2.SnapshotWanted:
        async with asyncio.timeout(ANSWER_TIMEOUT_SECONDS):
            wanted = await self._call.read()
        if not isinstance(wanted, peer_pb2.SnapshotWanted):
            raise SnapshotNotSent(
                f"node {self._peer} ended the transfer: {await self._call.details() or 'no reason given'}"
            )
        if wanted.refusal:
            kind = SnapshotUnusable if wanted.is_damaged else SnapshotNotSent
            raise kind(f"node {self._peer} ended the transfer: {wanted.refusal}")
        return wanted

    def _report_progress(self) -> None:
        now = asyncio.get_running_loop().time()
        if now - self._reported_at >= PROGRESS_SECONDS:
            self._reported_at = now
            _log.info("sending a snapshot", peer=self._peer, sent_mebibytes=self._sent_bytes >> 20)


def _position(wanted: peer_pb2.SnapshotWanted) -> SnapshotPosition:
    return SnapshotPosition(wanted.table_number, wanted.offset_bytes)


def _part(chunk: SnapshotChunk) -> peer_pb2.SnapshotPart:
    (table_number, offset_bytes), data, checksum = chunk
    return peer_pb2.SnapshotPart(table_number=table_number, offset_bytes=offset_bytes, data=data, checksum=checksum)
