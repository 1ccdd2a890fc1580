"""A minimal protobuf decoder for requests.

With protobuf's message classes, a get costs a fifth more CPU, and a transaction a third more. Protobuf also parses only
49 of a transaction's 128 nesting levels. This decoder expects the canonical form: known fields, no duplicate singular
fields, minimal varints. If it rejects a message, protobuf re-encodes the message in that form or raises `DecodeError`.
"""

from collections.abc import Callable
from typing import Any, Final, TypeVar

from google.protobuf.message import Message

_LENGTH_DELIMITED: Final = 2
"""The wire type of bytes and messages. Varints have type 0."""

_MAX_INT64: Final = (1 << 63) - 1

_T = TypeVar("_T")


class NonCanonical(Exception):
    """A message is malformed or not in canonical form."""


def parsed(message: bytes, parse: "Callable[[Fields], _T]", kind: type[Message]) -> _T:
    """Decode a message with `parse`, re-encoding it first if necessary. Raises protobuf's `DecodeError`."""
    try:
        return parse(Fields(message, 0, len(message)))
    except NonCanonical:
        request: Any = kind.FromString(message)
    request.DiscardUnknownFields()
    rewritten = request.SerializeToString()
    return parse(Fields(rewritten, 0, len(rewritten)))


class Fields:
    """A cursor over the fields of one message. Its methods raise `NonCanonical`."""

    __slots__ = ("_at", "_data", "_end", "_is_delimited", "_number", "_seen")

    def __init__(self, data: bytes, at: int, end: int) -> None:
        self._data = data
        self._at = at
        self._end = end
        self._number = 0
        """The value of the current field, or its length."""
        self._is_delimited = False
        self._seen = 0
        """Bit set of the fields passed to `once`."""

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
            raise NonCanonical
        return tag >> 3

    def once(self, field: int) -> None:
        """Raise `NonCanonical` if a singular field or a oneof occurs twice: protobuf would merge or replace it."""
        bit = 1 << min(field, 30)
        if self._seen & bit:
            raise NonCanonical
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
        raise NonCanonical

    def number(self) -> int:
        """Return the current field as an int64."""
        if self._is_delimited:
            raise NonCanonical
        return self._number - (1 << 64) if self._number > _MAX_INT64 else self._number

    def unsigned(self) -> int:
        """Return the current field as a uint64."""
        if self._is_delimited:
            raise NonCanonical
        return self._number

    def enum(self) -> int:
        """Return the current field as an enum value: its low 32 bits, unsigned."""
        return self.number() & 0xFFFF_FFFF

    def text(self) -> bytes:
        """Return the current field as bytes."""
        if not self._is_delimited:
            raise NonCanonical
        return self._data[self._at - self._number : self._at]

    def message(self) -> "Fields":
        """Return the current field as a message."""
        if not self._is_delimited:
            raise NonCanonical
        return Fields(self._data, self._at - self._number, self._at)
