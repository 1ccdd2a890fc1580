# Generated from aio/writer.py by `make fix`: never edit it.
"""Transactions and conditional writes."""

import secrets
import time
import warnings
from collections.abc import Callable, Mapping, Sequence
from math import inf
from typing import Final

from meteora.client._generated.calls import Calls
from meteora.client._generated.reader import read_entry
from meteora.client.core.arguments import (
    as_bytes,
    checked_int,
    checked_number,
    checked_seconds,
    key_text,
)
from meteora.client.core.etcd_methods import LEASE_GRANT, TRANSACTION
from meteora.client.core.expiry import SharedLease, grant_request, lease_seconds
from meteora.client.core.prefixes import queue_prefix
from meteora.client.core.retry import TURN_SECONDS
from meteora.client.entries import (
    Condition,
    Delete,
    Entry,
    HasLeaseId,
    Put,
    Write,
    absent,
    revision_of,
    transaction_of,
)
from meteora.client.errors import Conflict, LeaseLost, LockLost
from meteora.errors import NotApplied, OutcomeUnknown, PermissionDenied, RequestError

ATTEMPTS_BEFORE_BACKOFF: Final = 3
"""Number of conflicts after which an update starts to back off between attempts."""
PAUSE_SECONDS: Final = 0.0005
MAX_PAUSE_SECONDS: Final = 2.0
"""Maximum backoff in seconds. The backoff before jitter is `PAUSE_SECONDS` times the squared conflict count."""
MAX_CONFLICTS: Final = 500
"""Conflict count at which an update without `wait_seconds` fails, once the client's timeout has passed."""
MAX_SLOW_CONFLICTS: Final = 30
"""The conflict limit that replaces `MAX_CONFLICTS` once the total time in `change` reaches the timeout. Faster writers
can starve such a slow update.
"""
LEASE_ATTEMPTS: Final = 3
"""Maximum attempts per commit of keys with a TTL. A lease may expire before the commit arrives."""

_TTL_LOST_WARNING: Final = (
    "a key expired or was deleted during its update, which recreates it without a TTL: pass ttl_seconds to `update`"
)


class Writer:
    """The write methods of a client or lock."""

    _calls: Calls

    def transaction(self, *writes: Write, when: Sequence[Condition] = ()) -> int:
        """Apply all `writes` atomically. Return the revision once a quorum has the transaction on disk.

            client.transaction(Delete("jobs/7"), Put("done/7", "ok"), when=[job.unchanged])

        Raises `Conflict`, with the current entries, if a condition in `when` does not hold.
        """
        when = tuple(when)  # A generator would be empty in a second attempt.
        if any(map(_ttl_of, writes)):
            return self._commit_expiring(writes, when)
        return self._commit(writes, when)

    def _commit(self, writes: Sequence[Write], when: Sequence[Condition]) -> int:
        """Send one transaction whose TTLs are already converted to leases. Locks override this to add a condition."""
        return revision_of(self._calls.write(TRANSACTION, transaction_of(writes, when)), when)

    def put(
        self,
        key: bytes | str,
        value: bytes | str,
        *,
        if_revision: int | None = None,
        if_absent: bool = False,
        lease: HasLeaseId | None = None,
        ttl_seconds: float | None = None,
    ) -> int:
        """Set `key`. Return its new revision once a quorum has the write on disk.

        - `if_revision`: write only if the key is at this revision. Raises `Conflict` otherwise.
        - `if_absent`: write only if the key does not exist. Raises `Conflict` otherwise.
        - `lease`: attach the key to this lease. A put without a lease detaches the key from its previous lease.
        - `ttl_seconds`: expire the key after this time, never earlier.
        """
        if if_absent and if_revision is not None:
            raise ValueError("if_absent and if_revision are mutually exclusive")
        put = Put(key, value, lease, ttl_seconds=ttl_seconds)
        return self.transaction(put, when=_at(key, 0 if if_absent else if_revision))

    def _commit_expiring(self, writes: Sequence[Write], when: Sequence[Condition]) -> int:
        """Commit writes so that no key's lease expires within its `ttl_seconds` after this method returns.

        After a slow commit, move the unchanged keys to leases that expire later. Return the revision of that move if
        there is only one write, and the original revision otherwise.
        """
        clock = self._calls.lease_clock
        began_at = clock()
        first, leases = self._commit_with_leases(writes, when)
        revision, left = first, [each for each in writes if _ttl_of(each)]
        while any(leases[_ttl_of(each)].ends_at < clock() + _ttl_of(each) for each in left):
            extra_seconds, began_at = 2 * (clock() - began_at), clock()
            unchanged = [Condition(each.key, revision=revision) for each in left]
            try:
                revision, leases = self._commit_with_leases(left, unchanged, extra_seconds)
            except Conflict as conflict:
                found = [(each, conflict.found.get(key_text(as_bytes(each.key)))) for each in left]
                if any(entry is None and clock() >= leases[_ttl_of(each)].ends_at for each, entry in found):
                    raise OutcomeUnknown("the put took so long that the key has expired") from None
                left = [each for each, entry in found if entry is not None and entry.revision == revision]
            except RequestError as error:
                raise OutcomeUnknown(f"the put was slow, and the key may expire early: {error}") from error
        return revision if len(writes) == 1 else first

    def _commit_with_leases(
        self, writes: Sequence[Write], when: Sequence[Condition], extra_seconds: float = 0.0
    ) -> tuple[int, dict[float, SharedLease]]:
        """Commit with each expiring key attached to a shared lease. Return the revision, and the leases by TTL."""
        for attempt in range(1, LEASE_ATTEMPTS + 1):
            leases = {ttl: self._shared_lease(ttl + extra_seconds) for ttl in filter(None, map(_ttl_of, writes))}
            try:
                revision = self._commit([_with_lease(each, leases) for each in writes], when)
            except LockLost:
                raise
            except LeaseLost:
                # The cluster does not report which lease is gone.
                if attempt == LEASE_ATTEMPTS and any(isinstance(each, Put) and each.lease for each in writes):
                    raise
            except PermissionDenied:
                # A put requires permission for all keys on its lease. The user may have lost access to an earlier key.
                if not any(each.has_keys for each in leases.values()):
                    raise
            else:
                for lease in leases.values():
                    lease.has_keys = True
                return revision, leases
            for ttl, lease in leases.items():
                self._calls.shared_leases.drop(ttl + extra_seconds, lease)
        raise NotApplied(f"nothing was done: the put's lease was lost or inaccessible in all {LEASE_ATTEMPTS} attempts")

    def _shared_lease(self, ttl_seconds: float) -> SharedLease:
        calls, seconds = self._calls, lease_seconds(ttl_seconds)
        if lease := calls.shared_leases.take(ttl_seconds, calls.routes.cluster_id, calls.lease_clock()):
            return lease
        # One caller requests the lease, and concurrent callers share it.
        with calls.pool.turn(b"\x00lease %d" % seconds, TURN_SECONDS):
            sent_at = calls.lease_clock()
            lease = calls.shared_leases.take(ttl_seconds, calls.routes.cluster_id, sent_at)
            if lease is None:
                granted = calls.write(LEASE_GRANT, grant_request(seconds))
                lease = SharedLease(granted.ID, calls.routes.cluster_id, sent_at + granted.TTL)
                calls.shared_leases.add(ttl_seconds, lease)
            return lease

    def enqueue(self, prefix: bytes | str, value: bytes | str) -> str:
        """Add a job to the queue under `prefix`, to be claimed with `take`. Return the job's unique key."""
        key = queue_prefix(prefix).key(f"{time.time_ns():016x}-{secrets.token_hex(8)}")
        self.transaction(Put(key, value))
        return key_text(key)

    def delete(self, key: bytes | str, *, if_revision: int | None = None) -> int:
        """Delete `key` if it exists. Return the revision once a quorum has the write on disk.

        With `if_revision`, delete the key only if it is at that revision, and raise `Conflict` otherwise.

        Deleting a missing key returns the latest revision, as on etcd. An `undo` of that revision reverts a different
        write, possibly another client's.
        """
        return self.transaction(Delete(key), when=_at(key, if_revision))

    def update(
        self,
        key: bytes | str,
        change: Callable[[bytes | None], bytes | str],
        *,
        wait_seconds: float | None = None,
        ttl_seconds: float | None = None,
    ) -> bytes:
        """Atomically replace the value of `key` with `change(old_value)`, and return the new value.

            client.update("hits", lambda old: str(int(old or 0) + 1))

        No update is lost: if another client writes the key concurrently, `change` is called again with the new value.
        `change` receives None if the key does not exist. If it raises, nothing is written.

        A key with a lease keeps that lease and its TTL. `ttl_seconds` applies only to a new key or one without a lease.

        Raises `Conflict` if conflicts persist for `wait_seconds`. Without `wait_seconds`, the limit is 500 conflicts,
        or 30 if `change` is slow, but the client retries for at least its `timeout_seconds`.
        """
        if ttl_seconds is not None:
            checked_seconds("ttl_seconds", ttl_seconds)
        left_seconds = inf if wait_seconds is None else max(checked_number("wait_seconds", wait_seconds), 0.0)
        end = self._calls.clock() + left_seconds
        with self._calls.pool.turn(as_bytes(key), min(left_seconds, TURN_SECONDS)):
            return self._update(key, change, end, ttl_seconds)

    def _update(
        self, key: bytes | str, change: Callable[[bytes | None], bytes | str], end: float, ttl_seconds: float | None
    ) -> bytes:
        name, entry = key_text(as_bytes(key)), read_entry(self._calls, key)
        clock, timeout_seconds = self._calls.clock, self._calls.timeout_seconds
        conflicts, change_seconds, deadline = 0, 0.0, clock() + timeout_seconds
        had_lease = entry is not None and entry.lease_id != 0
        while True:
            if had_lease and entry is None and ttl_seconds is None:
                warnings.warn(_TTL_LOST_WARNING, RuntimeWarning, stacklevel=3)
            called_at = clock()
            value = as_bytes(change(None if entry is None else entry.value))
            change_seconds += clock() - called_at
            condition = absent(key) if entry is None else entry.unchanged
            try:
                self.transaction(_updating(key, value, entry, ttl_seconds), when=[condition])
            except Conflict as conflict:
                conflicts += 1
                max_conflicts = MAX_CONFLICTS if change_seconds < timeout_seconds else MAX_SLOW_CONFLICTS
                if clock() >= end or (end == inf and conflicts >= max_conflicts and clock() >= deadline):
                    conflict.add_note(
                        f"The update conflicted with other writers {conflicts} times: use a lock in all of them."
                    )
                    raise
                entry = conflict.found[name]
            else:
                return value
            if conflicts >= ATTEMPTS_BEFORE_BACKOFF:
                pause_seconds = min(conflicts**2 * PAUSE_SECONDS, MAX_PAUSE_SECONDS) * self._calls.chance()
                self._calls.pool.pause(min(pause_seconds, end - clock()))
                entry = read_entry(self._calls, key)


def _at(key: bytes | str, revision: int | None) -> Sequence[Condition]:
    return [] if revision is None else [Condition(key, revision=checked_int("if_revision", revision))]


def _ttl_of(write: Write) -> float:
    """Return the time to live of a write; 0 for none."""
    return (write.ttl_seconds or 0.0) if isinstance(write, Put) else 0.0


def _with_lease(write: Write, leases: Mapping[float, SharedLease]) -> Write:
    if isinstance(write, Put) and write.ttl_seconds:
        return Put(write.key, write.value, leases[write.ttl_seconds])
    return write


def _updating(key: bytes | str, value: bytes, entry: Entry | None, ttl_seconds: float | None) -> Put:
    """Build an update's put from the `entry` that it read, keeping an existing lease."""
    if entry is not None and (entry.lease_id or ttl_seconds is None):
        return Put(key, value, keep_lease=True)
    return Put(key, value, ttl_seconds=ttl_seconds)
