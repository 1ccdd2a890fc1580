"""Unary gRPC calls on plain sockets, each with headers of its own, encoded as Go's gRPC encodes them.

Every call is encoded before the load, and every answer is decoded after it. So the load itself takes little CPU.
"""

import socket
from collections import Counter, deque
from collections.abc import Callable, Iterable, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field
from functools import lru_cache
from selectors import EVENT_READ, DefaultSelector
from ssl import SSLContext
from time import monotonic
from typing import Final, NamedTuple, Self

from hpack.huffman import HuffmanEncoder
from hpack.huffman_constants import REQUEST_CODES, REQUEST_CODES_LENGTH
from hpack.table import HeaderTable

from meteora.http2 import frames
from meteora.http2.header_decoder import HeaderDecoder

Header = tuple[bytes, bytes]

SILENCE_SECONDS: Final = 30.0
RECEIVE_BYTES: Final = 1 << 16
WINDOW_BYTES: Final = 1 << 30
FRAME_BYTES: Final = 16_384
PREFIX_BYTES: Final = 5
"""Bytes before each gRPC message: one for compression, four for the length."""
ENTRY_OVERHEAD_BYTES: Final = 32
"""Bytes that an entry of the dynamic table takes beside its name and value (RFC 7541, section 4.1)."""

GREETING: Final = (
    frames.PREFACE
    + frames.settings_frame({frames.Setting.INITIAL_WINDOW_SIZE: WINDOW_BYTES})
    + frames.window_update_frame(0, WINDOW_BYTES)
)

_HUFFMAN: Final = HuffmanEncoder(REQUEST_CODES, REQUEST_CODES_LENGTH)
_STATIC: Final = {header: index for index, header in enumerate(HeaderTable.STATIC_TABLE, 1)}
_STATIC_NAMES: Final = {name: index for (name, _), index in _STATIC.items()}


class LoadFailed(Exception):
    """A system has not answered as it should. The numbers of such a run mean nothing."""


class Shape(NamedTuple):
    """Closed loops of requests: one for each stream of each connection."""

    connections: int
    streams: int

    def __str__(self) -> str:
        return f"{self.connections} x {self.streams}"


class Call(NamedTuple):
    """One request."""

    path: str
    message: bytes
    metadata: tuple[Header, ...] = ()


def numbered_key(number: int) -> bytes:
    """Return the key with this number: 16 digits."""
    return b"%016d" % number


def prefixed_message(message: bytes) -> bytes:
    """Return a message as gRPC sends it."""
    return len(message).to_bytes(PREFIX_BYTES, "big") + message


def timeout_header(microseconds: int) -> Header:
    """Return the header of a deadline that is 0.1 to 100 seconds away: Go writes those in microseconds."""
    return b"grpc-timeout", b"%du" % microseconds


class IndexingEncoder:
    """An HPACK encoder that adds every new header to the dynamic table, as Go's does. `hpack`'s is too slow."""

    def __init__(self) -> None:
        self._entries: dict[Header, int] = {}
        """The table, oldest first. Each entry has the number of entries that were added before it."""
        self._names: dict[bytes, Header] = {}
        """The newest entry with each name. It may have been evicted."""
        self._added = 0
        self._table_bytes = 0

    def encode(self, headers: Iterable[Header]) -> bytes:
        """Return the header block."""
        return b"".join([self._field(header) for header in headers])

    def _field(self, header: Header) -> bytes:
        if index := self._index(header):
            return _integer(index, 0x80, 0x7F)
        name, value = header
        index = _STATIC_NAMES.get(name) or self._index(self._names.get(name, header))
        self._add(header)
        return _integer(index, 0x40, 0x3F) + (b"" if index else _string(name)) + _string(value)

    def _index(self, header: Header) -> int:
        number = self._entries.get(header)
        return _STATIC.get(header, 0) if number is None else len(_STATIC) + self._added - number

    def _add(self, header: Header) -> None:
        self._entries[header], self._names[header[0]] = self._added, header
        self._added += 1
        self._table_bytes += sum(map(len, header)) + ENTRY_OVERHEAD_BYTES
        while self._table_bytes > frames.DEFAULT_TABLE_BYTES:
            oldest = next(iter(self._entries))
            del self._entries[oldest]
            self._table_bytes -= sum(map(len, oldest)) + ENTRY_OVERHEAD_BYTES


@lru_cache(maxsize=1 << 10)
def _integer(number: int, flags: int, limit: int) -> bytes:
    if number < limit:
        return bytes([flags | number])
    encoded, number = [flags | limit], number - limit
    while number > 0x7F:
        encoded.append(number & 0x7F | 0x80)
        number >>= 7
    return bytes([*encoded, number])


@lru_cache(maxsize=1 << 16)
def _string(text: bytes) -> bytes:
    coded = _HUFFMAN.encode(text)
    flags, shorter = (0x80, coded) if len(coded) < len(text) else (0, text)
    return _integer(len(shorter), flags, 0x7F) + shorter


@dataclass(slots=True)
class _Answer:
    body: bytes = b""
    headers: dict[bytes, bytes] = field(default_factory=dict)


def connected(address: str, tls: SSLContext | None) -> socket.socket:
    """Return a socket on which HTTP/2 has begun."""
    host, _, port = address.rpartition(":")
    opened = socket.create_connection((host, int(port)), SILENCE_SECONDS)
    opened.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    if tls is not None:
        opened = tls.wrap_socket(opened, server_hostname=host)
    opened.sendall(GREETING)
    return opened


class Connection:
    """A client's side of HTTP/2 below the calls, after `GREETING`: headers, frames and windows. It does no I/O."""

    def __init__(self, address: str) -> None:
        self.max_streams = frames.MAX_STREAM_ID
        """Calls that the server takes at a time, as far as it has said."""
        self._authority = address.encode()
        self._encoder = IndexingEncoder()
        self._window_bytes = self._stream_window_bytes = frames.DEFAULT_WINDOW_BYTES
        self._granted_bytes: Counter[int] = Counter()
        """By stream id: the bytes that the server has added to the stream's window."""
        self._next_stream_id = 1
        self._received = b""

    def _begin(self, path: str, metadata: Iterable[Header]) -> tuple[int, bytes]:
        """Return the id of a new stream, and its HEADERS frame."""
        stream_id = self._next_stream_id
        self._next_stream_id += 2
        headers = (
            (b":method", b"POST"),
            (b":scheme", b"http"),
            (b":path", path.encode()),
            (b":authority", self._authority),
            (b"content-type", b"application/grpc"),
            (b"user-agent", b"grpc-go/1.71.1"),
            (b"te", b"trailers"),
            *metadata,
        )
        return stream_id, frames.frame(frames.HEADERS, frames.END_HEADERS, stream_id, self._encoder.encode(headers))

    def _read(self, received: bytes, reply: Callable[[bytes], object]) -> list[tuple[int, int, int, bytes]]:
        """Take in bytes, and `reply` to control frames. Return kind, flags, stream id and payload of others."""
        if not received:
            raise LoadFailed("the server closed the connection")
        data, at, found = self._received + received, 0, []
        while at + frames.HEAD_BYTES <= len(data):
            high, low, kind, flags, stream_id = frames.HEAD.unpack_from(data, at)
            end = at + frames.HEAD_BYTES + (high << 16 | low)
            if end > len(data):
                break
            payload, at = data[at + frames.HEAD_BYTES : end], end
            if kind == frames.WINDOW_UPDATE and stream_id:
                self._granted_bytes[stream_id] += frames.word_of(payload)
            elif kind == frames.WINDOW_UPDATE:
                self._window_bytes += frames.word_of(payload)
            elif kind == frames.GOAWAY:
                raise LoadFailed(f"the server ended the connection: {payload!r}")
            elif kind in (frames.PING, frames.SETTINGS) and not flags & frames.ACK:
                reply(self._acknowledge(kind, payload))
            else:
                found.append((kind, flags, stream_id, payload))
        self._received = data[at:]
        return found

    def _acknowledge(self, kind: int, payload: bytes) -> bytes:
        if kind == frames.SETTINGS:
            settings = dict(frames.settings_of(payload))
            self._stream_window_bytes = settings.get(frames.Setting.INITIAL_WINDOW_SIZE, self._stream_window_bytes)
            self.max_streams = settings.get(frames.Setting.MAX_CONCURRENT_STREAMS, self.max_streams)
        return frames.frame(kind, frames.ACK, 0, payload if kind == frames.PING else b"")


class _PreparedConnection(Connection):
    """A connection whose calls are encoded before the load."""

    def __init__(self, address: str, tls: SSLContext | None, streams: int) -> None:
        super().__init__(address)
        self.socket = connected(address, tls)
        self._free_streams = streams
        self._unsent: deque[tuple[bytes, int, int, int]] = deque()
        """Each DATA frame, the first one behind its HEADERS; its stream id; and its begin and end in the body."""
        self._sent_at: dict[int, float] = {}
        self._answer_frames: list[tuple[int, int, bytes]] = []

    def queue(self, call: Call) -> int:
        """Encode a call, and return its stream id."""
        (stream_id, head), body = self._begin(call.path, call.metadata), prefixed_message(call.message)
        for begin in range(0, len(body), FRAME_BYTES):
            end = min(begin + FRAME_BYTES, len(body))
            data = frames.frame(frames.DATA, frames.END_STREAM * (end == len(body)), stream_id, body[begin:end])
            self._unsent.append((data if begin else head + data, stream_id, begin, end))
        return stream_id

    def send(self, most: int) -> int:
        """Send as much as streams and windows allow, and return the number of calls that have begun."""
        pieces: list[bytes] = []
        begun, now = 0, monotonic()
        while self._unsent:
            piece, stream_id, begin, end = self._unsent[0]
            if end - begin > self._window_bytes or end > self._stream_window_bytes + self._granted_bytes[stream_id]:
                break
            if not begin:
                if begun == min(most, self._free_streams):
                    break
                begun += 1
                self._sent_at[stream_id] = now
            self._unsent.popleft()
            self._window_bytes -= end - begin
            pieces.append(piece)
        if pieces:
            self._free_streams -= begun
            self.socket.sendall(b"".join(pieces))
        return begun

    def receive(self) -> list[float]:
        """Read from the socket, and return the seconds of each call that has ended."""
        found, now, ended = self._read(self.socket.recv(RECEIVE_BYTES), self.socket.sendall), monotonic(), []
        for kind, flags, stream_id, payload in found:
            if kind in (frames.DATA, frames.HEADERS):
                self._answer_frames.append((kind, stream_id, payload))
                if flags & frames.END_STREAM:
                    ended.append(now - self._sent_at.pop(stream_id))
            elif kind == frames.RST_STREAM and frames.code_of(payload):
                raise LoadFailed(f"the server ended a call without an answer: {payload!r}")
        self._free_streams += len(ended)
        return ended

    def answers(self) -> dict[int, _Answer]:
        """Return the answers by stream id."""
        decoder = HeaderDecoder()
        answers = {stream_id: _Answer() for stream_id in range(1, self._next_stream_id, 2)}
        for kind, stream_id, payload in self._answer_frames:
            if kind == frames.DATA:
                answers[stream_id].body += payload
            else:
                answers[stream_id].headers.update(decoder.decode(payload))
        return answers


class Caller:
    """Connections that make a list of calls. Call number n takes connection n modulo their number."""

    def __init__(self, address: str, shape: Shape, calls: Sequence[Call], tls: SSLContext | None = None) -> None:
        """Connect, and encode the calls."""
        self._calls = calls
        self._connections: list[_PreparedConnection] = []
        with ExitStack() as opened:
            self._selector = opened.enter_context(DefaultSelector())
            for _ in range(shape.connections):
                connection = _PreparedConnection(address, tls, shape.streams)
                self._selector.register(opened.enter_context(connection.socket), EVENT_READ, connection)
                self._connections.append(connection)
            self._stream_ids = [self._connections[n % shape.connections].queue(call) for n, call in enumerate(calls)]
            self._opened = opened.pop_all()
        self._made = 0

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *error: object) -> None:
        self._opened.close()

    def make(self, count: int) -> list[float]:
        """Make the next calls, and return the seconds until each was answered. Raises `LoadFailed`."""
        latencies: list[float] = []
        unsent = dict.fromkeys(self._connections, 0)
        for number in range(self._made, self._made + count):
            unsent[self._connections[number % len(unsent)]] += 1
        self._made += count
        try:
            for connection in self._connections:
                unsent[connection] -= connection.send(unsent[connection])
            while len(latencies) < count:
                if not (ready := self._selector.select(SILENCE_SECONDS)):
                    raise LoadFailed(f"no answer came for {SILENCE_SECONDS:g} s")
                for key, _ in ready:
                    latencies += key.data.receive()
                    unsent[key.data] -= key.data.send(unsent[key.data])
        except OSError as error:
            raise LoadFailed(f"a connection broke: {error}") from error
        return latencies

    def replies(self) -> list[bytes]:
        """Return the message of each call's answer. Raises `LoadFailed` unless every status is OK."""
        answers = [connection.answers() for connection in self._connections]
        replies = []
        for number, (call, stream_id) in enumerate(zip(self._calls, self._stream_ids, strict=True)):
            answer = answers[number % len(answers)][stream_id]
            if (status := answer.headers.get(b"grpc-status", b"none")) != b"0":
                reason = answer.headers.get(b"grpc-message", b"").decode(errors="replace")
                raise LoadFailed(f"{call.path} failed with status {status.decode()}: {reason}")
            replies.append(answer.body[PREFIX_BYTES:])
        return replies


def call_all(address: str, shape: Shape, calls: Sequence[Call], tls: SSLContext | None = None) -> list[bytes]:
    """Make the calls, and return their replies. Raises `LoadFailed`."""
    with Caller(address, shape, calls, tls) as caller:
        caller.make(len(calls))
        return caller.replies()
