"""Integrity check for the state of a stopped node: its tables and most structured records.

User values are opaque, so only the table checksums cover them. The check continues after a corrupt record and does not
modify the state.
"""

from dataclasses import dataclass
from pathlib import Path

from meteora.errors import Corruption
from meteora.state.alarms import ALARMS_KEY, decode_alarms
from meteora.state.kept_results import KEPT_RESULTS, decode_result, decode_result_key
from meteora.state.keyspace.compaction import decode_sweep
from meteora.state.keyspace.records import LATEST, check_record, decode_revision
from meteora.state.keyspace.store import SWEEP_KEY
from meteora.state.legacy.conversion import UNCONVERTED_KEY
from meteora.state.records import (
    APPLIED_KEY,
    LEVEL_KEY,
    MEMBERSHIP_KEY,
    ROLLING_HASH_KEY,
    SESSION_PREFIX,
    SESSIONS_DROPPED_KEY,
    USER_PREFIX,
    decode_level,
    decode_position,
    session_key,
)
from meteora.state.sessions import decode_session
from meteora.state.timeline import CLOCKS_KEY, MARKS, UNTIMED_KEY, decode_clocks, decode_mark
from meteora.state.users import USERS_PREFIX, Users, load_auth_record
from meteora.storage.rocks import KEY_VALUE, without_advice
from meteora.storage.salvage import ReportProblem, salvaged

_SESSION_KEY_BYTES = len(session_key(0))


@dataclass
class FoundState:
    """A summary of the records that the check could read."""

    keys: int = 0
    sessions: int = 0
    position: tuple[int, int] | None = None
    """Index and term of the last applied entry, or None if unreadable."""
    membership: bytes = b""


def check_state(path: Path, on_problem: ReportProblem) -> FoundState:
    """Check the state in the directory `path`, report problems to `on_problem`, and return a summary."""
    found = FoundState()
    if not (path / "CURRENT").exists():
        on_problem(f"{path}: the state is missing")
        return found
    with salvaged(path, KEY_VALUE, on_problem) as database:
        if database is None:
            return found
        for key, record in database.pairs():
            try:
                _take(path, key, record, found)
            except Corruption as error:
                on_problem(f"{path}: key {key!r}: {without_advice(error)}")
        if found.position is None and not database.has_gaps and not database.get(APPLIED_KEY):
            found.position = (0, 0)
    return found


def _take(path: Path, key: bytes, record: bytes, found: FoundState) -> None:
    if key[:1] == USER_PREFIX:
        found.keys += 1
    elif check_record(key, record):
        found.keys += key[:1] == LATEST
    elif key[:1] == SESSION_PREFIX and len(key) == _SESSION_KEY_BYTES:
        decode_session(record)
        found.sessions += 1
    elif key == APPLIED_KEY:
        found.position = decode_position(path, record)
    elif key == MEMBERSHIP_KEY:
        found.membership = record
    elif key[:1] == USERS_PREFIX:
        load_auth_record(Users(), key, record)
    else:
        _check(path, key, record)


def _check(path: Path, key: bytes, record: bytes) -> None:
    """Raise `Corruption` if a record fails to decode or has an unknown key. Some known records are not decoded."""
    if key[:1] == KEPT_RESULTS:
        decode_result_key(key)
        decode_result(record)
    elif key == LEVEL_KEY:
        decode_level(path, record)
    elif key == SWEEP_KEY:
        decode_sweep(record)
    elif key == ALARMS_KEY:
        decode_alarms(record)
    elif key == CLOCKS_KEY:
        decode_clocks(record)
    elif key == UNTIMED_KEY:
        decode_revision(record)
    elif key.startswith(MARKS):
        decode_mark(key, record)
    elif key not in (SESSIONS_DROPPED_KEY, ROLLING_HASH_KEY, UNCONVERTED_KEY):
        raise Corruption("unknown record key")
