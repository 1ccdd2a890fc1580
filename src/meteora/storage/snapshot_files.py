"""The files of a snapshot: RocksDB tables, and a manifest that describes them.

    000000, 000001, ...     sorted tables of up to about `TABLE_BYTES` each, without duplicate keys
    manifest                JSON: position, membership, size and digest of each table, and a checksum

A snapshot's id is the digest of its manifest, which includes the table digests, so equal ids imply equal bytes. Two
snapshots of the same state may still differ, because RocksDB stores the creation time in each table.

This module fsyncs no files: the sender can create another snapshot, and the receiver verifies its copy.
"""

import base64
import binascii
import hashlib
import itertools
import json
import shutil
from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final, NamedTuple

from meteora.durable_files import make_directory
from meteora.errors import DiskFull, SnapshotDamaged
from meteora.storage.disk_errors import classified, disk_errors
from meteora.storage.rocks import MEBIBYTE, TableWriter
from meteora.storage.throttle import Throttle

FORMAT_VERSION: Final = 1

TABLE_BYTES: Final = 16 * MEBIBYTE
"""Target table size in bytes. A table is built in memory where possible. Finishing it then holds the GIL for about 4 ms
if its pairs are small.
"""

MAX_TABLES: Final = 1 << 20
"""Maximum tables per snapshot, about 16 TiB in total. A manifest that lists more is invalid."""

RESERVED_BYTES: Final = 1 << 30
RESERVED_SHARE: Final = 20
"""Space that `require_free_space` reserves for the log: `RESERVED_BYTES`, up to 1/`RESERVED_SHARE` of the disk."""

DIGEST_BYTES: Final = 16
"""BLAKE2b digest size. 128 bits suffice for accidental corruption, and snapshot senders are trusted."""

_MANIFEST: Final = "manifest"


class Table(NamedTuple):
    """One table of a snapshot."""

    size_bytes: int
    digest: str
    """The hex digest of the table file."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Manifest:
    """The description of a snapshot."""

    index: int
    """Index of the last entry included in the snapshot."""
    term: int
    """Term of the entry at `index`."""
    membership: bytes
    """The state machine's membership record, for callers that need it before the tables are available."""
    tables: tuple[Table, ...]

    @property
    def size_bytes(self) -> int:
        """The total size of all tables."""
        return sum(table.size_bytes for table in self.tables)

    @property
    def snapshot_id(self) -> str:
        """The hex digest of the manifest."""
        return _digest_of(self._fields())

    def encode(self) -> bytes:
        """Serialize the manifest for storage and transfer."""
        fields = self._fields()
        return json.dumps({**fields, "checksum": _digest_of(fields)}, indent=1).encode()

    def _fields(self) -> dict[str, Any]:
        return {
            "format_version": FORMAT_VERSION,
            "index": self.index,
            "term": self.term,
            "membership": base64.b64encode(self.membership).decode(),
            "tables": [list(table) for table in self.tables],
        }


def decode_manifest(encoded: bytes) -> Manifest:
    """Decode a manifest. Raises `SnapshotDamaged` if it is invalid or has an unknown format version."""
    try:
        fields = json.loads(encoded)
        if fields.pop("checksum") != _digest_of(fields):
            raise ValueError("its checksum does not match")
        if fields["format_version"] != FORMAT_VERSION:
            raise SnapshotDamaged(
                f"the snapshot has format {fields['format_version']}, but this release supports format "
                f"{FORMAT_VERSION}: upgrade this node"
            )
        return Manifest(
            index=_natural(fields["index"]),
            term=_natural(fields["term"]),
            membership=base64.b64decode(fields["membership"], validate=True),
            tables=_decode_tables(fields["tables"]),
        )
    except (ValueError, TypeError, KeyError, AttributeError, RecursionError, binascii.Error) as error:
        raise SnapshotDamaged(f"the snapshot manifest can't be read: {error!r}") from error


def _decode_tables(tables: list[tuple[int, str]]) -> tuple[Table, ...]:
    if not 0 < len(tables) <= MAX_TABLES:
        raise ValueError(f"{len(tables)} tables")
    return tuple(Table(_natural(size_bytes), str(digest)) for size_bytes, digest in tables)


def _natural(number: int) -> int:
    if type(number) is not int or not 0 < number < 1 << 63:
        raise ValueError(f"expected a positive number, got {number!r}")
    return number


def _digest_of(fields: dict[str, Any]) -> str:
    return new_digest(json.dumps(fields, sort_keys=True).encode()).hexdigest()


def new_digest(content: bytes = b"") -> "hashlib.blake2b":
    """Return a new snapshot hash object, fed with `content`. Updates larger than 2 KiB release the GIL."""
    return hashlib.blake2b(content, digest_size=DIGEST_BYTES)


# Writing


class TablesWriter:
    """A throttled writer that stores pairs as tables in a directory. Its I/O is blocking."""

    def __init__(
        self,
        directory: Path,
        throttle: Throttle,
        new_table: Callable[[Path], TableWriter],
        noticed_keys: Collection[bytes] = (),
    ) -> None:
        self.tables: list[Table] = []
        """The tables written so far."""
        self.noticed: dict[bytes, bytes] = {}
        """The written pairs whose keys are in `noticed_keys`."""
        self._directory = directory
        self._throttle = throttle
        self._new_table = new_table
        self._noticed_keys = noticed_keys

    def write(self, pairs: Iterable[tuple[bytes, bytes]]) -> None:
        """Write all pairs, which must be sorted. Raises `Abandoned`, `DiskFull` or `DiskFailure`."""
        remaining = iter(pairs)
        for first in remaining:
            require_free_space(self._directory, TABLE_BYTES)
            path = table_path(self._directory, len(self.tables))
            writer = self._new_table(path)
            try:
                self._fill(writer, itertools.chain((first,), remaining))
                self._throttle.pause()
                self.tables.append(self._store(writer.contents(), path))
            finally:
                writer.close()

    def _fill(self, writer: TableWriter, pairs: Iterable[tuple[bytes, bytes]]) -> None:
        """Put pairs into a table until it is full, or there are no more."""
        # This is the hot loop of snapshot creation.
        put, size_bytes, step, noticed_keys = writer.put, writer.size_bytes, self._throttle.step, self._noticed_keys
        for key, value in pairs:
            put(key, value)
            if key in noticed_keys:
                self.noticed[key] = value
            if size_bytes() >= TABLE_BYTES:
                return
            step()

    def _store(self, contents: Iterable[bytes], path: Path) -> Table:
        digest = new_digest()
        size_bytes = 0
        with disk_errors(path), path.open("wb") as file:
            for piece in contents:
                file.write(piece)
                digest.update(piece)
                size_bytes += len(piece)
                self._throttle.step()
        return Table(size_bytes, digest.hexdigest())


def write_manifest(manifest: Manifest, directory: Path) -> None:
    """Write the manifest to `directory` with an atomic rename. Raises `DiskFull` or `DiskFailure`."""
    path = directory / _MANIFEST
    with disk_errors(path):
        temporary = path.with_suffix(".new")
        temporary.write_bytes(manifest.encode())
        temporary.replace(path)


# Reading


def read_manifest(directory: Path) -> Manifest | None:
    """Return the manifest in `directory`, or None if it is missing or invalid. Raises `DiskFailure`."""
    try:
        return decode_manifest((directory / _MANIFEST).read_bytes())
    except (FileNotFoundError, SnapshotDamaged):
        return None
    except OSError as error:
        raise classified(error, directory) from error


def table_path(directory: Path, number: int) -> Path:
    """Return the path of table `number`, counting from 0."""
    return directory / f"{number:06d}"


# Shared helpers


def make_empty(directory: Path) -> None:
    """Recreate `directory` as an empty directory. Raises `DiskFull` or `DiskFailure`."""
    remove(directory)
    with disk_errors(directory):
        make_directory(directory)


def remove(directory: Path) -> None:
    """Remove a directory recursively, if it exists. Raises `DiskFailure`."""
    with disk_errors(directory):
        if directory.exists():
            shutil.rmtree(directory)


def require_free_space(directory: Path, wanted_bytes: int) -> None:
    """Raise `DiskFull` unless `wanted_bytes` plus the reserve are free. May raise `DiskFailure`."""
    with disk_errors(directory):
        total_bytes, _, free_bytes = shutil.disk_usage(directory)
    reserved_bytes = min(RESERVED_BYTES, total_bytes // RESERVED_SHARE)
    if wanted_bytes + reserved_bytes > free_bytes:
        raise DiskFull(
            f"{directory}: a snapshot needs {wanted_bytes} more bytes, but only {free_bytes} are free, of which "
            f"{reserved_bytes} are reserved. Free up disk space."
        )
