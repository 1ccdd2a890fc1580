"""Streaming of a full state scan as a backup file."""

import asyncio
from collections.abc import AsyncGenerator
from contextlib import aclosing
from hashlib import sha256
from pathlib import Path
from typing import NamedTuple

from meteora.state.backup import BackupWriter, new_header, padding_of
from meteora.state.records import APPLIED_KEY, decode_position
from meteora.state.scan import Pairs, StateScan
from meteora.state.users import META_KEY, with_secret


class Piece(NamedTuple):
    """A chunk of the backup file, with the number of records written so far."""

    data: bytes
    records: int


async def backup_pieces(scan: StateScan, cluster_id: int, node_id: int) -> AsyncGenerator[Piece, None]:
    """Yield the backup file in chunks, one scan page at a time. See `StateScan.page` for errors."""
    backup = _Backup()
    yield Piece(backup.writer.begin(new_header(cluster_id, node_id)), 0)
    while (piece := await scan.page(backup.add)) is not None:
        yield piece
    yield Piece(backup.end(), backup.writer.records)


async def sealed_pieces(scan: StateScan, cluster_id: int, node_id: int) -> AsyncGenerator[bytes, None]:
    """Yield the backup file with the SHA-256 trailer that etcd clients expect, the digest as its own chunk."""
    digest, size_bytes = sha256(), 0
    async with aclosing(backup_pieces(scan, cluster_id, node_id)) as pieces:
        async for data, _ in pieces:
            await asyncio.to_thread(digest.update, data)
            size_bytes += len(data)
            yield data
    padding = padding_of(size_bytes)
    digest.update(padding)
    yield padding
    yield digest.digest()


class _Backup:
    """A backup in progress. It takes the applied position from one of the scanned records."""

    def __init__(self) -> None:
        self.writer = BackupWriter()
        self._position: bytes | None = None

    def add(self, pairs: Pairs) -> Piece | None:
        if not pairs:
            return None
        self._position = next((value for key, value in pairs if key == APPLIED_KEY), self._position)
        # Strip the secret, so that the running cluster can't mistake a restored node for a member.
        without = [(key, with_secret(value, b"") if key == META_KEY else value) for key, value in pairs]
        return Piece(self.writer.add(without), self.writer.records)

    def end(self) -> bytes:
        return self.writer.end(*decode_position(Path("kv"), self._position))
