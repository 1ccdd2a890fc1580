"""The outgoing messages and reports for one peer stream.

Rules:

- On an open stream, `flush` writes to the socket synchronously. It defers work while the stream has queued data, and
  after `TURN_BYTES`.
- A large entry is sent in chunks if the peer's release supports them.
- The outbox drops new messages during backoff or if its queue is full. It drops queued messages when a stream closes or
  fails to open. Raft tolerates this loss.
"""

import asyncio
from typing import Final

from meteora.http2.stream import Stream
from meteora.pb import peer_pb2
from meteora.raft.message import Message
from meteora.rpc.wire.framing import PREFIX, frame
from meteora.transport.codec import EntryHeaders, encode_batch
from meteora.transport.interface import DiskUsage, Identity, Inbox, Promises
from meteora.transport.legacy import to_protobuf
from meteora.transport.packed import pack_batch
from meteora.transport.queue import OutgoingQueue

TURN_BYTES: Final = 2 * 1024 * 1024
"""Bytes to send before yielding to the event loop. Otherwise, sending to a fast peer could block the loop."""

_LONG_BYTES: Final = 64 << 10
"""Batch size in bytes from which the prefix is sent separately, to avoid copying the batch."""


class Outbox:
    """The sender for one of a peer's two streams, which `PeerLink` opens and reopens."""

    def __init__(self, identity: Identity, peer: int, inbox: Inbox) -> None:
        self._identity = identity
        self._peer = peer
        self._inbox = inbox
        self._loop = asyncio.get_running_loop()
        self._queue = OutgoingQueue()
        self._report = b""
        self._disk_usage: DiskUsage | None = None
        self._promises: Promises | None = None
        self._stream: Stream | None = None
        """The open stream, or None while the link is not connected."""
        self._takes_parts = self._takes_packed = False
        self._is_pausing = self._is_flush_due = self._is_loss_reported = False
        self.sent_bytes = 0
        self.failures = 0
        """Number of messages that `send` has dropped. Queued messages discarded by `pause` are not counted."""

    @property
    def queued_bytes(self) -> int:
        """The bytes still queued in the HTTP/2 stream. Pings bypass this queue."""
        return 0 if self._stream is None else self._stream.queued_bytes

    def expect_stream(self) -> None:
        """Start queuing messages for a new connection attempt."""
        self._is_pausing = self._is_loss_reported = False

    def open(self, stream: Stream, welcome: peer_pb2.Welcome) -> None:
        """Start sending on `stream`, in the formats that the peer supports."""
        self._stream = stream
        self._takes_parts, self._takes_packed = welcome.takes_parts, welcome.takes_packed
        self.flush()

    def pause(self) -> None:
        """Drop messages until `expect_stream`, because the link is down. `PeerLink` reports the loss."""
        self._stream = None
        self._is_pausing = self._is_loss_reported = True
        self._queue.clear()
        self._report, self._disk_usage = b"", None

    def send(self, message: Message, encoded: EntryHeaders) -> None:
        """Queue the message until `flush`, or drop it if the queue is full or the link is backing off."""
        if self._is_pausing or not self._queue.offer(message, encoded):
            self._note_loss()

    def report(self, report: bytes) -> None:
        """Send a state report, unless the link is backing off."""
        if not self._is_pausing:
            self._report = report
            self.flush()

    def report_disk_usage(self, usage: DiskUsage) -> None:
        """Send a disk usage report, unless the link is backing off."""
        if not self._is_pausing:
            self._disk_usage = usage
            self.flush()

    def report_promises(self, promises: Promises) -> None:
        """Send the node's `Promises`. They stay valid, so they are kept until a stream is open."""
        self._promises = promises
        self.flush()

    def flush(self) -> None:
        """Send queued messages and reports in batches, as far as flow control allows."""
        stream = self._stream
        if stream is None or self._is_flush_due:
            return
        turn_ends_at = self.sent_bytes + TURN_BYTES
        while not self._queue.is_empty or self._has_reports:
            if stream.is_remote_done or stream.ending is not None:
                return
            if stream.queue:
                stream.on_drained = self.flush
                return
            if self.sent_bytes >= turn_ends_at:
                self._is_flush_due = True
                self._loop.call_soon(self._flush_again)
                return
            self._send_next(stream)

    def _flush_again(self) -> None:
        self._is_flush_due = False
        self.flush()

    @property
    def _has_reports(self) -> bool:
        return bool(self._report) or self._disk_usage is not None or self._promises is not None

    def _send_next(self, stream: Stream) -> None:
        """Send the pending reports, the next chunk of a large entry, and the next messages."""
        part = self._queue.take_part() if self._takes_parts else None
        messages = self._queue.take(in_parts=self._takes_parts)
        if self._queue.is_empty:
            self._is_loss_reported = False
        if not self._takes_packed:
            self._write(stream, self._batch_with(part, [to_protobuf(message) for message in messages]))
            return
        if part is not None or self._has_reports:
            self._write(stream, self._batch_with(part, []))
        if messages:
            self._write(stream, pack_batch(messages))

    def _batch_with(self, part: peer_pb2.EntryPart | None, messages: list[peer_pb2.Message]) -> bytes:
        """Serialize a protobuf `Batch` with `part`, `messages` and the pending reports, and clear the reports."""
        report, usage, promises = self._report, self._disk_usage, self._promises
        self._report, self._disk_usage, self._promises = b"", None, None
        batch = encode_batch(
            self._identity, self._peer, messages, report, usage=usage, promises=promises, entry_part=part
        )
        return batch.SerializeToString()

    def _write(self, stream: Stream, batch: bytes) -> None:
        self.sent_bytes += len(batch)
        if len(batch) < _LONG_BYTES:
            stream.send_now(frame(batch))
        else:
            stream.send(PREFIX.pack(0, len(batch)))
            stream.send_now(batch)

    def _note_loss(self) -> None:
        """Count a dropped message. Notify the node at most once until the queue drains or a new attempt starts."""
        self.failures += 1
        if not self._is_loss_reported:
            self._is_loss_reported = True
            # Defer the callback, because the node may currently be inside `send`.
            self._loop.call_soon(self._inbox.unreachable, self._peer)
