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
"""Maximum bits of an integer after its prefix. An unbounded integer would take quadratic time to decode."""

_STATIC: Final = [Field(name, value) for name, value in HeaderTable.STATIC_TABLE]

_LONGEST_CODE_BITS: Final = 30

_SYMBOLS: Final = {1 << REQUEST_CODES_LENGTH[byte] | REQUEST_CODES[byte]: bytes([byte]) for byte in range(256)}
"""Symbols by Huffman code (appendix B). A leading 1 bit marks the length of each code."""


def _short_code(byte: int) -> tuple[bytes, int]:
    """Return the symbol and length of the code that starts `byte`. The length is 0 for codes over 8 bits."""
    codes = [(1 << length | byte >> (8 - length), length) for length in range(1, 9)]
    return next(((_SYMBOLS[code], length) for code, length in codes if code in _SYMBOLS), (b"", 0))


_SHORT_CODES: Final = [_short_code(byte) for byte in range(256)]


class HeaderDecoder:
    """A connection's HPACK decoder. It must see all blocks in order, except those cached in this generation."""

    def __init__(self) -> None:
        self.generation = 0
        """Number of dynamic table changes. After a change, the same block may decode differently."""
        self._table: list[Field] = []
        """The dynamic table, oldest entry first."""
        self._table_bytes = 0
        self._max_table_bytes = DEFAULT_TABLE_BYTES
        self._at = 0
        """Position in the block that is being decoded."""

    def decode(self, block: bytes) -> Headers:
        """Decode a header block. Raise `ConnectionFault` if it is malformed, as later blocks depend on it."""
        return [(field.name, field.value) for field in self.fields(block)]

    def fields(self, block: bytes) -> list[Field]:
        """Decode a header block like `decode`, but return `Field` objects."""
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
                raise _malformed()  # A table size update must precede the fields (section 4.2).
            else:
                self._resize(self._number(block, 0x1F))
                continue
            size_bytes += field.size_bytes
            if size_bytes > MAX_HEADERS_BYTES:
                raise _malformed()
            fields.append(field)
        return fields

    # Parsing

    def _literal(self, block: bytes, mask: int) -> Field:
        """Read a literal field with a literal or indexed name (section 6.2)."""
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
        """Read an integer whose prefix is selected by `mask` (section 5.1)."""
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

    # Static and dynamic tables

    def _entry(self, index: int) -> Field:
        """Look up an index in the combined static and dynamic tables (section 2.3.3)."""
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
        """Start a new generation, and evict the oldest entries until the table fits (section 4.4)."""
        self.generation += 1
        while self._table_bytes > self._max_table_bytes:
            self._table_bytes -= self._table.pop(0).size_bytes


def _from_huffman(block: bytes, start: int, end: int) -> bytes:
    symbols: list[bytes] = []
    # mypyc compiles `i64` to machine words. `bits` holds the `count` bits that are read but not decoded.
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
        # Avoid a mask: in compiled code, `1 << count` has only 32 bits.
        bits -= bits >> count << count


def _malformed() -> ConnectionFault:
    return ConnectionFault(ErrorCode.COMPRESSION_ERROR, "malformed or oversized header block")
