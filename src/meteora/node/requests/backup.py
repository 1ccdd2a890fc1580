"""From a scan of everything to the pieces of a backup file."""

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
    """Bytes of the file, and how many records were in all that was made so far."""

    data: bytes
    records: int


async def backup_pieces(scan: StateScan, cluster_id: int, node_id: int) -> AsyncGenerator[Piece, None]:
    """The backup file of `scan`, piece by piece; one or two of them are in memory. Raises as `StateScan.page` does."""
    backup = _Backup()
    yield Piece(backup.writer.begin(new_header(cluster_id, node_id)), 0)
    while (piece := await scan.page(backup.add)) is not None:
        yield piece
    yield Piece(backup.end(), backup.writer.records)


async def sealed_pieces(scan: StateScan, cluster_id: int, node_id: int) -> AsyncGenerator[bytes, None]:
    """The same file with the seal that etcd's clients expect. Its last digest is a piece of its own."""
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
    """One that is being made. The position of the state is among its records: it is known once they are read."""

    def __init__(self) -> None:
        self.writer = BackupWriter()
        self._position: bytes | None = None

    def add(self, pairs: Pairs) -> Piece | None:
        if not pairs:
            return None
        self._position = next((value for key, value in pairs if key == APPLIED_KEY), self._position)
        # The running cluster must not take a node with this file for a member.
        without = [(key, with_secret(value, b"") if key == META_KEY else value) for key, value in pairs]
        return Piece(self.writer.add(without), self.writer.records)

    def end(self) -> bytes:
        return self.writer.end(*decode_position(Path("kv"), self._position))
