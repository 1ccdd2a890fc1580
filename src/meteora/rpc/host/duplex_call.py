"""The gRPC driver for a `Duplex`, which runs without a task.

Rules:

- While `Duplex.is_full` returns True, requests stay unread in the stream, so flow control applies.
- The handler is not polled for responses while the stream has queued data, which bounds the buffering for a client that
  is not reading.
"""

import asyncio
from typing import Final

from meteora.http2 import ServerStream, encode_headers
from meteora.rpc.host.call import START, failure_of, send_message, send_status, trailers_of
from meteora.rpc.host.duplex import Duplex, DuplexHandler
from meteora.rpc.host.fast_path import DrivenCall
from meteora.rpc.host.method import Method
from meteora.rpc.host.request_stream import REQUESTS_IN_TURN
from meteora.rpc.host.running import Running
from meteora.rpc.wire.deadline import expiry, parse_timeout_seconds
from meteora.rpc.wire.framing import MessageReader
from meteora.rpc.wire.status import OK, CallFailed, StatusCode, status_headers

FLUSH_BYTES: Final = 32 << 10
"""Response bytes in one time slice that trigger a flush. Otherwise a large fan-out would be in memory all at once."""

_CANCELLED: Final = StatusCode.CANCELLED.value


class DuplexCall(DrivenCall):
    """A bidirectional streaming call."""

    def __init__(self, method: Method, running: Running, stream: ServerStream) -> None:
        DrivenCall.__init__(self, stream)
        self.metadata = stream.known.fields
        self._method = method
        self._running = running
        self._deadline: float | None = None
        self._has_last_request = False
        encoding = self.metadata.get(b"grpc-encoding") or b"identity"
        self._reader = MessageReader(stream.read, encoding, running.max_message_bytes, stream.keep)

    def time_remaining(self) -> float | None:
        """Return the seconds until the deadline (at least 0), or None if there is no deadline."""
        return None if self._deadline is None else max(self._deadline - self._running.loop.time(), 0.0)

    async def serve(self, handler: DuplexHandler) -> None:
        """Relay requests and responses until the call ends, then send its status."""
        stream = self.stream
        try:
            self._enter()
            duplex = handler(self)
            try:
                await duplex.open()
                # From here on, a client disconnect is handled without raising an exception.
                stream.on_ended, stream.on_received = None, duplex.wake
                while (woken := self._take_turn(duplex)) is not None:
                    await woken
            except (Exception, asyncio.CancelledError) as error:
                duplex.close(error)
                raise
            duplex.close(None if stream.ending is None else asyncio.CancelledError())
        except (Exception, asyncio.CancelledError) as error:  # noqa: BLE001  converted to a status
            self._end(self._interruption or failure_of(error, self._method.path))
        else:
            self._end(self._interruption)

    def _enter(self) -> None:
        self._method.counts.seen += 1
        self._running.fast_calls.add(self)
        self.stream.on_ended = self.cancel
        timeout = self.metadata.get(b"grpc-timeout")
        if timeout is not None:
            loop, seconds = self._running.loop, parse_timeout_seconds(timeout)
            if not seconds:
                raise expiry()
            self._deadline = loop.time() + seconds
            self._timer = loop.call_later(seconds, self._expire)

    def _take_turn(self, duplex: Duplex) -> asyncio.Future[None] | None:
        """Run one time slice. Return the future to await before the next, or None if the call has ended."""
        loop, taken = self._running.loop, 0
        counts = self._method.counts
        flush_from = counts.sent_bytes + FLUSH_BYTES
        while True:
            before = taken
            while taken < REQUESTS_IN_TURN and self._pass_request(duplex):
                taken += 1
            has_sent = self._send_responses(duplex)
            if duplex.is_over or self.stream.ending is not None:
                return None
            if taken == before and not has_sent:
                if taken == REQUESTS_IN_TURN:
                    loop.call_soon(duplex.wake)
                woken = duplex.woken(loop)
                if counts.sent_bytes >= flush_from:
                    self.stream.connection.flush()
                return woken

    def _pass_request(self, duplex: Duplex) -> bool:
        if self._has_last_request or self.stream.ending is not None or duplex.is_full():
            return False
        stream, reader = self.stream, self._reader
        while (message := reader.next_whole()) is None and stream.has_received:
            reader.feed(stream.take())
        if message is not None:
            duplex.take(self._method.parse(message))
        elif stream.is_remote_done:
            reader.ensure_whole()
            self._has_last_request = True
            duplex.take(None)
        return message is not None

    def _send_responses(self, duplex: Duplex) -> bool:
        """Send responses as far as flow control allows. Return whether any were sent."""
        stream, has_sent = self.stream, False
        while not stream.queue and stream.ending is None and self._interruption is None:
            response = duplex.respond()
            if response is None:
                break
            if not stream.has_sent:
                stream.send_headers(START)
            self._method.counts.sent_bytes += send_message(stream, response)
            has_sent = True
        if stream.queue:
            stream.on_drained = duplex.wake
        return has_sent

    def _end(self, failure: CallFailed | None) -> None:
        stream, counts = self.stream, self._method.counts
        self._running.fast_calls.discard(self)
        stream.on_ended = stream.on_received = stream.on_drained = None
        if self._timer is not None:
            self._timer.cancel()
        if stream.ending is not None:
            counts.count(_CANCELLED)
            return
        code = OK if failure is None else failure.code.value
        counts.count(code)
        status = (
            status_headers(OK, "") if failure is None else status_headers(code, failure.details, trailers_of(failure))
        )
        if stream.has_sent:
            stream.send_headers(encode_headers(status), is_end=True)
        else:
            send_status(stream, status)
