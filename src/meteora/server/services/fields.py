"""The fields of an encoded request.

With protobuf's messages, a get costs the node a fifth more CPU, and a transaction a third. Protobuf also reads only 49
of the 128 levels of a transaction. So this module reads the encoding itself. It knows only the form that encoders
write: known fields, each once, numbers in the fewest bytes. Protobuf rewrites any other message in that form first.
"""

from collections.abc import Callable
from typing import Any, Final, TypeVar

from google.protobuf.message import Message

_LENGTH_DELIMITED: Final = 2
"""The wire type of bytes and messages. That of numbers is 0."""

_MAX_INT64: Final = (1 << 63) - 1

_T = TypeVar("_T")


class Unusual(Exception):
    """A message is malformed, or not in the form that encoders write."""


def parsed(message: bytes, parse: "Callable[[Fields], _T]", kind: type[Message]) -> _T:
    """Return what `parse` makes of a message of this kind. Raises protobuf's `DecodeError`."""
    try:
        return parse(Fields(message, 0, len(message)))
    except Unusual:
        request: Any = kind.FromString(message)
    request.DiscardUnknownFields()
    rewritten = request.SerializeToString()
    return parse(Fields(rewritten, 0, len(rewritten)))


class Fields:
    """The fields of one message, one after another. Raises `Unusual`."""

    __slots__ = ("_at", "_data", "_end", "_is_delimited", "_number", "_seen")

    def __init__(self, data: bytes, at: int, end: int) -> None:
        self._data = data
        self._at = at
        self._end = end
        self._number = 0
        """The value of the current field, or its length."""
        self._is_delimited = False
        self._seen = 0
        """A bit for each field that has come."""

    def next(self) -> int:
        """Go to the next field, and return its number; 0 at the end."""
        if self._at == self._end:
            return 0
        tag = self._varint()
        self._is_delimited = tag & 7 == _LENGTH_DELIMITED
        self._number = self._varint()
        if self._is_delimited:
            self._at += self._number
        if tag < 8 or self._at > self._end or (tag & 7 and not self._is_delimited):
            raise Unusual
        return tag >> 3

    def once(self, field: int) -> None:
        """Note a field, or a member of a oneof, that may come once: protobuf would merge or replace it."""
        bit = 1 << min(field, 30)
        if self._seen & bit:
            raise Unusual
        self._seen |= bit

    def _varint(self) -> int:
        if self._at < self._end and self._data[self._at] < 0x80:
            self._at += 1
            return self._data[self._at - 1]
        number = shift = 0
        while self._at < self._end and shift < 64:
            byte = self._data[self._at]
            self._at += 1
            number |= (byte & 0x7F) << shift
            if byte < 0x80:
                if shift and (not byte or (shift == 63 and byte > 1)):
                    break
                return number
            shift += 7
        raise Unusual

    def number(self) -> int:
        """Return the current field as an int64."""
        if self._is_delimited:
            raise Unusual
        return self._number - (1 << 64) if self._number > _MAX_INT64 else self._number

    def unsigned(self) -> int:
        """Return the current field as a uint64."""
        if self._is_delimited:
            raise Unusual
        return self._number

    def enum(self) -> int:
        """Return the current field as an enum, without its sign."""
        return self.number() & 0xFFFF_FFFF

    def text(self) -> bytes:
        """Return the current field as bytes."""
        if not self._is_delimited:
            raise Unusual
        return self._data[self._at - self._number : self._at]

    def message(self) -> "Fields":
        """Return the current field as a message."""
        if not self._is_delimited:
            raise Unusual
        return Fields(self._data, self._at - self._number, self._at)
