"""The rules of RFC 9113 that a client can break, and those of RFC 7541 that show: a case for each, by section.

Each case is what a client says after its settings, and what the server makes of that: the whole connection ends, or one
stream does, or all is well. A server that takes too much is as wrong as one that takes too little, so there are cases
for what is allowed, too.
"""

from dataclasses import dataclass

import pytest

from meteora.http2 import Endpoint, encode_headers
from meteora.http2.connection import CONNECTION_WINDOW_BYTES
from meteora.http2.frames import (
    ACK,
    CONTINUATION,
    END_HEADERS,
    END_STREAM,
    GOAWAY,
    HAS_PRIORITY,
    HEADERS,
    MAX_FRAME_BYTES,
    MAX_WINDOW_BYTES,
    PADDED,
    PING,
    PREFACE,
    PRIORITY,
    PUSH_PROMISE,
    RST_STREAM,
    SETTINGS,
    WINDOW_UPDATE,
    ErrorCode,
    Setting,
    frame,
    settings_frame,
)
from meteora.http2.header_decoder import HeaderDecoder
from meteora.http2.headers import Header
from meteora.http2.server import MAX_STREAMS, ServerConnection
from meteora.http2.stream import STREAM_WINDOW_BYTES
from tests.fuzz.wire import Frame, Wire, frames_in, judge, run, turns
from tests.unit.http2.peers import (
    REQUEST_BLOCK,
    Application,
    data_of,
    hanging,
    head_of,
    request_frames,
    reset_of,
    room_of,
)

STILL_THERE = frame(PING, 0, 0, b"are you?")


@dataclass(frozen=True)
class Ends:
    """The server ends the connection."""

    code: ErrorCode


@dataclass(frozen=True)
class Resets:
    """The server ends one stream, and goes on with the others."""

    code: ErrorCode
    stream_id: int = 1


FINE = None
"""The server goes on with all streams."""


async def answer_to(*pieces: bytes, is_answering: bool) -> list[Frame]:
    """Return what a server says to a client that has sent its settings."""
    application = Application() if is_answering else hanging()
    connection = ServerConnection(Endpoint(application.route))
    wire = Wire(connection)
    connection.connection_made(wire)
    for piece in pieces:
        if not wire.is_closing():
            connection.data_received(piece)
    await turns()
    wire.lose()
    await turns()
    written = bytes(wire.written)
    judge(written)
    return list(frames_in(written))


def verdict(frames: list[Frame]) -> Ends | Resets | None:
    """Return what the server made of it."""
    for each in frames:
        if each.kind == GOAWAY:
            return Ends(ErrorCode(int.from_bytes(each.payload[4:8])))
    assert any(each.kind == PING and each.flags == ACK for each in frames), "the connection does not go on"
    resets = [each for each in frames if each.kind == RST_STREAM]
    if not resets:
        return None
    (reset,) = resets
    return Resets(ErrorCode(int.from_bytes(reset.payload)), reset.stream_id)


def judged(said: bytes, *, is_answering: bool = True, opening: bytes = settings_frame({})) -> Ends | Resets | None:
    """Return what a server makes of what a client says, whole and byte by byte."""
    whole = PREFACE + opening + said + STILL_THERE
    verdicts: list[Ends | Resets | None] = []

    async def story() -> None:
        verdicts.append(verdict(await answer_to(whole, is_answering=is_answering)))
        if len(whole) < 2_000:
            pieces = [bytes([byte]) for byte in whole]
            verdicts.append(verdict(await answer_to(*pieces, is_answering=is_answering)))

    run(story())
    assert len(set(verdicts)) == 1, verdicts
    return verdicts[0]


def block(*headers: Header) -> bytes:
    return encode_headers(headers)


def setting(key: int, value: int) -> bytes:
    return frame(SETTINGS, 0, 0, key.to_bytes(2) + value.to_bytes(4))


PROTOCOL, SIZE, CLOSED = ErrorCode.PROTOCOL_ERROR, ErrorCode.FRAME_SIZE_ERROR, ErrorCode.STREAM_CLOSED
FLOW, COMPRESSION = ErrorCode.FLOW_CONTROL_ERROR, ErrorCode.COMPRESSION_ERROR

WHOLE = request_frames(1, b"body")
PRIORITIES = bytes(5)
MALFORMED = request_frames(1, b"", block((b"no", b"request")))
FIRST_HALF, SECOND_HALF = REQUEST_BLOCK[:20], REQUEST_BLOCK[20:]
CAPITAL = block((b"A", b"x"))
BEGUN = frame(HEADERS, END_STREAM, 1, FIRST_HALF)
FINISHED = frame(CONTINUATION, END_HEADERS, 1, SECOND_HALF)


def rule(section: str, name: str, outcome: Ends | Resets | None, said: bytes) -> object:
    return pytest.param(said, outcome, id=f"{section} {name}")


FRAMES = [
    rule("4.1", "a frame of an unknown kind", FINE, frame(99, 255, 0, b"?") + frame(99, 0, 7) + WHOLE),
    rule("4.1", "unknown flags", FINE, frame(HEADERS, END_HEADERS | 0xC2, 1, REQUEST_BLOCK) + data_of(1, b"", 0xF1)),
    rule("4.1", "the reserved bit", FINE, frame(HEADERS, 5, 1 | 1 << 31, REQUEST_BLOCK)),
    rule("4.2", "a frame beyond the limit", Ends(SIZE), (MAX_FRAME_BYTES + 1).to_bytes(3) + bytes(6)),
    rule("4.2", "a long frame of an unknown kind", Ends(SIZE), (MAX_FRAME_BYTES + 1).to_bytes(3) + b"\x63" + bytes(5)),
    rule("4.3", "another frame within headers", Ends(PROTOCOL), BEGUN + frame(PING, 0, 0, bytes(8)) + FINISHED),
    rule("4.3", "an unknown frame within headers", Ends(PROTOCOL), BEGUN + frame(99, 0, 1) + FINISHED),
    rule("4.3", "other headers within headers", Ends(PROTOCOL), BEGUN + head_of(3) + FINISHED),
    rule("4.3", "a priority within headers", Ends(PROTOCOL), BEGUN + frame(PRIORITY, 0, 1, PRIORITIES) + FINISHED),
    rule("4.3", "headers that go on elsewhere", Ends(PROTOCOL), BEGUN + frame(CONTINUATION, 4, 3, SECOND_HALF)),
    rule("4.3", "headers in three frames", FINE, BEGUN + frame(CONTINUATION, 0, 1) + FINISHED),
]

IDENTIFIERS = [
    rule("5.1.1", "an even stream", Ends(PROTOCOL), request_frames(2)),
    rule("5.1.1", "a stream lower than the last", Ends(PROTOCOL), request_frames(5) + request_frames(3)),
    rule("5.1.1", "data on a stream passed over", Ends(PROTOCOL), request_frames(5) + data_of(3, b"x")),
    rule("5.1.1", "room on a stream passed over", Ends(PROTOCOL), request_frames(5) + room_of(3, 1)),
    rule("5.1.1", "streams that are passed over", FINE, request_frames(5) + request_frames(99)),
    rule("5.1.1", "the highest stream", FINE, request_frames(MAX_WINDOW_BYTES)),
    rule(
        "5.1.2",
        "one stream too many",
        Resets(ErrorCode.REFUSED_STREAM, 2 * MAX_STREAMS + 1),
        b"".join(head_of(number) for number in range(1, 2 * MAX_STREAMS + 2, 2)),
    ),
    rule("5.5", "an unknown setting", FINE, setting(99, MAX_WINDOW_BYTES) + WHOLE),
]

KINDS = [
    rule("6.1", "data on the connection", Ends(PROTOCOL), data_of(0, b"x")),
    rule("6.1", "only padding", FINE, head_of(1) + data_of(1, b"\x03" + bytes(3), PADDED | END_STREAM)),
    rule("6.1", "more padding than data", Ends(PROTOCOL), head_of(1) + data_of(1, b"\x04" + bytes(3), PADDED)),
    rule("6.1", "padding of no length", Ends(PROTOCOL), head_of(1) + data_of(1, b"", PADDED)),
    rule("6.2", "headers on the connection", Ends(PROTOCOL), request_frames(0)),
    rule("6.2", "padded headers", FINE, frame(HEADERS, 5 | PADDED, 1, b"\x02" + REQUEST_BLOCK + bytes(2))),
    rule("6.2", "more padding than headers", Ends(PROTOCOL), frame(HEADERS, 5 | PADDED, 1, b"\xff" + REQUEST_BLOCK)),
    rule("6.2", "headers with a priority", FINE, frame(HEADERS, 5 | HAS_PRIORITY, 1, PRIORITIES + REQUEST_BLOCK)),
    rule("6.2", "headers with half a priority", Ends(SIZE), frame(HEADERS, 5 | HAS_PRIORITY, 1, bytes(4))),
    rule("6.3", "a priority on the connection", Ends(PROTOCOL), frame(PRIORITY, 0, 0, PRIORITIES)),
    rule("6.3", "a priority of another length", Resets(SIZE), head_of(1) + frame(PRIORITY, 0, 1, bytes(4))),
    rule("6.3", "the same on an idle stream", Ends(SIZE), frame(PRIORITY, 0, 1, bytes(6))),
    rule("6.4", "a reset of the connection", Ends(PROTOCOL), reset_of(0)),
    rule("6.4", "a reset of another length", Ends(SIZE), head_of(1) + frame(RST_STREAM, 0, 1, bytes(3))),
    rule("6.4", "a reset with an unknown code", FINE, head_of(1) + reset_of(1, 0xFFFF)),
    rule("6.5", "settings on a stream", Ends(PROTOCOL), frame(SETTINGS, 0, 1)),
    rule("6.5", "settings of another length", Ends(SIZE), frame(SETTINGS, 0, 0, bytes(5))),
    rule("6.5", "an answer with settings", Ends(SIZE), frame(SETTINGS, ACK, 0, bytes(6))),
    rule("6.5.2", "no push", FINE, setting(Setting.ENABLE_PUSH, 0)),
    rule("6.5.2", "push", FINE, setting(Setting.ENABLE_PUSH, 1)),
    rule("6.5.2", "neither push nor none", Ends(PROTOCOL), setting(Setting.ENABLE_PUSH, 2)),
    rule("6.5.2", "the largest window", FINE, setting(Setting.INITIAL_WINDOW_SIZE, MAX_WINDOW_BYTES)),
    rule("6.5.2", "too large a window", Ends(FLOW), setting(Setting.INITIAL_WINDOW_SIZE, MAX_WINDOW_BYTES + 1)),
    rule("6.5.2", "too short frames", Ends(PROTOCOL), setting(Setting.MAX_FRAME_SIZE, (1 << 14) - 1)),
    rule("6.5.2", "the shortest frames", FINE, setting(Setting.MAX_FRAME_SIZE, 1 << 14)),
    rule("6.5.2", "the longest frames", FINE, setting(Setting.MAX_FRAME_SIZE, (1 << 24) - 1)),
    rule("6.5.2", "too long frames", Ends(PROTOCOL), setting(Setting.MAX_FRAME_SIZE, 1 << 24)),
    rule("6.6", "a push of a client", Ends(PROTOCOL), head_of(1) + frame(PUSH_PROMISE, END_HEADERS, 1, bytes(4))),
    rule("6.7", "a ping on a stream", Ends(PROTOCOL), frame(PING, 0, 1, bytes(8))),
    rule("6.7", "a ping of another length", Ends(SIZE), frame(PING, 0, 0, bytes(7))),
    rule("6.8", "the end on a stream", Ends(PROTOCOL), frame(GOAWAY, 0, 1, bytes(8))),
    rule("6.8", "the end in too few bytes", Ends(SIZE), frame(GOAWAY, 0, 0, bytes(7))),
    rule("6.8", "a client that goes, and still asks", FINE, frame(GOAWAY, 0, 0, bytes(9)) + WHOLE),
    rule("6.9", "no room on a stream", Resets(PROTOCOL), head_of(1) + room_of(1, 0)),
    rule("6.9", "no room on the connection", Ends(PROTOCOL), room_of(0, 0)),
    rule("6.9", "room of another length", Ends(SIZE), frame(WINDOW_UPDATE, 0, 0, bytes(3))),
    rule("6.9.1", "too much room on a stream", Resets(FLOW), head_of(1) + room_of(1, MAX_WINDOW_BYTES)),
    rule("6.9.1", "too much room on the connection", Ends(FLOW), room_of(0, MAX_WINDOW_BYTES)),
    rule(
        "6.9.2",
        "settings that give too much room",
        Ends(FLOW),
        head_of(1) + room_of(1, 1) + setting(Setting.INITIAL_WINDOW_SIZE, MAX_WINDOW_BYTES),
    ),
    rule("6.10", "headers that go on unasked", Ends(PROTOCOL), head_of(1) + frame(CONTINUATION, END_HEADERS, 1)),
    rule("6.10", "headers that go on nowhere", Ends(PROTOCOL), BEGUN + frame(CONTINUATION, END_HEADERS, 0)),
]

BODIES = [
    rule("8.1", "trailers", FINE, head_of(1) + data_of(1, b"x") + request_frames(1, b"", block((b"a", b"b")))),
    rule("8.1", "trailers without a field", FINE, head_of(1) + frame(HEADERS, 5, 1)),
    rule("8.1", "trailers that end nothing", Resets(PROTOCOL), head_of(1) + head_of(1, block((b"a", b"b")))),
    rule("8.1", "trailers that are a request", Resets(PROTOCOL), head_of(1) + request_frames(1)),
    rule("8.1", "a capital letter in trailers", Resets(PROTOCOL), head_of(1) + request_frames(1, b"", CAPITAL)),
]


@pytest.mark.parametrize(("said", "outcome"), [*FRAMES, *IDENTIFIERS, *KINDS, *BODIES])
def test_a_server_keeps_the_rule(said: bytes, outcome: Ends | Resets | None) -> None:
    assert judged(said) == outcome


def test_the_first_frame_of_a_client_is_its_settings() -> None:
    assert judged(b"", opening=room_of(0, 1)) == Ends(PROTOCOL)


# The states of a stream

DATA_FRAME, TRAILERS = data_of(1, b"more"), frame(HEADERS, END_HEADERS | END_STREAM, 1, block((b"a", b"b")))
STATES: dict[str, tuple[bytes, bool]] = {
    "idle": (b"", True),
    "half-closed": (WHOLE, False),
    "closed": (WHOLE, True),
    "reset by the client": (head_of(1) + reset_of(1), False),
    "reset by the server": (head_of(1) + room_of(1, 0), False),
}
"""How a client gets a stream there, and whether the server answers meanwhile."""

OUTCOMES: dict[str, tuple[bytes, dict[str, Ends | Resets | None]]] = {
    "data": (
        DATA_FRAME,
        {
            "idle": Ends(PROTOCOL),
            "half-closed": Resets(CLOSED),
            "closed": Resets(CLOSED),
            "reset by the client": Resets(CLOSED),
            "reset by the server": Resets(PROTOCOL),
        },
    ),
    "headers": (
        TRAILERS,
        {
            "idle": Resets(PROTOCOL),
            "half-closed": Resets(CLOSED),
            "closed": Ends(CLOSED),
            "reset by the client": Ends(CLOSED),
            "reset by the server": Resets(PROTOCOL),
        },
    ),
    "room": (room_of(1, 1), {"idle": Ends(PROTOCOL), "reset by the server": Resets(PROTOCOL)}),
    "a reset": (reset_of(1), {"idle": Ends(PROTOCOL), "reset by the server": Resets(PROTOCOL)}),
    "a priority": (frame(PRIORITY, 0, 1, PRIORITIES), {"reset by the server": Resets(PROTOCOL)}),
    "more headers": (FINISHED, dict.fromkeys(STATES, Ends(PROTOCOL))),
}
"""Frames that come then, and what the server makes of them: they are fine where no outcome is named. A stream that the
server itself has reset is reset only once, for the client may have sent them before it heard of that."""


@pytest.mark.parametrize(("kind", "state"), [(kind, state) for kind in OUTCOMES for state in STATES])
def test_a_frame_fits_the_state_of_its_stream(kind: str, state: str) -> None:
    (before, is_answering), (said, outcomes) = STATES[state], OUTCOMES[kind]
    assert judged(before + said, is_answering=is_answering) == outcomes.get(state)


def test_more_data_than_a_stream_has_room_for_end_it() -> None:
    piece = data_of(1, bytes(MAX_FRAME_BYTES))
    pieces = STREAM_WINDOW_BYTES // MAX_FRAME_BYTES
    assert judged(head_of(1) + piece * pieces, is_answering=False) == FINE
    assert judged(head_of(1) + piece * pieces + data_of(1, b"x"), is_answering=False) == Resets(FLOW)


def test_more_data_than_the_connection_has_room_for_end_it() -> None:
    pieces = STREAM_WINDOW_BYTES // MAX_FRAME_BYTES
    full = [head_of(each) + data_of(each, bytes(MAX_FRAME_BYTES)) * pieces for each in (1, 3, 5, 7)]
    assert len(full) * STREAM_WINDOW_BYTES == CONNECTION_WINDOW_BYTES
    assert judged(b"".join(full), is_answering=False) == FINE
    assert judged(b"".join(full) + head_of(9) + data_of(9, b"x"), is_answering=False) == Ends(FLOW)


# The fields of a request

METHOD, SCHEME, PATH, AUTHORITY = (
    (b":method", b"POST"),
    (b":scheme", b"http"),
    (b":path", b"/echo"),
    (b":authority", b"test:1"),
)
ALL = (METHOD, SCHEME, PATH, AUTHORITY)


def fields(section: str, name: str, *headers: Header) -> object:
    return pytest.param(headers, id=f"{section} {name}")


@pytest.mark.parametrize(
    "headers",
    [
        fields("8.2.1", "a capital letter in a name", *ALL, (b"Name", b"x")),
        fields("8.2.1", "a space in a name", *ALL, (b"na me", b"x")),
        fields("8.2.1", "a colon in a name", *ALL, (b"na:me", b"x")),
        fields("8.2.1", "a control character in a name", *ALL, (b"na\x1fme", b"x")),
        fields("8.2.1", "a delete character in a name", *ALL, (b"na\x7fme", b"x")),
        fields("8.2.1", "a letter beyond ASCII in a name", *ALL, (b"na\xe4me", b"x")),
        fields("8.2.1", "no name", *ALL, (b"", b"x")),
        fields("8.2.1", "a zero in a value", *ALL, (b"name", b"x\0y")),
        fields("8.2.1", "a line feed in a value", *ALL, (b"name", b"x\ny")),
        fields("8.2.1", "a carriage return in a value", *ALL, (b"name", b"x\ry")),
        fields("8.2.1", "a line feed at the end", *ALL, (b"name", b"x\n")),
        fields("8.2.1", "a space before a value", *ALL, (b"name", b" x")),
        fields("8.2.1", "a space behind a value", *ALL, (b"name", b"x ")),
        fields("8.2.1", "a tab before a value", *ALL, (b"name", b"\tx")),
        fields("8.2.1", "a tab behind a value", *ALL, (b"name", b"x\t")),
        fields("8.2.1", "a value of a space", *ALL, (b"name", b" ")),
        fields("8.2.2", "connection", *ALL, (b"connection", b"close")),
        fields("8.2.2", "proxy-connection", *ALL, (b"proxy-connection", b"close")),
        fields("8.2.2", "keep-alive", *ALL, (b"keep-alive", b"timeout=5")),
        fields("8.2.2", "transfer-encoding", *ALL, (b"transfer-encoding", b"chunked")),
        fields("8.2.2", "upgrade", *ALL, (b"upgrade", b"h2c")),
        fields("8.2.2", "te without trailers", *ALL, (b"te", b"gzip")),
        fields("8.3", "an unknown pseudo-header", *ALL, (b":protocol", b"x")),
        fields("8.3", "a pseudo-header of responses", *ALL, (b":status", b"200")),
        fields("8.3", "a pseudo-header behind a field", METHOD, SCHEME, (b"name", b"x"), PATH),
        fields("8.3", "a method twice", METHOD, *ALL),
        fields("8.3", "a path twice", *ALL, PATH),
        fields("8.3", "a line feed in a pseudo-header", METHOD, SCHEME, (b":path", b"/echo\nx: y")),
        fields("8.3.1", "no method", SCHEME, PATH, AUTHORITY),
        fields("8.3.1", "no scheme", METHOD, PATH, AUTHORITY),
        fields("8.3.1", "no path", METHOD, SCHEME, AUTHORITY),
        fields("8.3.1", "an empty method", (b":method", b""), SCHEME, PATH),
        fields("8.3.1", "two words as a method", (b":method", b"GET /"), SCHEME, PATH),
        fields("8.3.1", "an empty scheme", METHOD, (b":scheme", b""), PATH),
        fields("8.3.1", "an empty path", METHOD, SCHEME, (b":path", b"")),
        fields("8.3.1", "a path that is no path", METHOD, SCHEME, (b":path", b"echo")),
        fields("8.3.1", "a path with a host", METHOD, SCHEME, (b":path", b"http://test/echo")),
        fields("8.3.1", "a space in a path", METHOD, SCHEME, (b":path", b"/echo HTTP/1.1")),
        fields("8.3.1", "an asterisk", METHOD, SCHEME, (b":path", b"*")),
        fields("8.3.1", "a user in the authority", METHOD, SCHEME, PATH, (b":authority", b"me@test")),
        fields("8.3.1", "another host", *ALL, (b"host", b"elsewhere:1")),
        fields("8.5", "a tunnel with a path", (b":method", b"CONNECT"), SCHEME, PATH, AUTHORITY),
        fields("8.5", "a tunnel to nowhere", (b":method", b"CONNECT")),
        fields("8.1.1", "no length", *ALL, (b"content-length", b"x")),
        fields("8.1.1", "two lengths", *ALL, (b"content-length", b"0"), (b"content-length", b"1")),
        fields("8.1.1", "a body that never comes", *ALL, (b"content-length", b"1")),
    ],
)
def test_a_malformed_request_is_reset(headers: tuple[Header, ...]) -> None:
    assert judged(request_frames(1, b"", block(*headers))) == Resets(PROTOCOL)


@pytest.mark.parametrize(
    "headers",
    [
        fields("8.2.1", "every character of a name", *ALL, (b"!#$%&'*+-.^_`|~09az", b"x")),
        fields("8.2.1", "white space within a value", *ALL, (b"name", b"x \t y")),
        fields("8.2.1", "bytes beyond ASCII in a value", *ALL, (b"name", b"\x80\xff")),
        fields("8.2.1", "an empty value", *ALL, (b"name", b"")),
        fields("8.2.2", "te with trailers", *ALL, (b"te", b"trailers")),
        fields("8.3", "pseudo-headers in any order", PATH, AUTHORITY, METHOD, SCHEME),
        fields("8.3.1", "no authority", METHOD, SCHEME, PATH),
        fields("8.3.1", "the same host again", *ALL, (b"host", b"TEST:1")),
        fields("8.3.1", "a host and no authority", METHOD, SCHEME, PATH, (b"host", b"test")),
        fields("8.3.1", "another scheme", METHOD, (b":scheme", b"coap+tcp"), PATH),
        fields("8.3.1", "options of the server", (b":method", b"OPTIONS"), SCHEME, (b":path", b"*")),
        fields("8.1.1", "an empty body with its length", *ALL, (b"content-length", b"0")),
        fields("8.2.3", "a cookie in two fields", *ALL, (b"cookie", b"a=b"), (b"cookie", b"c=d")),
    ],
)
def test_a_well_formed_request_is_taken(headers: tuple[Header, ...]) -> None:
    assert judged(request_frames(1, b"", block(*headers))) == FINE


@pytest.mark.parametrize(
    ("stated", "frames", "outcome"),
    [
        (b"4", [data_of(1, b"ab"), data_of(1, b"cd", END_STREAM)], FINE),
        (b"4", [data_of(1, b"abcd"), TRAILERS], FINE),
        (b"4", [data_of(1, b"\x02abcd" + bytes(2), PADDED | END_STREAM)], FINE),
        (b"4", [data_of(1, b"abc", END_STREAM)], Resets(PROTOCOL)),
        (b"4", [data_of(1, b"abc"), TRAILERS], Resets(PROTOCOL)),
        (b"4", [data_of(1, b"abcde")], Resets(PROTOCOL)),
        (b"0", [data_of(1, b"a")], Resets(PROTOCOL)),
    ],
)
def test_a_body_has_the_length_that_was_stated(
    stated: bytes, frames: list[bytes], outcome: Ends | Resets | None
) -> None:
    head = head_of(1, block(*ALL, (b"content-length", stated)))
    assert judged(head + b"".join(frames)) == outcome


EXPECTING = (*ALL, (b"expect", b"100-Continue"))
CONTINUE = [(b":status", b"100")]


def test_a_client_that_waits_for_an_invitation_gets_one() -> None:
    """RFC 9110, section 10.1.1."""
    assert responses_to(head_of(1, block(*EXPECTING)), is_answering=False) == [CONTINUE]


def test_a_client_that_has_sent_its_body_is_not_invited() -> None:
    assert responses_to(request_frames(1, b"", block(*EXPECTING)), is_answering=False) == []


def test_a_request_that_is_refused_gets_no_invitation() -> None:
    connect = block((b":method", b"CONNECT"), (b":authority", b"test:1"), (b"expect", b"100-continue"))
    assert responses_to(head_of(1, connect)) == [[(b":status", b"501")]]


def test_a_tunnel_is_not_implemented() -> None:
    said = frame(HEADERS, 5, 1, block((b":method", b"CONNECT"), (b":authority", b"test:1")))
    assert responses_to(said) == [[(b":status", b"501")]]


# RFC 7541: blocks of headers


@pytest.mark.parametrize(
    "wrong",
    [
        pytest.param(b"\x80", id="2.3.3 the index 0"),
        pytest.param(b"\xff\x00", id="2.3.3 an index beyond the table"),
        pytest.param(b"\xff" + b"\xff" * 20 + b"\x01", id="5.1 an endless number"),
        pytest.param(b"\x00\x05na", id="5.2 half a name"),
        pytest.param(b"\x00\x81\xff\x00", id="5.2 the end of a Huffman string within it"),
        pytest.param(b"\x00\x01a\x82\x1f\xff", id="5.2 a byte of padding in a Huffman string"),
        pytest.param(b"\x00\x01a\x81\x18", id="5.2 padding of zeros in a Huffman string"),
        pytest.param(b"\x3f\xe2\x1f", id="6.3 a larger table than allowed"),
        pytest.param(b"\x82\x20", id="4.2 a new size of the table behind a field"),
    ],
)
def test_a_block_that_can_not_be_read_ends_the_connection(wrong: bytes) -> None:
    assert judged(request_frames(1, b"", wrong)) == Ends(COMPRESSION)


def test_a_block_is_read_although_its_stream_is_over() -> None:
    """Its additions to the table count for the blocks behind it."""
    adding = b"\x40\x01a\x01b"
    said = head_of(1) + room_of(1, 0) + frame(HEADERS, 5, 1, adding) + request_frames(3, b"", REQUEST_BLOCK + b"\xbe")
    assert judged(said, is_answering=False) == Resets(PROTOCOL)


# Frames of the server


def responses_to(said: bytes, *, is_answering: bool = True) -> list[list[Header]]:
    """Return the headers of all that the server answers."""
    found: list[list[Header]] = []

    async def story() -> None:
        decoder = HeaderDecoder()
        frames = await answer_to(PREFACE + settings_frame({}) + said, is_answering=is_answering)
        found.extend(decoder.decode(each.payload) for each in frames if each.kind == HEADERS)

    run(story())
    return found


def test_settings_are_acknowledged_each_time_and_pings_answered_once() -> None:
    found: list[Frame] = []

    async def story() -> None:
        pings = frame(PING, 0, 0, b"12345678") + frame(PING, ACK, 0, b"87654321")
        found.extend(await answer_to(PREFACE + settings_frame({}) * 2 + pings, is_answering=True))

    run(story())
    answers = [(each.kind, each.payload) for each in found if each.flags == ACK]
    assert answers == [(SETTINGS, b""), (SETTINGS, b""), (PING, b"12345678")]


def test_a_connection_that_fails_names_the_last_stream_it_looked_at() -> None:
    found: list[Frame] = []

    async def story() -> None:
        said = request_frames(1) + request_frames(7) + data_of(0, b"wrong")
        found.extend(await answer_to(PREFACE + settings_frame({}) + said, is_answering=True))

    run(story())
    assert (found[-1].kind, found[-1].payload[:4]) == (GOAWAY, b"\0\0\0\x07")
