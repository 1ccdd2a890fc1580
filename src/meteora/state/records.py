"""The record layout of the `kv/` database, and the loading of its in-memory state.

"k" key        ->  value (below feature level 2)
"s" client id  ->  the client's session
"t" client id, sequence  ->  the result of a write (see `meteora.state.kept_results`)
"u" ...        ->  users, roles and tokens (see `meteora.state.users`)
"m" name       ->  metadata, such as the applied index, membership, rolling hash, feature level and alarms
others         ->  keys with revisions (see `meteora.state.keyspace.records`), in place of "k"
"""

import struct
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final, NamedTuple

from meteora.errors import ChangeRefused, Corruption
from meteora.features import LEVEL_OF_FULL_COMPACTION, LEVEL_OF_REVISIONS, ensure_supported, since
from meteora.state.alarms import ALARMS_KEY, decode_alarms
from meteora.state.checksum import RollingHash, decode_rolling_hash
from meteora.state.kept_results import KEPT_RESULTS, KeptResults, decode_result_key
from meteora.state.keyspace.reads import View
from meteora.state.keyspace.store import KeyspaceStore, Revisions
from meteora.state.legacy.conversion import UNCONVERTED_KEY, UnconvertedView
from meteora.state.sessions import Sessions, decode_session
from meteora.state.timeline import CLOCKS_KEY, MARKS, MARKS_END, UNTIMED_KEY, Timeline
from meteora.state.users import USERS_PREFIX, Users
from meteora.storage.rocks import CORRUPTION_ADVICE, KEY_VALUE, Rocks, TableWriter

FORMAT_VERSION: Final = 2
"""Version of the applied index record at feature level 1. Level 0 uses version 1, and releases that support only level
0 reject version 2.
"""

REVISIONS_VERSION: Final = 3
"""Version of the applied index record that includes revisions."""

USER_PREFIX: Final = b"k"
APPLIED_KEY: Final = b"mapplied"
MEMBERSHIP_KEY: Final = b"mmembership"
ROLLING_HASH_KEY: Final = b"mhash"
SESSIONS_DROPPED_KEY: Final = b"msessions"
LEVEL_KEY: Final = b"mlevel"

END: Final = b"\xff"
"""A bound greater than every record key."""

SESSION_PREFIX: Final = b"s"

_POSITION: Final = struct.Struct(">BQQ")
_REVISIONS: Final = struct.Struct(">QQ")
_CLIENT_ID: Final = struct.Struct(">Q")


class State(NamedTuple):
    """A database and the in-memory state loaded from it."""

    path: Path
    database: Rocks
    index: int  # type: ignore[assignment]  # shadows tuple.index, which is unused
    """Index of the last applied entry."""
    term: int
    membership: bytes
    sessions: Sessions
    rolling_hash: RollingHash
    level: int
    """The feature level of the cluster at that index."""
    users: Users
    keyspace: KeyspaceStore | None
    """The keyspace, or None below feature level 2."""
    alarms: frozenset[int]
    """Ids of the members for which a client has raised an alarm."""
    timeline: Timeline


def new_database(path: Path) -> Rocks:
    """Open or create a state database. Raises `Corruption`, `DiskFull` or `DiskFailure`."""
    return Rocks(path, KEY_VALUE)


def new_table(path: Path) -> TableWriter:
    """Create a table writer for a state database. Raises `DiskFull` or `DiskFailure`."""
    return TableWriter(path, KEY_VALUE)


def load_state(path: Path, database: Rocks) -> State:
    """Load the state from a database. Raises `Corruption`, `DiskFailure`, or `ReleaseTooOld`."""
    level = decode_level(path, database.get(LEVEL_KEY))
    index, term = decode_position(path, database.get(APPLIED_KEY))
    membership = database.get(MEMBERSHIP_KEY) or b""
    rolling_hash = decode_rolling_hash(database.get(ROLLING_HASH_KEY), index)
    return State(
        path,
        database,
        index,
        term,
        membership,
        _load_sessions(path, database),
        rolling_hash,
        level,
        _load_users(path, database),
        _load_keyspace(path, database, level),
        decode_alarms(database.get(ALARMS_KEY)),
        _load_timeline(path, database),
    )


def session_key(client_id: int) -> bytes:
    """Return the record key of a client's session."""
    return SESSION_PREFIX + _CLIENT_ID.pack(client_id)


def encode_position(index: int, term: int, level: int = 0, revisions: Revisions | None = None) -> bytes:
    """Encode the `APPLIED_KEY` record for a state at this feature level."""
    if revisions is not None:
        return _POSITION.pack(REVISIONS_VERSION, index, term) + _REVISIONS.pack(*revisions)
    return _POSITION.pack(FORMAT_VERSION if level else 1, index, term)


def decode_position(path: Path, record: bytes | None) -> tuple[int, int]:
    """Return the applied (index, term), or (0, 0) without a record. Raises `Corruption`, naming `path`."""
    if record is None:
        return 0, 0
    has_revisions = record[:1] == bytes([REVISIONS_VERSION])
    size_bytes = _POSITION.size + has_revisions * _REVISIONS.size
    if len(record) != size_bytes or not 1 <= record[0] <= REVISIONS_VERSION:
        raise Corruption(f"{path}: {record.hex()} is not an applied index. {CORRUPTION_ADVICE}")
    _, index, term = _POSITION.unpack_from(record)
    return index, term


def decode_revisions(record: bytes | None) -> Revisions | None:
    """Return the revisions in an `APPLIED_KEY` record, or None below feature level 2."""
    if record is None or record[0] != REVISIONS_VERSION:
        return None
    return Revisions(*_REVISIONS.unpack_from(record, _POSITION.size))


@contextmanager
def viewed(database: Rocks) -> Iterator[tuple[View, Revisions]]:
    """Yield a consistent view of the keyspace and its revisions.

    Raises `ChangeRefused` if the state has no revisions, because the node just joined or the cluster is below feature
    level 2.
    """
    view = database.view()
    try:
        revisions = decode_revisions(view.get(APPLIED_KEY))
        if revisions is None:
            raise ChangeRefused(
                f"the keys of this node have no revisions: all members must run {since(LEVEL_OF_REVISIONS)}, and this "
                "node must have caught up"
            )
        yield view if view.get(UNCONVERTED_KEY) is None else UnconvertedView(view), revisions
    finally:
        view.close()


def is_fully_compacted(view: View) -> bool:
    """Return whether compaction also removes the versions that the compacted revision replaced."""
    return (view.get(LEVEL_KEY) or b"") >= encode_level(LEVEL_OF_FULL_COMPACTION)


def _load_keyspace(path: Path, database: Rocks, level: int) -> KeyspaceStore | None:
    revisions = decode_revisions(database.get(APPLIED_KEY))
    try:
        return None if revisions is None else KeyspaceStore.load(database, revisions, level)
    except Corruption as error:
        raise Corruption(f"{path}: {error}. {CORRUPTION_ADVICE}") from error


def _load_timeline(path: Path, database: Rocks) -> Timeline:
    records = list(database.scan(MARKS, MARKS_END))
    try:
        return Timeline(database.get(CLOCKS_KEY), database.get(UNTIMED_KEY), records)
    except Corruption as error:
        raise Corruption(f"{path}: {error}. {CORRUPTION_ADVICE}") from error


def _load_users(path: Path, database: Rocks) -> Users:
    pairs = list(database.scan(USERS_PREFIX, bytes([USERS_PREFIX[0] + 1])))
    try:
        return Users().load(pairs)
    except Corruption as error:
        raise Corruption(f"{path}: {error}. {CORRUPTION_ADVICE}") from error


def encode_level(level: int) -> bytes:
    """Encode the `LEVEL_KEY` record."""
    return bytes([level])


def decode_level(path: Path, record: bytes | None) -> int:
    """Return the feature level, or 0 without a record. Raises `Corruption` or `ReleaseTooOld`, naming `path`."""
    if record is None:
        return 0
    if len(record) != 1:
        raise Corruption(f"{path}: {record.hex()} is not a feature level. {CORRUPTION_ADVICE}")
    ensure_supported(record[0], str(path))
    return record[0]


def _load_sessions(path: Path, database: Rocks) -> Sessions:
    ever_dropped = database.get(SESSIONS_DROPPED_KEY) is not None
    pairs = database.scan(SESSION_PREFIX, SESSION_PREFIX + b"\xff" * (_CLIENT_ID.size + 1))
    try:
        stored = [(_CLIENT_ID.unpack(key[1:])[0], decode_session(record)) for key, record in pairs]
        results = [decode_result_key(key) for key, _ in database.scan(KEPT_RESULTS, bytes([KEPT_RESULTS[0] + 1]))]
    except (Corruption, struct.error) as error:
        raise Corruption(f"{path}: {error}. {CORRUPTION_ADVICE}") from error
    return Sessions(stored, ever_dropped=ever_dropped, results=KeptResults(results))
