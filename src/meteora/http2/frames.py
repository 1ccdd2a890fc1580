"""The frame wire format (RFC 9113, sections 4 and 6) and protocol errors."""

import struct
from enum import IntEnum
from typing import Final

PREFACE: Final = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
"""The first bytes from a client, before its first frame."""

HEAD_BYTES: Final = 9

HEAD: Final = struct.Struct(">BHBBL")
"""Frame header: length (high byte, low two bytes), type, flags, stream id."""

MIN_FRAME_BYTES: Final = 16_384
"""The largest payload that every peer must accept."""

MAX_FRAME_BYTES: Final = 256 << 10
"""The largest payload that this side accepts. Large values need few frames, and a partial frame needs little memory."""

MAX_WINDOW_BYTES: Final = 2**31 - 1

MAX_STREAM_ID: Final = 2**31 - 1

DEFAULT_WINDOW_BYTES: Final = 65_535

DEFAULT_TABLE_BYTES: Final = 4_096

MAX_REASON_BYTES: Final = 1_000
"""Maximum bytes of a GOAWAY reason. The reason may quote the peer's input, and must fit in `MIN_FRAME_BYTES`."""

# Frame types. These are plain integers for speed, because every frame is compared against them.
DATA: Final = 0
HEADERS: Final = 1
PRIORITY: Final = 2
RST_STREAM: Final = 3
SETTINGS: Final = 4
PUSH_PROMISE: Final = 5
PING: Final = 6
GOAWAY: Final = 7
WINDOW_UPDATE: Final = 8
CONTINUATION: Final = 9

# Flags.
ACK: Final = 0x1
END_STREAM: Final = 0x1
END_HEADERS: Final = 0x4
PADDED: Final = 0x8
HAS_PRIORITY: Final = 0x20

_WORD: Final = struct.Struct(">L")
_SETTING: Final = struct.Struct(">HL")


class Setting(IntEnum):
    """Settings (section 6.5.2)."""

    HEADER_TABLE_SIZE = 1
    ENABLE_PUSH = 2
    MAX_CONCURRENT_STREAMS = 3
    INITIAL_WINDOW_SIZE = 4
    MAX_FRAME_SIZE = 5
    MAX_HEADER_LIST_SIZE = 6


class ErrorCode(IntEnum):
    """Error codes (section 7)."""

    NO_ERROR = 0
    PROTOCOL_ERROR = 1
    INTERNAL_ERROR = 2
    FLOW_CONTROL_ERROR = 3
    SETTINGS_TIMEOUT = 4
    STREAM_CLOSED = 5
    FRAME_SIZE_ERROR = 6
    REFUSED_STREAM = 7
    CANCEL = 8
    COMPRESSION_ERROR = 9
    CONNECT_ERROR = 10
    ENHANCE_YOUR_CALM = 11
    INADEQUATE_SECURITY = 12
    HTTP_1_1_REQUIRED = 13


class ConnectionFault(Exception):
    """A connection error: the peer's later frames can't be parsed or trusted, so the connection closes."""

    def __init__(self, code: ErrorCode, reason: str) -> None:
        super().__init__(reason)
        self.code = code


class StreamFault(Exception):
    """A stream error, which resets only one stream."""

    def __init__(self, code: ErrorCode, reason: str) -> None:
        super().__init__(reason)
        self.code = code


def frame(kind: int, flags: int, stream_id: int, payload: bytes = b"") -> bytes:
    """Return a frame."""
    return HEAD.pack(len(payload) >> 16, len(payload) & 0xFFFF, kind, flags, stream_id) + payload


def settings_frame(settings: dict[Setting, int]) -> bytes:
    """Return a SETTINGS frame."""
    return frame(SETTINGS, 0, 0, b"".join([_SETTING.pack(key, value) for key, value in settings.items()]))


def window_update_frame(stream_id: int, increment: int) -> bytes:
    """Return a WINDOW_UPDATE frame; stream 0 is the connection."""
    return frame(WINDOW_UPDATE, 0, stream_id, _WORD.pack(increment))


def rst_stream_frame(stream_id: int, code: int) -> bytes:
    """Return a RST_STREAM frame."""
    return frame(RST_STREAM, 0, stream_id, _WORD.pack(code))


def goaway_frame(last_stream_id: int, code: int, reason: str = "") -> bytes:
    """Return a GOAWAY frame."""
    return frame(GOAWAY, 0, 0, _WORD.pack(last_stream_id) + _WORD.pack(code) + reason.encode()[:MAX_REASON_BYTES])


def word_of(payload: bytes, offset: int = 0) -> int:
    """Return the 31-bit integer at `offset` in a payload."""
    value: int = _WORD.unpack_from(payload, offset)[0]
    return value & MAX_WINDOW_BYTES


def code_of(payload: bytes, offset: int = 0) -> int:
    """Return the 32-bit error code at `offset` in a payload. Peers may send unknown codes."""
    value: int = _WORD.unpack_from(payload, offset)[0]
    return value


def settings_of(payload: bytes) -> list[tuple[int, int]]:
    """Return the settings in a payload in order, including unknown settings."""
    return list(_SETTING.iter_unpack(payload))


def without_padding(payload: bytes) -> bytes:
    """Strip the padding from a `PADDED` frame's payload. Raise `ConnectionFault` if it is invalid."""
    if not payload or payload[0] >= len(payload):
        raise ConnectionFault(ErrorCode.PROTOCOL_ERROR, "padding exceeds the frame payload")
    return payload[1 : len(payload) - payload[0]]
