"""The parts of a backup, and the check that they are complete."""

import hashlib
from typing import Final, NamedTuple

from meteora.errors import BackupDamaged

DIGEST_BYTES: Final = hashlib.sha256().digest_size
"""A backup file ends with the SHA-256 of all that is before it."""


class BackupPart(NamedTuple):
    """The next bytes of a backup file, and its progress."""

    data: bytes
    records: int
    """Records so far, with this part."""
    estimated_records: int
    """Estimated number of all records."""


class BackupCheck:
    """Checks the checksum of a backup file while it arrives."""

    def __init__(self) -> None:
        self._digest = hashlib.sha256()
        self._held_back = b""
        """The last bytes so far. At the end of the file, they are the digest of all others."""

    def take(self, data: bytes) -> None:
        """Take the next bytes."""
        both = self._held_back + data
        self._digest.update(both[:-DIGEST_BYTES])
        self._held_back = both[-DIGEST_BYTES:]

    def end(self) -> None:
        """Raise `BackupDamaged` unless the file is complete and unchanged."""
        if self._held_back != self._digest.digest():
            raise BackupDamaged("the backup was corrupted in transit: its checksum does not match. Try again")
