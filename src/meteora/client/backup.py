"""Backup chunks and checksum verification."""

import hashlib
from typing import Final, NamedTuple

from meteora.errors import BackupDamaged

DIGEST_BYTES: Final = hashlib.sha256().digest_size
"""Size in bytes of the SHA-256 digest at the end of a backup file. The digest covers all preceding bytes."""


class BackupPart(NamedTuple):
    """A chunk of a backup file, with the backup's progress."""

    data: bytes
    records: int
    """Number of records so far, including this chunk."""
    estimated_records: int
    """Estimated total number of records."""


class BackupCheck:
    """An incremental checksum verifier for a streamed backup file."""

    def __init__(self) -> None:
        self._digest = hashlib.sha256()
        self._held_back = b""
        """The last bytes received, not yet hashed. At the end of the file, they are the digest."""

    def take(self, data: bytes) -> None:
        """Process the next chunk."""
        both = self._held_back + data
        self._digest.update(both[:-DIGEST_BYTES])
        self._held_back = both[-DIGEST_BYTES:]

    def end(self) -> None:
        """Raise `BackupDamaged` unless the file is complete and unchanged."""
        if self._held_back != self._digest.digest():
            raise BackupDamaged("the backup was corrupted in transit: its checksum does not match. Try again")
