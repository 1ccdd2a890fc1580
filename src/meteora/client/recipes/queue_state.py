"""A client's local copy of a queue's keys, used to find the oldest free jobs. No I/O.

Rules:

- Once loaded, the copy contains all job locks. No missing job is older than a cached job, unless the queue exceeded
  `MAX_SORTED_KEYS` when it was listed.
- A backoff no longer applies if the job is put again after the backoff began.
"""

from bisect import bisect_left
from collections.abc import Iterator
from typing import Final, NamedTuple
from urllib.parse import quote, unquote_to_bytes

from meteora.client.core.arguments import as_bytes, key_text
from meteora.client.core.prefixes import Prefix
from meteora.client.entries import Entry
from meteora.client.recipes.internal_keys import CLAIMS_FOLDER, FIRST_CLAIM, PAUSED, is_internal, is_queued

MAX_FREE_JOBS: Final = 10_000
"""Number of cached free jobs at which the copy stops adding new jobs from the watch."""


class Candidate(NamedTuple):
    """A job that is free according to the local copy."""

    key: str
    created: int
    lock_name: str
    old_pauses: list[Entry]
    """Obsolete backoff keys, left by failed attempts at earlier revisions of the job."""


class QueueState:
    """The jobs under a prefix, and their lock and backoff keys."""

    def __init__(self, prefix: Prefix, *, is_whole: bool = False) -> None:
        self._prefix = prefix
        self._folder = key_text(prefix) + CLAIMS_FOLDER
        self.is_whole = is_whole
        """Whether the copy is known to have all jobs."""
        self._jobs: dict[str, tuple[int, int]] = {}
        """The create revision and mod revision of each job."""
        self._claims: dict[str, dict[str, Entry]] = {}
        """The lock and backoff entries, indexed by job key and then by their own key."""
        self._free: list[tuple[int, str]] = []
        """Sorted (create revision, key) pairs of the free jobs."""

    def __len__(self) -> int:
        return len(self._jobs) + len(self._claims)

    def free(self) -> Iterator[Candidate]:
        """Yield the free jobs, oldest first."""
        for created, key in self._free:
            # Escape the job name, because job names may be nested but lock names must not be.
            lock_name = self._folder + quote(as_bytes(key)[len(self._prefix) :], safe="")
            yield Candidate(key, created, lock_name, list(self._claims.get(key, {}).values()))

    def add(self, entry: Entry) -> None:
        """Add a job, or a job's lock or backoff key, to the copy. Ignore other internal keys."""
        name = self._prefix.name(entry.key)
        if entry.key.startswith(self._folder):
            self._change_claim(entry.key, entry)
        elif not (is_internal(name) or is_queued(name, entry.lease_id)):
            self._jobs[entry.key] = entry.created, entry.revision
            self._sort(entry.key, entry.created)

    def change(self, key: str, entry: Entry | None) -> None:
        """Apply a put, or a delete if `entry` is None. Ignore new jobs once `is_whole` is false."""
        if key.startswith(self._folder):
            self._change_claim(key, entry)
        elif entry is not None:
            self.is_whole = self.is_whole and len(self._free) < MAX_FREE_JOBS
            if self.is_whole or key in self._jobs:
                self.add(entry)
        elif key in self._jobs:
            self._sort(key, self._jobs.pop(key)[0])

    def _change_claim(self, key: str, claim: Entry | None) -> None:
        name = key[len(self._folder) :]
        if name < FIRST_CLAIM:
            return
        job = key_text(self._prefix + unquote_to_bytes(as_bytes(name.rpartition("/")[0])))
        claims = self._claims.pop(job, {})
        if claim is None:
            claims.pop(key, None)
        else:
            claims[key] = claim
        if claims:
            self._claims[job] = claims
        if job in self._jobs:
            self._sort(job, self._jobs[job][0])

    def _sort(self, key: str, created: int) -> None:
        """Add a job to the free list or remove it, according to its current state."""
        claims, job = self._claims.get(key, {}).values(), self._jobs.get(key)
        is_free = job is not None and all(each.value == PAUSED and each.revision < job[1] for each in claims)
        at = bisect_left(self._free, (created, key))
        was_free = self._free[at : at + 1] == [(created, key)]
        if is_free and not was_free:
            self._free.insert(at, (created, key))
        elif was_free and not is_free:
            del self._free[at]
