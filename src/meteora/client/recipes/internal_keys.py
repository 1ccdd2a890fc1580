"""The internal keys that recipes store under a prefix. Other recipes must not treat them as data.

| name under the prefix | meaning |
|---|---|
| `.meteora-turn/LEASE` | an entry in the queue of contending writers of shared state |
| `.claims/JOB/LEASE` | a worker's lock on a job, or the backoff after a failure |
| `.claims/#attempts/JOB` | a job's attempt count |
| `.claims/#failed/JOB@REVISION` | a job in the dead-letter queue |

They are under the prefix so that one watch and one permission cover them. Workers of release 0.4.0 skip all keys in
`.claims/`. Lock keys escape `#` in the job name.
"""

import re
from typing import Final

from meteora.client.core.arguments import as_bytes
from meteora.client.entries import queue_key

TURNS: Final = ".meteora-turn"
TURNS_FOLDER: Final = f"{TURNS}/"
CLAIMS_FOLDER: Final = ".claims/"
_RECORDS: Final = f"{CLAIMS_FOLDER}#"
ATTEMPTS_FOLDER: Final = f"{_RECORDS}attempts/"
FAILED_FOLDER: Final = f"{_RECORDS}failed/"
FIRST_CLAIM: Final = "%"
"""The lowest first character of a percent-encoded job name. It sorts after `#attempts/` and `#failed/`."""
PAUSED: Final = b"paused after a failure"
"""The value of the lock key that delays a failed job's retry. A worker's lock key has an empty value."""


def record_key(prefix: bytes, lock_name: str) -> bytes:
    """Return the key of the attempt count for the job whose lock is `lock_name`."""
    return prefix + ATTEMPTS_FOLDER.encode() + as_bytes(lock_name)[len(prefix) + len(CLAIMS_FOLDER) :]


def is_turn(name: str) -> bool:
    """Return whether a key is in the writer queue of a shared state, at this prefix or a nested one."""
    return TURNS_FOLDER in name


def is_queued(name: str, lease_id: int) -> bool:
    """Return whether a key looks like a lock queue entry, which ends with its own lease id."""
    return lease_id != 0 and name.endswith(queue_key("", lease_id))


def may_be_queued(name: str) -> bool:
    """Return whether `is_queued` could be true for a key whose lease is unknown."""
    return re.search(r"/-?[0-9a-f]{1,16}\Z", name) is not None


def is_internal(name: str, lease_id: int = 0) -> bool:
    """Return whether a key is an internal key of this prefix or of a nested prefix."""
    return TURNS_FOLDER in name or (CLAIMS_FOLDER in name and (_RECORDS in name or is_queued(name, lease_id)))
