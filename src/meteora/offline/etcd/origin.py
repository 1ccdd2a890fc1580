r"""The bucket `meteora` in a snapshot that Meteora wrote for etcd: the records for which etcd has no place.

    "\0header"   the header of a backup, as JSON (see `meteora.state.backup`)
    others       records of the state as they are: position, members, sessions, tokens, alarms, the times of leases

etcd keeps the bucket, and changes all else. So the bucket counts only in a file to which bbolt has never written.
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
"""The prefixes of the records that a restore takes as they are. Passwords are not here: etcd would keep old ones."""


def origin_items(view: View, header: Header) -> Iterator[tuple[bytes, bytes]]:
    """Yield the items of the bucket for a state, ascending."""
    yield _HEADER_KEY, encode_json(header)
    for prefix in sorted((*_DESCRIBING, *_RESTORED)):
        for key, record in view.scan(*prefix_range(prefix)):
            # The running cluster must not take a node with this file for a member.
            yield key, with_secret(record, b"") if key == META_KEY else record


class Origin:
    """The state of Meteora of which a snapshot was made."""

    def __init__(self, bolt: Bolt) -> None:
        """Use `of`."""
        self._bolt = bolt
        wanted = (_HEADER_KEY, MEMBERSHIP_KEY, *_DESCRIBING)
        found = {key: record for key, record in self._items() if key in wanted}
        try:
            self.header = decode_json(Header, found[_HEADER_KEY])
            decode_level(Path("it"), found.get(LEVEL_KEY))
            self.position = decode_position(Path("it"), found[APPLIED_KEY])
            """The index and the term of the entry that was applied last."""
            Members.decode(found.get(MEMBERSHIP_KEY, b""))
        except ReleaseTooOld:
            raise BackupDamaged(
                f"it was written by a newer release: use {self.header.release}, or a later one"
            ) from None
        except (Corruption, ValueError, TypeError, KeyError, RecursionError) as error:
            raise BackupDamaged(f"its bucket {BUCKET.decode()} can't be read: {without_advice(error)}") from error

    @classmethod
    def of(cls, bolt: Bolt) -> Self | None:
        """Return the origin of a file; None unless it is as Meteora wrote it. Raises `BackupDamaged`."""
        return cls(bolt) if bolt.transaction == LAST_TRANSACTION and bolt.bucket(BUCKET) is not None else None

    def records(self) -> Iterator[tuple[bytes, bytes]]:
        """Yield the records that a restore takes as they are."""
        return (pair for pair in self._items() if pair[0].startswith(_RESTORED))

    def _items(self) -> Iterator[tuple[bytes, bytes]]:
        return ((key, value) for key, value, _ in self._bolt.bucket(BUCKET) or ())
