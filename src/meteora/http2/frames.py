"""Frames in their binary form (RFC 9113, sections 4 and 6), and the errors for broken rules."""

import struct
from enum import IntEnum
from typing import Final

PREFACE: Final = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
"""The first bytes from a client, before its first frame."""

HEAD_BYTES: Final = 9

HEAD: Final = struct.Struct(">BHBBL")
"""Length (its upper byte, its lower two), kind, flags, stream."""

MIN_FRAME_BYTES: Final = 16_384
"""The longest payload that every peer accepts."""

MAX_FRAME_BYTES: Final = 256 << 10
"""The longest payload that this end accepts: a few frames for a large value, and little memory for an incomplete one.
"""

MAX_WINDOW_BYTES: Final = 2**31 - 1

MAX_STREAM_ID: Final = 2**31 - 1

DEFAULT_WINDOW_BYTES: Final = 65_535

DEFAULT_TABLE_BYTES: Final = 4_096

MAX_REASON_BYTES: Final = 1_000
"""Bytes of the reason in a GOAWAY frame. It may quote the peer, and must fit into a frame that every peer accepts."""

# Kinds. Plain numbers, because each frame is compared with them.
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
    """The peer broke a rule after which its further frames can't be understood or trusted: the connection ends."""

    def __init__(self, code: ErrorCode, reason: str) -> None:
        super().__init__(reason)
        self.code = code


class StreamFault(Exception):
    """The peer broke a rule that concerns only one stream, which ends."""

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
    """Return a number of 31 bits in a payload."""
    value: int = _WORD.unpack_from(payload, offset)[0]
    return value & MAX_WINDOW_BYTES


def code_of(payload: bytes, offset: int = 0) -> int:
    """The 32 bits of an error code in a payload. Peers may send codes that nobody knows."""
    value: int = _WORD.unpack_from(payload, offset)[0]
    return value


def settings_of(payload: bytes) -> list[tuple[int, int]]:
    """The settings in a payload, known or not, in their order."""
    return list(_SETTING.iter_unpack(payload))


def without_padding(payload: bytes) -> bytes:
    """Return the payload of a frame that is flagged `PADDED`. Raise `ConnectionFault` if there is too much padding."""
    if not payload or payload[0] >= len(payload):
        raise ConnectionFault(ErrorCode.PROTOCOL_ERROR, "padding exceeds the frame payload")
    return payload[1 : len(payload) - payload[0]]
