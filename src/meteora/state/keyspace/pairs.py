"""Protobuf encoding of key-value pairs for etcd responses (`kvs`, field 2 of `RangeResponse`).

The encoder is custom, because building a protobuf message per key would dominate the cost of a range read.
"""

from typing import Final

from meteora.state.keyspace.records import Version, decode_version, inline_value, is_inline

_SHORT: Final = 1 << 14

_LAST: Final = tuple(
    bytes([number]) if number < 0x80 else bytes([number & 0x7F | 0x80, number >> 7]) for number in range(_SHORT)
)
"""Varint encodings of all numbers of up to 14 bits."""

_FIRST: Final = tuple(bytes([number & 0x7F | 0x80, number >> 7 | 0x80]) for number in range(_SHORT))
"""Encodings of 14-bit groups with the continuation bit set."""


def varint(number: int) -> bytes:
    """Encode a number from 0 to 2**64 - 1 as a protobuf varint."""
    if number < _SHORT:
        return _LAST[number]
    if number < 1 << 28:
        return _FIRST[number & 0x3FFF] + _LAST[number >> 14]
    return _FIRST[number & 0x3FFF] + _FIRST[number >> 14 & 0x3FFF] + varint(number >> 28)


def encode_inline(found: list[tuple[bytes, bytes]]) -> list[bytes] | None:
    """Encode (key, record) pairs. Return None if any value is not inline. Raises `Corruption`."""
    pairs: list[bytes] = []
    for key, record in found:
        if not is_inline(record):
            return None
        pairs.append(encode_pair(key, record, inline_value(record)))
    return pairs


def encode_pair(key: bytes, record: bytes, value: bytes) -> bytes:
    """Encode a key with the version in `record` and this value. Raises `Corruption`."""
    return encode_field(b"\x12", key, decode_version(record), value)


def encode_field(tag: bytes, key: bytes, version: Version, value: bytes) -> bytes:
    """Encode a key, its version and its value as the field with this tag. The value is copied only once."""
    mod_revision, create_revision, number, _, lease, _ = version
    # Nearly all numbers are small. Calling `varint` for each would double the cost.
    last, key_bytes, value_bytes = _LAST, len(key), len(value)
    head = b"".join([
        b"\x0a", last[key_bytes] if key_bytes < _SHORT else varint(key_bytes), key,
        b"\x10", last[create_revision] if create_revision < _SHORT else varint(create_revision),
        b"\x18", last[mod_revision] if mod_revision < _SHORT else varint(mod_revision),
        b"\x20", last[number] if number < _SHORT else varint(number),
    ])  # fmt: skip
    if value_bytes:
        head += b"\x2a" + (last[value_bytes] if value_bytes < _SHORT else varint(value_bytes))
    tail = b"\x30" + varint(lease & 0xFFFF_FFFF_FFFF_FFFF) if lease else b""
    return b"".join([tag, varint(len(head) + value_bytes + len(tail)), head, value, tail])


def without_value(pair: bytes) -> bytes:
    """Return a pair from `encode_pair` without its value."""
    begin = _end_of_number(pair, 1)
    at = _end_of_bytes(pair, begin + 1)
    for _ in range(3):
        at = _end_of_number(pair, at + 1)
    if at == len(pair) or pair[at] != 0x2A:
        return pair
    rest = pair[begin:at] + pair[_end_of_bytes(pair, at + 1) :]
    return b"\x12" + varint(len(rest)) + rest


def _end_of_number(data: bytes, at: int) -> int:
    while data[at] >= 0x80:
        at += 1
    return at + 1


def _end_of_bytes(data: bytes, at: int) -> int:
    """Return the end offset of the length-delimited field whose length starts at `at`."""
    end, length = _end_of_number(data, at), 0
    for position in range(end - 1, at - 1, -1):
        length = length << 7 | data[position] & 0x7F
    return end + length
