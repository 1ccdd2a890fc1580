r"""The `meteora` bucket in a snapshot that Meteora wrote for etcd: the records with no etcd equivalent.

    "\0header"   a backup header, as JSON (see `meteora.state.backup`)
    other keys   state records: log position, members, sessions, tokens, alarms, lease times

etcd preserves this bucket while it updates the others, so the bucket is valid only if bbolt never wrote to the file.
"""

from collections.abc import Iterator
from pathlib import Path
from typing import Final, Self

from meteora.errors import BackupDamaged, Corruption, ReleaseTooOld
from meteora.node.cluster.members import Members
from meteora.offline.etcd.bolt import Bolt
from meteora.offline.etcd.bolt_writer import LAST_TRANSACTION
from meteora.state.alarms import ALARMS_KEY
from meteora.state.backup import Header, decode_json, encode_json
from meteora.state.kept_results import KEPT_RESULTS
from meteora.state.keyspace.reads import View
from meteora.state.keyspace.records import LEASES
from meteora.state.keyspace.transaction import prefix_range
from meteora.state.records import (
    APPLIED_KEY,
    LEVEL_KEY,
    MEMBERSHIP_KEY,
    SESSION_PREFIX,
    SESSIONS_DROPPED_KEY,
    decode_level,
    decode_position,
)
from meteora.state.users import META_KEY, TOKEN_PREFIX, with_secret
from meteora.storage.rocks import without_advice

BUCKET: Final = b"meteora"

_HEADER_KEY: Final = b"\x00header"

_DESCRIBING: Final = (APPLIED_KEY, LEVEL_KEY)
_RESTORED: Final = (
    ALARMS_KEY,
    KEPT_RESULTS,
    LEASES,
    MEMBERSHIP_KEY,
    META_KEY,
    SESSION_PREFIX,
    SESSIONS_DROPPED_KEY,
    TOKEN_PREFIX,
)
"""Prefixes of the records that a restore copies verbatim. Passwords are excluded: etcd would retain stale ones."""


def origin_items(view: View, header: Header) -> Iterator[tuple[bytes, bytes]]:
    """Yield the bucket's items for a state, in key order."""
    yield _HEADER_KEY, encode_json(header)
    for prefix in sorted((*_DESCRIBING, *_RESTORED)):
        for key, record in view.scan(*prefix_range(prefix)):
            # Strip the secret, so that this file cannot be used to pose as a member of the running cluster.
            yield key, with_secret(record, b"") if key == META_KEY else record


class Origin:
    """The Meteora state that a snapshot was taken from."""

    def __init__(self, bolt: Bolt) -> None:
        """Read and validate the bucket's metadata. Callers should use `Origin.of`."""
        self._bolt = bolt
        wanted = (_HEADER_KEY, MEMBERSHIP_KEY, *_DESCRIBING)
        found = {key: record for key, record in self._items() if key in wanted}
        try:
            self.header = decode_json(Header, found[_HEADER_KEY])
            decode_level(Path("it"), found.get(LEVEL_KEY))
            self.position = decode_position(Path("it"), found[APPLIED_KEY])
            """The index and term of the last applied entry."""
            Members.decode(found.get(MEMBERSHIP_KEY, b""))
        except ReleaseTooOld:
            raise BackupDamaged(
                f"it was written by a newer release: use {self.header.release}, or a later one"
            ) from None
        except (Corruption, ValueError, TypeError, KeyError, RecursionError) as error:
            raise BackupDamaged(f"its bucket {BUCKET.decode()} can't be read: {without_advice(error)}") from error

    @classmethod
    def of(cls, bolt: Bolt) -> Self | None:
        """Return the origin of an unmodified file written by Meteora, otherwise None. Raises `BackupDamaged`."""
        return cls(bolt) if bolt.transaction == LAST_TRANSACTION and bolt.bucket(BUCKET) is not None else None

    def records(self) -> Iterator[tuple[bytes, bytes]]:
        """Yield the records that a restore copies verbatim."""
        return (pair for pair in self._items() if pair[0].startswith(_RESTORED))

    def _items(self) -> Iterator[tuple[bytes, bytes]]:
        return ((key, value) for key, value, _ in self._bolt.bucket(BUCKET) or ())
