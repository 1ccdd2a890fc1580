"""The backup file format: all state records at one index, verifiable without a database.

    magic       17 bytes
    frames      a header frame, record frames, then an end frame. Each has its kind (1 byte), its payload length and
                the CRC-32 of kind, length and payload (big-endian, 4 bytes each), then the payload
    digest      SHA-256 of all preceding bytes

Only the seal that etcd clients expect on a snapshot may follow: zero padding to a multiple of 512 bytes, then the
SHA-256 of all preceding bytes.

The header and end payloads are JSON objects, and unknown fields are ignored. A record frame holds any number of
consecutive records: key length and value length (big-endian, 4 bytes each), key, value. The keys are the raw keys of
the `kv/` database, unique and ascending, so a backup includes everything that a release stores there.

The CRCs locate corruption and verify each frame before it is parsed. The digest verifies the whole file. Both detect
accidental corruption only, not tampering.

Rule: a reader reads one frame at a time, so its memory use is bounded regardless of the file's content.
"""

import hashlib
import json
import struct
from collections.abc import Iterable, Iterator
from dataclasses import asdict, dataclass
from datetime import UTC, datetime
from typing import Any, BinaryIO, Final, TypeVar

from zlib_ng.zlib_ng import crc32

from meteora import __version__
from meteora.errors import BackupDamaged
from meteora.raft.errors import ensure

FORMAT_VERSION: Final = 1

MAGIC: Final = b"meteora-backup-1\n"

MAX_RECORDS_BYTES: Final = 64 << 20
"""Maximum payload bytes of a record frame: enough for one page plus a final record of up to 32 MiB."""

MAX_JSON_BYTES: Final = 64 << 10
"""Maximum payload bytes of the header and end frames."""

MAX_NUMBER: Final = 1 << 62
"""Maximum valid index, term or record count. No real counter gets this high."""

MAX_NODE_ID: Final = (1 << 64) - 1

DIGEST_BYTES: Final = hashlib.sha256().digest_size

SEAL_ALIGNMENT_BYTES: Final = 512
"""Alignment in bytes of the final digest in a sealed file."""

_HEADER: Final = b"H"
_RECORDS: Final = b"R"
_END: Final = b"E"

_FRAME: Final = struct.Struct(">cII")
_RECORD: Final = struct.Struct(">II")

Pair = tuple[bytes, bytes]
T = TypeVar("T")


@dataclass(frozen=True, slots=True, kw_only=True)
class Header:
    """The origin of a backup, and its format version."""

    cluster_id: str
    """The cluster id in hexadecimal."""
    node_id: int
    """Id of the node that wrote the backup."""
    release: str
    created_at: str
    """Creation time in UTC, in ISO 8601 format."""
    format_version: int = FORMAT_VERSION

    def __str__(self) -> str:
        return f"taken {self.created_at} by node {self.node_id} of cluster {self.cluster_id}, release {self.release}"


def new_header(cluster_id: int, node_id: int) -> Header:
    """Return the header of a backup that a node takes now."""
    created_at = datetime.now(UTC).isoformat(timespec="seconds")
    return Header(cluster_id=f"{cluster_id:016x}", node_id=node_id, release=__version__, created_at=created_at)


@dataclass(frozen=True, slots=True, kw_only=True)
class Summary:
    """The position and size of a backup, stored in its end frame."""

    index: int
    """Index of the last applied entry."""
    term: int
    """Term of the last applied entry."""
    records: int


class BackupWriter:
    """An incremental encoder for one backup file."""

    def __init__(self) -> None:
        self._digest = hashlib.sha256()
        self.records = 0
        """Number of records written so far."""

    def begin(self, header: Header) -> bytes:
        """Return the magic and the header frame."""
        return self._hashed(MAGIC + _frame(_HEADER, encode_json(header)))

    def add(self, pairs: Iterable[Pair]) -> bytes:
        """Return a frame with the next records in key order, which must fit in `MAX_RECORDS_BYTES`."""
        parts: list[bytes] = []
        for key, value in pairs:
            parts += (_RECORD.pack(len(key), len(value)), key, value)
        payload = b"".join(parts)
        ensure(
            len(payload) <= MAX_RECORDS_BYTES,
            f"a backup frame of {len(payload)} bytes exceeds the size that readers accept",
        )
        self.records += len(parts) // 3
        return self._hashed(_frame(_RECORDS, payload))

    def end(self, index: int, term: int) -> bytes:
        """Return the end frame and the digest."""
        summary = Summary(index=index, term=term, records=self.records)
        end = self._hashed(_frame(_END, encode_json(summary)))
        return end + self._digest.digest()

    def _hashed(self, piece: bytes) -> bytes:
        self._digest.update(piece)
        return piece


def padding_of(size_bytes: int) -> bytes:
    """Return the zero padding that starts the seal of a file of this size."""
    return bytes(-size_bytes % SEAL_ALIGNMENT_BYTES)


class BackupReader:
    """A reader for one backup file, starting at the stream's current position.

    The constructor and `records` raise `BackupDamaged` if the file is not a backup, or is corrupt, truncated or
    unreadable.
    """

    def __init__(self, file: BinaryIO) -> None:
        self._file = file
        self._digest = hashlib.sha256()
        self.position_bytes = 0
        """Bytes read so far."""
        self._last_key = b""
        self._records = 0
        if self._read(len(MAGIC), "the backup file signature") != MAGIC:
            raise BackupDamaged("its file signature is unknown: it is not a backup, or a newer release wrote it")
        kind, payload = self._frame()
        if kind != _HEADER:
            raise self._corrupt("there is no header")
        self.header = self._decoded(Header, payload)
        self.summary: Summary | None = None
        """The summary. None until all records have been read and the whole file is verified."""

    def records(self) -> Iterator[Pair]:
        """Yield all records in key order. The caller must not trust them until the iteration ends without an error."""
        while True:
            kind, payload = self._frame()
            if kind == _END:
                break
            if kind != _RECORDS:
                raise self._corrupt(f"unexpected frame of kind {kind!r} among the records")
            yield from self._records_in(payload)
        self._end(self._decoded(Summary, payload))

    def _records_in(self, payload: bytes) -> Iterator[Pair]:
        offset, end = 0, len(payload)
        while offset < end:
            if offset + _RECORD.size > end:
                raise self._corrupt("a record is truncated")
            key_bytes, value_bytes = _RECORD.unpack_from(payload, offset)
            key_offset = offset + _RECORD.size
            value_offset = key_offset + key_bytes
            offset = value_offset + value_bytes
            if offset > end:
                raise self._corrupt("a record is truncated")
            key = payload[key_offset:value_offset]
            if key <= self._last_key:
                raise self._corrupt("its keys are not in order")
            self._last_key = key
            self._records += 1
            yield key, payload[value_offset:offset]

    def _end(self, summary: Summary) -> None:
        if summary.records != self._records:
            raise self._corrupt(f"it has {self._records} records, but its summary lists {summary.records}")
        expected = self._digest.digest()
        if self._read(DIGEST_BYTES, "its checksum") != expected:
            raise BackupDamaged("its checksum does not match: it is corrupt")
        rest = self._read_up_to(SEAL_ALIGNMENT_BYTES + DIGEST_BYTES)
        if rest and rest != self._seal():
            raise self._corrupt("it has trailing data")
        self.summary = summary

    def _seal(self) -> bytes:
        padding = padding_of(self.position_bytes)
        self._digest.update(padding)
        return padding + self._digest.digest()

    def _frame(self) -> tuple[bytes, bytes]:
        head = self._read(_FRAME.size, "the next frame")
        kind, size_bytes, expected = _FRAME.unpack(head)
        if size_bytes > (MAX_RECORDS_BYTES if kind == _RECORDS else MAX_JSON_BYTES):
            raise self._corrupt(f"a frame of {size_bytes} bytes is too large")
        payload = self._read(size_bytes, "the rest of a frame")
        if _checksum(kind, payload) != expected:
            raise self._corrupt("a frame checksum does not match")
        return kind, payload

    def _read_up_to(self, size_bytes: int) -> bytes:
        try:
            return self._file.read(size_bytes)
        except OSError as error:
            raise BackupDamaged(f"it can't be read at byte {self.position_bytes}: {error.strerror}") from error

    def _read(self, size_bytes: int, what: str) -> bytes:
        data = self._read_up_to(size_bytes)
        if len(data) < size_bytes:
            raise BackupDamaged(f"it ends at byte {self.position_bytes + len(data)}, where {what} should be")
        self.position_bytes += size_bytes
        self._digest.update(data)
        return data

    def _decoded(self, kind: type[T], payload: bytes) -> T:
        try:
            return decode_json(kind, payload)
        except (ValueError, TypeError, KeyError, RecursionError) as error:
            raise self._corrupt(f"its {kind.__name__.lower()} can't be read: {error!r}") from error

    def _corrupt(self, what: str) -> BackupDamaged:
        return BackupDamaged(f"it is corrupt before byte {self.position_bytes}: {what}")


def _frame(kind: bytes, payload: bytes) -> bytes:
    return _FRAME.pack(kind, len(payload), _checksum(kind, payload)) + payload


def _checksum(kind: bytes, payload: bytes) -> int:
    return crc32(payload, crc32(kind + len(payload).to_bytes(4, "big")))


def encode_json(fields: Header | Summary) -> bytes:
    """Return the payload of a header or a summary."""
    return json.dumps(asdict(fields)).encode()


def decode_json(kind: type[T], payload: bytes) -> T:
    """Decode a header or a summary. Raises `ValueError` or a similar error if the payload is invalid."""
    fields: dict[str, Any] = json.loads(payload)
    annotations = kind.__annotations__
    known = {name: _checked(name, fields[name], annotations[name]) for name in annotations}
    if known.get("format_version", FORMAT_VERSION) != FORMAT_VERSION:
        raise ValueError(f"format {known['format_version']} requires a newer release")
    return kind(**known)


def _checked(name: str, value: object, kind: type) -> object:
    maximum = MAX_NODE_ID if name == "node_id" else MAX_NUMBER
    if type(value) is not kind or (isinstance(value, int) and not 0 <= value <= maximum):
        raise ValueError(f"{name} is {value!r}")
    return value
