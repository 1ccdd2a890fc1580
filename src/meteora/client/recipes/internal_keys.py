"""The keys that recipes keep for themselves below a prefix, and that no other recipe may take for data.

| name below the prefix | is |
|---|---|
| `.meteora-turn/LEASE` | a place in the queue of turns at shared state |
| `.claims/JOB/LEASE` | a claim on a job, or the pause after its failure |
| `.claims/#attempts/JOB` | the number of attempts at a job |
| `.claims/#failed/JOB@REVISION` | a job that was set aside |

They are below the prefix, so that one watch and one permission cover them. Workers of release 0.4.0 skip all keys in
`.claims/`. In the name of a claim, `#` is escaped.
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
"""The escaped names of jobs begin here, after the records."""
PAUSED: Final = b"paused after a failure"
"""The value of a pause. A worker's claim has none."""


def record_key(prefix: bytes, lock_name: str) -> bytes:
    """Return the key with the number of attempts at the job that has this lock."""
    return prefix + ATTEMPTS_FOLDER.encode() + as_bytes(lock_name)[len(prefix) + len(CLAIMS_FOLDER) :]


def is_turn(name: str) -> bool:
    """Return whether a key is in the queue of turns, of this prefix or of a longer one."""
    return TURNS_FOLDER in name


def is_queued(name: str, lease_id: int) -> bool:
    """Return whether a key has the form of a place in the queue of a lock."""
    return lease_id != 0 and name.endswith(queue_key("", lease_id))


def may_be_queued(name: str) -> bool:
    """Return whether `is_queued` holds for a key with some lease."""
    return re.search(r"/-?[0-9a-f]{1,16}\Z", name) is not None


def is_internal(name: str, lease_id: int = 0) -> bool:
    """Return whether a key is in the table above, for this prefix or for a longer one."""
    return TURNS_FOLDER in name or (CLAIMS_FOLDER in name and (_RECORDS in name or is_queued(name, lease_id)))
