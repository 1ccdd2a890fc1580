"""Decoding of compressed headers (RFC 7541).

Go's gRPC adds each call's timeout to the dynamic table, so the node decodes the headers of nearly every call. The
library `hpack` needs more CPU for that than the node needs for a put. This decoder takes its constant tables from the
library, and the tests compare the two.
"""

from typing import TYPE_CHECKING, Final

from hpack.huffman_constants import REQUEST_CODES, REQUEST_CODES_LENGTH
from hpack.table import HeaderTable

from meteora.http2.frames import DEFAULT_TABLE_BYTES, ConnectionFault, ErrorCode
from meteora.http2.headers import MAX_HEADERS_BYTES, Field, Headers

if TYPE_CHECKING:
    from mypy_extensions import i64

_MAX_NUMBER_BITS: Final = 35
"""Bits of a number behind its prefix. The limit keeps a number without end from taking quadratic time."""

_STATIC: Final = [Field(name, value) for name, value in HeaderTable.STATIC_TABLE]

_LONGEST_CODE_BITS: Final = 30

_SYMBOLS: Final = {1 << REQUEST_CODES_LENGTH[byte] | REQUEST_CODES[byte]: bytes([byte]) for byte in range(256)}
"""Huffman's code (appendix B). A bit in front of each code marks its length."""


def _short_code(byte: int) -> tuple[bytes, int]:
    """Return the symbol whose code begins a byte, and the code's length; 0 if it is longer than the byte."""
    codes = [(1 << length | byte >> (8 - length), length) for length in range(1, 9)]
    return next(((_SYMBOLS[code], length) for code, length in codes if code in _SYMBOLS), (b"", 0))


_SHORT_CODES: Final = [_short_code(byte) for byte in range(256)]


class HeaderDecoder:
    """The decoder for one peer. It gets each block in order, unless the block is known from the same generation."""

    def __init__(self) -> None:
        self.generation = 0
        """Number of changes of the table. After each, the same block may have another meaning."""
        self._table: list[Field] = []
        """The dynamic table, oldest entry first."""
        self._table_bytes = 0
        self._max_table_bytes = DEFAULT_TABLE_BYTES
        self._at = 0
        """Position in the block that is being decoded."""

    def decode(self, block: bytes) -> Headers:
        """Return the headers in a block. Raise `ConnectionFault` if it is malformed: then no later one can be read."""
        return [(field.name, field.value) for field in self.fields(block)]

    def fields(self, block: bytes) -> list[Field]:
        """Do the same as `decode`, and return the headers as fields."""
        if len(block) > MAX_HEADERS_BYTES:
            raise ConnectionFault(ErrorCode.ENHANCE_YOUR_CALM, f"headers exceed {MAX_HEADERS_BYTES} bytes")
        fields: list[Field] = []
        size_bytes = self._at = 0
        while self._at < len(block):
            first = block[self._at]
            if 0x80 <= first < 0xFF:
                self._at += 1
                field = self._entry(first - 0x80)
            elif first == 0xFF:
                field = self._entry(self._number(block, 0x7F))
            elif first >= 0x40:
                field = self._literal(block, 0x3F)
                self._add(field)
            elif first < 0x20:
                field = self._literal(block, 0x0F)
            elif fields:
                raise _malformed()  # A new size of the table comes before the headers (section 4.2).
            else:
                self._resize(self._number(block, 0x1F))
                continue
            size_bytes += field.size_bytes
            if size_bytes > MAX_HEADERS_BYTES:
                raise _malformed()
            fields.append(field)
        return fields

    # The block

    def _literal(self, block: bytes, mask: int) -> Field:
        """Read a header whose name is a string or in a table (section 6.2)."""
        index = self._number(block, mask)
        name = self._entry(index).name if index else self._string(block)
        return Field(name, self._string(block))

    def _string(self, block: bytes) -> bytes:
        """Read a string (section 5.2)."""
        first_at = self._at
        if first_at >= len(block):
            raise _malformed()
        length = self._number(block, 0x7F)
        start = self._at
        end = self._at = start + length
        if end > len(block):
            raise _malformed()
        return _from_huffman(block, start, end) if block[first_at] >= 0x80 else block[start:end]

    def _number(self, block: bytes, mask: int) -> int:
        """Read a number that begins in the bits of `mask` (section 5.1)."""
        number = block[self._at] & mask
        self._at += 1
        if number < mask:
            return number
        for shift in range(0, _MAX_NUMBER_BITS, 7):
            if self._at >= len(block):
                break
            byte = block[self._at]
            self._at += 1
            number += (byte & 0x7F) << shift
            if byte < 0x80:
                return number
        raise _malformed()

    # The tables

    def _entry(self, index: int) -> Field:
        """Return an entry of the static table or, behind it, of the dynamic one (section 2.3.3)."""
        age = index - len(_STATIC)
        if not index or age > len(self._table):
            raise _malformed()
        return self._table[-age] if age > 0 else _STATIC[index - 1]

    def _add(self, field: Field) -> None:
        self._table.append(field)
        self._table_bytes += field.size_bytes
        self._evict()

    def _resize(self, max_bytes: int) -> None:
        if max_bytes > DEFAULT_TABLE_BYTES:
            raise _malformed()
        self._max_table_bytes = max_bytes
        self._evict()

    def _evict(self) -> None:
        """Begin a generation, and drop the oldest entries until the table fits (section 4.4)."""
        self.generation += 1
        while self._table_bytes > self._max_table_bytes:
            self._table_bytes -= self._table.pop(0).size_bytes


def _from_huffman(block: bytes, start: int, end: int) -> bytes:
    symbols: list[bytes] = []
    # Compiled, the type makes these machine words. `bits` has the `count` bits that are read and not yet decoded.
    bits: i64 = 0
    count: i64 = 0
    length: i64 = 0
    at: i64 = start
    while True:
        while count < _LONGEST_CODE_BITS and at < end:
            bits, count, at = bits << 8 | block[at], count + 8, at + 1
        if count < 8 and bits + 1 == 1 << count:
            return b"".join(symbols)  # Only padding is left.
        symbol, length = _SHORT_CODES[bits << 8 >> count]
        while not symbol and length < count and length < _LONGEST_CODE_BITS:
            length += 1
            symbol = _SYMBOLS.get(1 << length | bits >> (count - length), b"")
        if not symbol or length > count:
            raise _malformed()
        symbols.append(symbol)
        count -= length
        # Compiled, `1 << count` has only 32 bits.
        bits -= bits >> count << count


def _malformed() -> ConnectionFault:
    return ConnectionFault(ErrorCode.COMPRESSION_ERROR, "malformed or oversized header block")
