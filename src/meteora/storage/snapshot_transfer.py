"""The disk side of snapshot transfers: reading chunks on the sender, and assembling them on the receiver.

A transfer starts with the manifest. The receiver responds with a start position, and the sender sends chunks in order
from there. After each chunk, the receiver reports the next position, based on the data that it has stored. A transfer
can therefore resume after lost or corrupt chunks, a disconnect, or a restart, as long as the sender still has the
snapshot.

Each chunk is verified before it is stored. Each table is verified when complete, and only then fsynced and trusted.

Limits: one snapshot is received at a time, and there must be space for its full size before the transfer starts.
Leftovers from another snapshot count as free space, and are then removed.
"""

import hashlib
import os
from pathlib import Path
from typing import Final, NamedTuple

from zlib_ng.zlib_ng import crc32

from meteora.durable_files import sync_directory
from meteora.errors import SnapshotDamaged
from meteora.raft.errors import ensure
from meteora.storage.disk_errors import disk_errors
from meteora.storage.disk_thread import DiskThread
from meteora.storage.rocks import MEBIBYTE
from meteora.storage.snapshot_files import (
    Manifest,
    make_empty,
    new_digest,
    read_manifest,
    require_free_space,
    table_path,
    write_manifest,
)

CHUNK_BYTES: Final = MEBIBYTE // 4
"""Default size in bytes of a full chunk, which balances efficient disk I/O against delaying other messages."""


class Position(NamedTuple):
    """A position in a snapshot: a table number and a byte offset in that table."""

    table_number: int
    offset_bytes: int


class Chunk(NamedTuple):
    """A chunk of snapshot data and its position."""

    position: Position
    data: bytes
    checksum: int
    """CRC-32 of the data."""


class SnapshotSource:
    """A random-access reader for the snapshot in a directory."""

    def __init__(self, directory: Path, manifest: Manifest, disk: DiskThread) -> None:
        self.manifest = manifest
        self._directory = directory
        self._disk = disk

    def has(self, position: Position) -> bool:
        """Return whether `position` is within the snapshot or at its end."""
        number, offset_bytes = position
        tables = self.manifest.tables
        if position == (len(tables), 0):
            return True
        return 0 <= number < len(tables) and 0 <= offset_bytes < tables[number].size_bytes

    async def read(self, position: Position, max_bytes: int = CHUNK_BYTES) -> Chunk | None:
        """Return the chunk at `position`, or None at the end of the snapshot. A chunk never spans tables.

        Raises `InvariantViolation` for an invalid position, `SnapshotDamaged` if the file is missing or truncated,
        or `DiskFailure`.
        """
        ensure(self.has(position), f"{position} is outside a snapshot of {len(self.manifest.tables)} tables")
        if position.table_number == len(self.manifest.tables):
            return None
        return await self._disk.run(self._read, position, max_bytes)

    def _read(self, position: Position, max_bytes: int) -> Chunk:
        path = table_path(self._directory, position.table_number)
        wanted = min(max_bytes, self.manifest.tables[position.table_number].size_bytes - position.offset_bytes)
        with disk_errors(path):
            try:
                descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
            except FileNotFoundError as error:
                raise SnapshotDamaged(f"{path} no longer exists") from error
            try:
                data = os.pread(descriptor, wanted, position.offset_bytes)
            finally:
                os.close(descriptor)
        if len(data) < wanted:
            raise SnapshotDamaged(f"{path} ends at {position.offset_bytes + len(data)}")
        return Chunk(position, data, crc32(data))


class SnapshotReceiver:
    """A receiver that assembles one snapshot in a dedicated directory. Use it from one task at a time."""

    def __init__(self, directory: Path, disk: DiskThread) -> None:
        """Create the receiver without doing any I/O. All later I/O runs on `disk`."""
        self._directory = directory
        self._disk = disk
        self._manifest: Manifest | None = None
        self._position = Position(0, 0)
        self._verified: Manifest | None = None
        """The snapshot whose tables before `_position` are verified. While this is set, resuming does not reread them.
        Rereading can exceed the sender's timeout, and a large transfer would then never resume.
        """
        self._digest: hashlib.blake2b = new_digest()
        """The running digest of the table being received."""

    async def begin(self, manifest: Manifest) -> Position:
        """Start or resume receiving a snapshot, and return the position from which to send.

        Unless this snapshot is already being received, check the free space, then remove any other snapshot's files.
        Raises `DiskFull` or `DiskFailure`.
        """
        if self._manifest is None or self._manifest.snapshot_id != manifest.snapshot_id:
            self._manifest = None
            await self._disk.run(self._begin, manifest)
            self._manifest = manifest
        return self._position

    async def write(self, chunk: Chunk) -> Position:
        """Store a chunk, and return the next expected position.

        A chunk that is out of order or fails its checksum is ignored. Raises `SnapshotDamaged` if a table doesn't match
        the manifest, in which case the sender should create a new snapshot. A table with a wrong digest is discarded
        and must be resent. After `DiskFull` or `DiskFailure`, the caller must call `begin` again.
        """
        manifest = self._manifest
        ensure(manifest is not None, "received a chunk of a snapshot that has not begun")
        assert manifest is not None
        if chunk.position == self._position and crc32(chunk.data) == chunk.checksum and not self.is_complete:
            try:
                await self._disk.run(self._write, chunk.data, manifest)
            except BaseException as error:
                if not isinstance(error, SnapshotDamaged):
                    self._manifest = None
                raise
        return self._position

    @property
    def is_complete(self) -> bool:
        """Whether all tables are received, verified and fsynced."""
        return self._manifest is not None and self._position.table_number == len(self._manifest.tables)

    @property
    def received_bytes(self) -> int:
        """Bytes received of the current snapshot, or 0 if there is none."""
        if self._manifest is None:
            return 0
        number, offset_bytes = self._position
        return sum(table.size_bytes for table in self._manifest.tables[:number]) + offset_bytes

    def take(self) -> Manifest:
        """Return the completed snapshot's manifest, and transfer ownership of its files to the caller."""
        ensure(self.is_complete, "can't take an incomplete snapshot")
        manifest, self._manifest, self._verified = self._manifest, None, None
        assert manifest is not None
        return manifest

    # On the disk thread.

    def _begin(self, manifest: Manifest) -> None:
        found = read_manifest(self._directory)
        is_known = found is not None and found.snapshot_id == manifest.snapshot_id
        with disk_errors(self._directory):
            here_bytes = sum(file.stat().st_size for file in self._directory.glob("*"))
        require_free_space(self._directory.parent, manifest.size_bytes - here_bytes)
        first = self._position.table_number if is_known and self._verified == manifest else 0
        self._verified = None
        if not is_known:
            make_empty(self._directory)
            write_manifest(manifest, self._directory)
        self._position, self._digest = self._verified_position(manifest, first)
        self._verified = manifest

    def _verified_position(self, manifest: Manifest, first: int) -> "tuple[Position, hashlib.blake2b]":
        """Verify the tables from `first` onward. Return the resume position and the partial table's digest."""
        for number, table in enumerate(manifest.tables[first:], first):
            path = table_path(self._directory, number)
            digest, size_bytes = _digest_of_file(path)
            if size_bytes < table.size_bytes:
                return Position(number, size_bytes), digest
            if (size_bytes, digest.hexdigest()) != table:
                self._drop(path)
                return Position(number, 0), new_digest()
            _sync_table(path)
        return Position(len(manifest.tables), 0), new_digest()

    def _write(self, data: bytes, manifest: Manifest) -> None:
        number, offset_bytes = self._position
        table = manifest.tables[number]
        path = table_path(self._directory, number)
        end_bytes = offset_bytes + len(data)
        if end_bytes > table.size_bytes:
            raise SnapshotDamaged(f"table {number} of a snapshot exceeds its declared size of {table.size_bytes} bytes")
        with disk_errors(path):
            descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o644)
            try:
                _write_all(descriptor, data, offset_bytes)
            finally:
                os.close(descriptor)
        self._digest.update(data)
        self._position = Position(number, end_bytes)
        if end_bytes == table.size_bytes:
            self._finish_table(path, number, table.digest)

    def _finish_table(self, path: Path, number: int, digest: str) -> None:
        found, self._digest = self._digest.hexdigest(), new_digest()
        if found != digest:
            self._position = Position(number, 0)
            self._drop(path)
            raise SnapshotDamaged(f"table {number} of a snapshot has the digest {found}, expected {digest}")
        _sync_table(path)
        self._position = Position(number + 1, 0)

    def _drop(self, path: Path) -> None:
        with disk_errors(path):
            path.unlink(missing_ok=True)


def _digest_of_file(path: Path) -> "tuple[hashlib.blake2b, int]":
    """Return a file's digest and size. A missing file counts as empty."""
    digest = new_digest()
    size_bytes = 0
    with disk_errors(path):
        if path.exists():
            with path.open("rb", buffering=0) as file:
                while piece := file.read(MEBIBYTE):
                    digest.update(piece)
                    size_bytes += len(piece)
    return digest, size_bytes


def _sync_table(path: Path) -> None:
    with disk_errors(path):
        with path.open("rb") as file:
            os.fsync(file.fileno())
        sync_directory(path.parent)


def _write_all(descriptor: int, data: bytes, offset_bytes: int) -> None:
    remaining = memoryview(data)
    while remaining:
        written = os.pwrite(descriptor, remaining, offset_bytes)
        remaining, offset_bytes = remaining[written:], offset_bytes + written
