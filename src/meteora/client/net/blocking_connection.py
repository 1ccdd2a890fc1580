"""A connection that threads share, without an event loop or a background thread.

One waiting thread, the reader, reads for all of them. When its own response arrives, another thread becomes the reader.
A single caller therefore does all I/O on its own thread. Without this design, a blocking call uses 2.7 times as much
CPU.

Invariants:

- After construction, only `_do` sends or receives data and changes the HTTP/2 and TLS protocol state. It runs in one
  thread at a time, and never waits for I/O.
- A signal handler can interrupt a thread anywhere. If a handler raises within `_do`, the state may be inconsistent, so
  the connection is closed. A handler that uses the same client sees `is_interrupted`, and uses another connection.
- A thread sleeps for at most `READER_TIMEOUT_SECONDS` at a time. If it was not woken, it checks the socket itself.
"""

import asyncio
import errno
import selectors
import socket
import ssl
import threading
from collections import deque
from collections.abc import Callable, Generator
from contextlib import suppress
from functools import partial
from typing import Any, Final, TypeVar, cast

from meteora.client.core.hosts import is_green
from meteora.client.core.processes import OwnerProcess, finalize_socket
from meteora.client.net.connection import KEEPALIVE_SECONDS, NodeConnection
from meteora.client.net.dialling import Selector
from meteora.clocks import monotonic
from meteora.http2 import StreamEnded
from meteora.rpc.client.call import ClientCall
from meteora.rpc.wire.status import CallFailed

T = TypeVar("T")

RECEIVE_BYTES: Final = 256 << 10

MAX_UNSENT_BYTES: Final = 256 << 10
"""High-water mark of the write buffer in bytes. Above it, streams pause."""

TRUSTED_SECONDS: Final = KEEPALIVE_SECONDS
"""Seconds without data after which the client pings a connection before reusing it."""

WRITER_SECONDS: Final = 0.05
"""Seconds after which a thread that waits for space in the socket's buffer checks whether it must read, too."""

READER_TIMEOUT_SECONDS: Final = 0.25
"""Seconds after which a waiting thread checks whether the reader is stuck, as in a signal handler or a debugger."""

_AGAIN: Final = (BlockingIOError, ssl.SSLWantReadError, ssl.SSLWantWriteError)


class Timer:
    """A scheduled callback."""

    def __init__(self, due_seconds: float, callback: Callable[..., object], arguments: tuple[Any, ...]) -> None:
        self.due_seconds = due_seconds
        self.callback = callback
        self.arguments = arguments
        self.is_cancelled = False

    def cancel(self) -> None:
        """Cancel the callback."""
        self.is_cancelled = True


class CallbackQueue:
    """The subset of an event loop that an HTTP/2 connection uses. The owner must call `run` and `run_timers`."""

    def __init__(self) -> None:
        self._soon: deque[tuple[Callable[..., object], tuple[Any, ...]]] = deque()
        self._later: list[Timer] = []

    def call_soon(self, callback: Callable[..., object], *arguments: Any) -> None:
        """Schedule `callback` for the next `run`."""
        self._soon.append((callback, arguments))

    def call_later(self, seconds: float, callback: Callable[..., object], *arguments: Any) -> Timer:
        """Schedule `callback` for the first `run_timers` after `seconds`."""
        timer = Timer(monotonic() + seconds, callback, arguments)
        self._later.append(timer)
        return timer

    def create_future(self) -> "asyncio.Future[Any]":
        """Return a future that is polled instead of awaited."""
        return asyncio.Future(loop=cast(asyncio.AbstractEventLoop, self))

    def get_debug(self) -> bool:
        """Return False. `asyncio.Future` requires this method."""
        return False

    def seconds_left(self) -> float:
        """Return the seconds until the next timer is due."""
        return min((timer.due_seconds for timer in self._later), default=float("inf")) - monotonic()

    def run(self) -> None:
        """Run all pending callbacks."""
        while self._soon:
            callback, arguments = self._soon.popleft()
            callback(*arguments)

    def run_timers(self) -> None:
        """Run the callbacks of all timers that are due."""
        if self.seconds_left() > 0:
            return
        now_seconds = monotonic()
        due = [timer for timer in self._later if timer.due_seconds <= now_seconds]
        self._later = [timer for timer in self._later if timer.due_seconds > now_seconds]
        for timer in due:
            if not timer.is_cancelled:
                timer.callback(*timer.arguments)


class SocketTransport(asyncio.Transport):
    """A non-blocking socket as the transport of an HTTP/2 connection."""

    def __init__(self, sock: socket.socket, protocol: asyncio.Protocol, callbacks: CallbackQueue) -> None:
        super().__init__()
        self._socket = sock
        self._pending: Callable[[], int] = getattr(sock, "pending", int)
        """A function that returns the number of decrypted but unread TLS bytes. Polling does not report them."""
        self._protocol = protocol
        self._callbacks = callbacks
        self._unsent: deque[memoryview] = deque()
        self._unsent_bytes = 0
        self._is_paused = self._is_closing = False

    @property
    def has_unsent(self) -> bool:
        """Whether the write buffer contains data."""
        return self._unsent_bytes > 0

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        """Do nothing: the limit is `MAX_UNSENT_BYTES`."""

    def is_closing(self) -> bool:
        """Return whether the connection is closing."""
        return self._is_closing

    def write(self, data: bytes | bytearray | memoryview) -> None:
        """Send as much as the socket accepts, and buffer the rest."""
        if self._is_closing:
            return
        self._unsent.append(memoryview(data))
        self._unsent_bytes += len(data)
        self.send()
        if self._unsent_bytes > MAX_UNSENT_BYTES and not self._is_paused:
            self._is_paused = True
            self._protocol.pause_writing()

    def send(self) -> None:
        """Send as much buffered data as the socket accepts."""
        try:
            while self._unsent:
                count = self._socket.send(self._unsent[0])
                self._unsent_bytes -= count
                if count < len(self._unsent[0]):
                    self._unsent[0] = self._unsent[0][count:]
                else:
                    self._unsent.popleft()
        except _AGAIN:
            return
        except OSError as error:
            self._lose(error)
            return
        if self._is_paused:
            self._is_paused = False
            self._protocol.resume_writing()

    def receive(self) -> None:
        """Read from the socket without blocking, and pass the data to the protocol."""
        while not self._is_closing:
            try:
                data = self._socket.recv(RECEIVE_BYTES)
            except _AGAIN:
                return
            except OSError as error:
                self._lose(error)
                return
            if not data:
                self._lose(None)
                return
            self._protocol.data_received(data)
            if not self._pending():
                return

    def close(self) -> None:
        """Close the transport, discarding buffered data."""
        self._lose(None)

    def abort(self) -> None:
        """Close the transport, discarding buffered data."""
        self._lose(None)

    def _lose(self, error: OSError | None) -> None:
        if error is not None and error.errno is None:
            # Socket errors have an errno. This error came from a signal handler, for example a `TimeoutError`.
            raise error
        if not self._is_closing:
            self._is_closing = True
            self._unsent.clear()
            self._unsent_bytes = 0
            # Defer the callback, as an event loop does, so that the protocol is not re-entered.
            self._callbacks.call_soon(self._protocol.connection_lost, error)


class Watch:
    """A poller for one socket. Only one thread may use it at a time."""

    def __init__(self, sock: socket.socket) -> None:
        self._socket = sock
        self._selector: selectors.BaseSelector = Selector()
        self._events = selectors.EVENT_READ
        self._selector.register(sock, self._events)
        self._is_green = is_green("select")

    def wait(self, events: int, seconds: float) -> int:
        """Wait up to `seconds` for `events`. Return the ready events, or 0 on timeout."""
        if self._is_green:
            try:
                return self._wait_for_copy(events, seconds)
            except OSError as error:
                if error.errno != errno.EMFILE:  # An open connection must work without a free descriptor.
                    raise
        if events != self._events:
            self._selector.modify(self._socket, events)
            self._events = events
        ready = self._selector.select(max(0.0, seconds))
        return ready[0][1] if ready else 0

    def _wait_for_copy(self, events: int, seconds: float) -> int:
        """Poll a duplicate of the file descriptor: eventlet raises if two threads wait on the same descriptor."""
        copy = socket.dup(self._socket.fileno())
        try:
            with Selector() as selector:
                selector.register(copy, events)
                ready = selector.select(max(0.0, seconds))
        finally:
            socket.close(copy)
        return ready[0][1] if ready else 0


class Caller:
    """A thread that waits on a connection."""

    __slots__ = ("_is_woken", "_signal", "thread_id", "watch")

    def __init__(self) -> None:
        self.thread_id = 0
        self.watch: Watch | None = None
        """The socket poller, if this thread is or was the reader."""
        self._is_woken = False
        self._signal = threading.Lock()
        self._signal.acquire()

    def wake(self) -> None:
        """Wake the thread so that it rechecks its condition. Call this only within `_do`."""
        if not self._is_woken:
            self._is_woken = True
            self._signal.release()

    def sleep(self, seconds: float) -> bool:
        """Wait up to `seconds` for `wake`. Return False on timeout."""
        if not self._signal.acquire(timeout=seconds):
            return False
        self._is_woken = False
        return True


class BlockingConnection:
    """A connection to a node, for any number of threads."""

    def __init__(self, sock: socket.socket, scheme: bytes) -> None:
        """Wrap a connected, non-blocking socket."""
        self._socket = sock
        # Close the socket even if the application never closes the client. A client that is used later during
        # interpreter shutdown reconnects.
        finalize_socket(self, sock, sock.close)
        # Reentrant, because a signal handler can run before `_owner_id` is set or after it is cleared.
        self._lock = threading.RLock()
        self._owner_id: int | None = None
        """The thread that runs `_do`."""
        self._callbacks = CallbackQueue()
        self._http2 = NodeConnection(scheme, cast(asyncio.AbstractEventLoop, self._callbacks))
        self._http2.is_on_application_thread = True
        self._transport = SocketTransport(sock, self._http2, self._callbacks)
        self._watch = Watch(sock)
        self._reader: Caller | None = None
        self._callers: set[Caller] = set()
        """All waiting threads, the reader included."""
        self._ping_waiters: set[Caller] = set()
        """Threads that wait for any data from the node."""
        self._is_retired = False
        self.may_carry, self.note_status = self._http2.may_carry, self._http2.note_status
        self._http2.connection_made(self._transport)
        self._http2.ping_after(KEEPALIVE_SECONDS)
        self._callbacks.run()

    def is_ready_within(self, seconds: float) -> bool:
        """Return whether the HTTP/2 handshake completes within `seconds`. Raise `OSError` if the connection closes."""
        self._wait(Caller(), self._http2.ready.done, monotonic() + seconds)
        if not self._http2.is_closing:
            return self._http2.ready.done()
        raise self._http2.ending_error()

    @property
    def is_interrupted(self) -> bool:
        """Whether this thread was interrupted in `_do`, and can't use the connection until `_do` finishes."""
        return self._owner_id == threading.get_ident()

    @property
    def has_stream_capacity(self) -> bool:
        """Whether the connection can accept another call now."""
        return self._http2.has_stream_capacity

    def is_alive(self, timeout_seconds: float) -> bool:
        """Return whether the node is responsive. Ping it if no data has arrived for `TRUSTED_SECONDS`."""
        asked_seconds = monotonic()
        is_known = self._do(partial(self._is_known_alive, asked_seconds))
        if is_known is not None:
            return is_known
        caller = Caller()
        self._do(partial(self._ping_waiters.add, caller))
        end_seconds = asked_seconds + min(KEEPALIVE_SECONDS, timeout_seconds)
        return self._wait(caller, lambda: self._http2.last_received_seconds >= asked_seconds, end_seconds)

    def _is_known_alive(self, now_seconds: float) -> bool | None:
        if self._reader is None:
            # No thread is reading, so process any data that has arrived.
            self._transport.receive()
            self._callbacks.run()
        if not self._http2.is_open or now_seconds - self._http2.last_received_seconds < TRUSTED_SECONDS:
            return self._http2.is_open
        self._http2.ping()
        return None

    def call(self, headers: bytes, message: bytes, timeout_seconds: float, spare_seconds: float) -> bytes | CallFailed:
        """Send a message and return the reply or failure. Raise `StreamEnded` if the call can't start."""
        check_seconds = end_seconds = monotonic() + timeout_seconds
        caller = Caller()
        call = self._do(partial(_begin, caller, partial(self._http2.begin_call, headers, message, spare_seconds)))
        try:
            while not self._wait(caller, call.gather, check_seconds):
                if self._http2.is_closing:
                    return self._do(call.give_up)
                extension = self._do(partial(self._http2.extension, call, end_seconds, spare_seconds))
                if isinstance(extension, CallFailed):
                    return extension
                check_seconds = monotonic() + extension
            return call.result()
        finally:
            self._end(call)

    def stream(self, headers: bytes, message: bytes) -> Generator[bytes | CallFailed, None, None]:
        """Send a message and yield the replies as they arrive. If the call fails, yield the failure last.

        Raise `StreamEnded` if the connection accepts no more calls.
        """
        caller, home = Caller(), OwnerProcess()
        call = self._do(partial(_begin, caller, partial(ClientCall, self._http2, headers, message)))
        found: list[bytes] = []

        def has_next() -> bool:
            if (reply := call.take()) is not None:
                found.append(reply)
            return bool(found) or call.is_over

        try:
            while self._wait(caller, has_next, float("inf")) and found:
                yield found.pop()
                home.ensure_here("stream")
            if failure := call.failure():
                yield failure
        finally:
            if home.is_here:
                self._end(call)

    def _end(self, call: ClientCall) -> None:
        def end() -> None:
            self._http2.end_call(call)
            self._close_if_done()

        self._do_later_if_interrupted(end)

    # Mutual exclusion

    def _do(self, work: Callable[[], T]) -> T:
        """Run `work` and the callbacks that it schedules, while holding the lock."""
        thread_id = threading.get_ident()
        with self._lock:
            self._owner_id = thread_id
            try:
                result = work()
                self._callbacks.run()
            except StreamEnded:
                # No call was started, so the state is consistent.
                raise
            except BaseException:
                self._abort()
                raise
            finally:
                self._owner_id = None
            return result

    def _do_later_if_interrupted(self, work: Callable[[], object]) -> None:
        """Run `work` now, or defer it to the end of `_do` if this thread was interrupted there.

        That happens when a signal handler closes the client, or the garbage collector closes a stream.
        """
        if self.is_interrupted:
            self._callbacks.call_soon(work)
        else:
            self._do(work)

    # Waiting

    def _wait(self, caller: Caller, is_done: Callable[[], bool], end_seconds: float) -> bool:
        """Wait until `is_done`, which runs within `_do`, is true. Return False on timeout or disconnect."""
        look = partial(self._poll_caller, caller, is_done)
        caller.thread_id = threading.get_ident()
        try:
            while (is_over := self._do(look)) is None:
                left_seconds = min(end_seconds - monotonic(), READER_TIMEOUT_SECONDS)
                if left_seconds <= 0:
                    return False
                if self._reader is caller:
                    self._read(caller, left_seconds)
                elif self._transport.has_unsent:
                    self._write(min(left_seconds, WRITER_SECONDS))
                elif not caller.sleep(left_seconds):
                    self._do(partial(self._take_over_reading, caller))
            return is_over
        finally:
            self._do(partial(self._leave, caller))

    def _poll_caller(self, caller: Caller, is_done: Callable[[], bool]) -> bool | None:
        """Return True if done, or False if the connection is closing. Otherwise add the waiter and return None."""
        if is_done():
            return True
        if self._http2.is_closing:
            return False
        self._callers.add(caller)
        if self._reader is None:
            self._reader = caller
            caller.watch = self._watch
        elif self._reader is not caller and self._reader.thread_id == caller.thread_id:
            # This is a signal handler, which has interrupted the reader.
            self._replace_reader(caller)
        return None

    def _take_over_reading(self, caller: Caller) -> None:
        """Read any available data. If there was some, take over from the stalled reader."""
        last_received_seconds = self._http2.last_received_seconds
        self._transport.receive()
        self._callbacks.run_timers()
        if self._http2.last_received_seconds != last_received_seconds and self._reader is not caller:
            self._replace_reader(caller)

    def _replace_reader(self, caller: Caller) -> None:
        # The previous reader may still be waiting on its selector.
        self._watch = caller.watch = Watch(self._socket)
        self._reader = caller

    def _leave(self, caller: Caller) -> None:
        self._callers.discard(caller)
        self._ping_waiters.discard(caller)
        if self._reader is caller:
            self._reader = None
        if self._reader is None and self._callers:
            # If the woken thread is also done, it wakes another.
            next(iter(self._callers)).wake()
        self._close_if_done()

    def _read(self, reader: Caller, seconds: float) -> None:
        """Wait for the socket, and process its events."""
        assert reader.watch is not None
        events = selectors.EVENT_READ | (selectors.EVENT_WRITE if self._transport.has_unsent else 0)
        ready = reader.watch.wait(events, min(seconds, self._callbacks.seconds_left()))
        self._do(partial(self._handle_io, reader, ready))

    def _handle_io(self, reader: Caller, ready: int) -> None:
        if self._reader is not reader:
            # Another thread has become the reader, and is waiting for the same bytes.
            return
        if ready & selectors.EVENT_WRITE:
            self._transport.send()
        if ready & selectors.EVENT_READ:
            self._transport.receive()
            for caller in self._ping_waiters:
                caller.wake()
        self._callbacks.run()
        self._callbacks.run_timers()

    def _write(self, seconds: float) -> None:
        """Wait until the socket is writable, and send buffered data. The reader may not be polling for writes."""
        Watch(self._socket).wait(selectors.EVENT_WRITE, seconds)
        self._do(self._transport.send)

    # Closing

    def retire(self) -> None:
        """Close the connection once its calls have finished. The client must not start new calls on it."""
        self._is_retired = True
        self._do_later_if_interrupted(self._http2.cancel_ping)
        self._do_later_if_interrupted(self._close_if_done)

    def close(self) -> None:
        """Close the connection and fail all its calls."""

        def close() -> None:
            self._abort()
            self._close_if_done()

        self._do_later_if_interrupted(close)

    def _abort(self) -> None:
        """Abort the connection and all its calls, regardless of its state."""
        if not self._http2.closed.done():
            self._http2.abort()
            self._http2.connection_lost(None)
            with suppress(OSError):
                # This wakes the reader, and informs the node even if a child process has the socket, too.
                self._socket.shutdown(socket.SHUT_RDWR)

    def _close_if_done(self) -> None:
        """Close the socket of a retired or closing connection once no call or thread uses it."""
        if (self._is_retired or self._http2.is_closing) and not self._http2.streams and not self._callers:
            self._socket.close()


def _begin(caller: Caller, begin: Callable[[], ClientCall]) -> ClientCall:
    call = begin()
    call.set_listener(caller.wake)
    return call
