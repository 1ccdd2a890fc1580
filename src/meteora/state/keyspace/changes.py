"""The write path of the keyspace: a put, delete or transaction that changes a key creates one revision.

Rules:

- A key changes at most once per revision.
- A transaction's comparisons see the state that precedes it.
- Scans see the database but not the pending batch, so a range command needs its own write.
- A long-running command writes its history in chunks, to limit memory use (see `meteora.state.keyspace.staging`).
- Results depend only on the sequence of commands. Caches only save reads.
"""

from collections.abc import Callable, Iterable, Mapping
from itertools import islice
from typing import Final

from meteora.errors import Corruption
from meteora.state.keyspace.cache.versions import LatestVersions
from meteora.state.keyspace.compares import Compares
from meteora.state.keyspace.copying import CopiedKeys
from meteora.state.keyspace.covered import Covered
from meteora.state.keyspace.database import Batch, Records
from meteora.state.keyspace.effects import Effect, Refusal
from meteora.state.keyspace.history import History
from meteora.state.keyspace.leases import Leases
from meteora.state.keyspace.records import (
    LATEST,
    Lease,
    Version,
    apart_bytes_in,
    apart_bytes_of,
    attached_range,
    decode_attached,
    deleted_key,
    deletion,
    encode_number,
    encoded_revision_of,
    garbage_key,
    is_inline,
    large_key,
    latest_key,
    lease_of,
    next_version,
)
from meteora.state.keyspace.transaction import Delete, Put, Read, Transaction, taken

LONG_KEYS: Final = 1_000
"""Key count above which a transaction, lease revocation or lease expiry is applied on a thread. This many keys take a
few ms.
"""

PAGE_KEYS: Final = 2_000
"""Attached keys looked up per page when a lease is revoked or expires."""

# Twice as fast as the class constructor (see `meteora.state.command`).
_new = tuple.__new__


class Keyspace:
    """The writable keyspace of one state. The caller must make changes between `begin` and `finish`."""

    def __init__(
        self,
        records: Records,
        revision: int,
        compacted_revision: int,
        leases: Mapping[int, Lease] | None = None,
        attached: Iterable[tuple[bytes, int]] = (),
    ) -> None:
        """Start at `revision`, with `compacted_revision` as the oldest readable revision.

        `attached` is the output of `attached_keys`, if the state has leases.
        """
        self.revision = revision
        self.compacted_revision = compacted_revision
        self.versions = LatestVersions(records)
        self.deletions = 0
        """Approximate records deleted since the state was loaded. Their tombstones slow scans until compacted."""
        self.puts = 0
        """Puts since the state was loaded."""
        self.history = History()
        self.leases = Leases(leases or {}, attached)
        self.is_bounded = True
        """Whether the feature level limits the work of a transaction."""
        self.replaced: list[bytes | None] = []
        """For each operation of the last applied put or transaction: the previous version of its key. None for a read,
        a range delete, or a key that did not exist.
        """
        self._batch: Batch
        self._number = 0
        """Position of the next change within the current revision."""
        self._is_long = False

    def begin(self, batch: Batch, keys: Iterable[bytes], step: Callable[[], None] | None = None) -> None:
        """Direct subsequent changes to `batch`, and load the versions of `keys`.

        Each single key that the commands read or change must be in `keys` or already in `versions.recent`. Pass `step`
        for a long-running command. It is called periodically.
        """
        self._batch = batch
        self._is_long = step is not None
        self.versions.begin(keys, step)
        self.history.begin(batch, is_long=self._is_long)
        self.leases.begin(batch)

    def finish(self) -> None:
        """Complete the batch."""
        self.history.end_record()
        self.versions.end_batch()
        if self._is_long:
            self.versions.forget()

    def put(self, key: bytes, value: bytes) -> int:
        """Set a key's value, without a lease. Return the new revision."""
        self.revision += 1
        self._number = 0
        self.replaced = [self._put(key, value, 0)]
        return self.revision

    def delete(self, key: bytes) -> int:
        """Delete a key. Return the new revision, or 0 if the key does not exist."""
        record = self.versions.recent[key]
        if record is None:
            return 0
        self.revision += 1
        self._number = 0
        self._delete(key, record)
        return self.revision

    def transact(self, transaction: Transaction) -> Effect | Refusal:
        """Apply a transaction atomically."""
        compares = Compares(self.versions, self.revision, self.compacted_revision, is_bounded=self.is_bounded)
        operations = taken(transaction, compares.succeeds)
        refusal = self._refusal(operations, compares)
        if refusal is not None:
            return refusal
        self.revision += 1
        self._number = 0
        self.replaced = []
        changes_before = []
        deleted: Covered | None = None
        for operation in operations:
            changes_before.append(self._number)
            old = None
            if isinstance(operation, Put):
                old = self._put_with_options(operation)
            elif isinstance(operation, Delete) and operation.end:
                deleted = deleted or Covered()
                self._delete_range(operation, deleted)
            elif isinstance(operation, Delete) and (old := self.versions.recent[operation.key]) is not None:
                self._delete(operation.key, old)
            self.replaced.append(old)
        if not self._number:
            self.revision -= 1
        return _new(Effect, (self.revision, tuple(compares.branches), self._number, tuple(changes_before)))

    def copy(self, copied: CopiedKeys) -> None:
        """Import keys and the revision from another store, without history. Keys that already exist are skipped."""
        self.revision = self.compacted_revision = copied.revision
        for key, value, mod_revision, create_revision, version, lease in copied.pairs:
            if self.versions.recent[key] is not None:
                continue
            apart_bytes = apart_bytes_of(value)
            new = Version(mod_revision, create_revision, version, 0, lease, apart_bytes).encode(value)
            if apart_bytes:
                self._put_large_value(mod_revision, key, value)
            if lease:
                self.leases.attach(key, lease)
            self._batch.put(latest_key(key), new)
            self.versions.replace(key, new)

    def _refusal(self, operations: list[Put | Delete | Read], compares: Compares) -> Refusal | None:
        """Return the reason to reject the operations, if any. As in etcd, put errors precede read errors."""
        of_put = None
        for operation in operations:
            if isinstance(operation, Put):
                of_put = of_put or self._refusal_of_put(operation)
                if operation.keeps_value:
                    compares.count_value(self.versions.recent[operation.key])
        if compares.is_exceeded:
            return Refusal.TOO_COSTLY
        return of_put or refusal_of_reads(operations, self.revision, self.compacted_revision)

    def _refusal_of_put(self, put: Put) -> Refusal | None:
        has_no_lease = put.lease != 0 and not put.keeps_lease and put.lease not in self.leases.times
        if (put.keeps_value or put.keeps_lease) and self.versions.recent[put.key] is None:
            return Refusal.NO_KEY_NOR_LEASE if has_no_lease else Refusal.NO_KEY
        return Refusal.NO_LEASE if has_no_lease else None

    def end_lease(self, lease: int) -> Effect | None:
        """Remove a lease and delete its keys in one revision. Return None if the lease does not exist.

        This scans the database, so no earlier command in the batch may have changed the lease's keys.
        """
        if not self.leases.end(lease):
            return None
        self._number = 0
        count = self.leases.attached.get(lease, 0)
        if count:
            self.revision += 1
            self._delete_attached(lease, count)
            del self.leases.attached[lease]
        return Effect(self.revision, (), self._number, ())

    # Single changes

    def _put_with_options(self, put: Put) -> bytes | None:
        """Apply a put, and return the version that it replaced."""
        key, value, lease, keeps_value, keeps_lease, _ = put
        old = self.versions.recent[key]
        if old is not None:
            value = self.versions.value(key, old) if keeps_value else value
            lease = lease_of(old) if keeps_lease else lease
        return self._put(key, value, lease)

    def _put(self, key: bytes, value: bytes, lease: int) -> bytes | None:
        old = self.versions.recent[key]
        self.puts += 1
        new = next_version(old, self.revision, lease, value)
        if not is_inline(new):
            self._put_large_value(self.revision, key, value)
        old_lease = 0 if old is None else lease_of(old)
        if old_lease != lease:
            if old_lease:
                self.leases.detach(key, old_lease)
            if lease:
                self.leases.attach(key, lease)
        self._batch.put(LATEST + key, new)
        self.versions.replace(key, new)
        self._record(key, old, new)
        return old

    def _put_large_value(self, revision: int, key: bytes, value: bytes) -> None:
        record_key = large_key(revision, key)
        self._batch.put(record_key, value)
        self.versions.unwritten_values[record_key] = value

    def _delete_range(self, operation: Delete, deleted: Covered) -> None:
        """Delete the keys of a range, skipping the ranges already in `deleted`."""
        recent = self.versions.recent
        for lower, upper in deleted.add(operation.key, operation.end):
            if self._is_long:
                self._batch.delete_range(lower, upper)
            for each, found in self.versions.scan(lower, upper):
                if (record := recent.get(each, found)) is not None:
                    self._delete(each, record, is_removed=self._is_long)

    def _delete_attached(self, lease: int, count: int) -> None:
        marks = attached_range(lease)
        is_at_once = self._is_long and count > LONG_KEYS
        if is_at_once:
            self._batch.delete_range(*marks)
        records = self.versions.records
        all_marks = islice(records.scan(*marks), count)
        while page := [mark for mark, _ in islice(all_marks, PAGE_KEYS)]:
            record_keys = [LATEST + decode_attached(mark) for mark in page]
            found = _only_records(records, record_keys) if is_at_once else None
            if found is None:
                found = records.get_many(record_keys)
                for record_key in record_keys:
                    self._batch.delete(record_key)
            else:
                self._batch.delete_range(record_keys[0], record_keys[-1] + b"\x00")
            for mark, record_key, record in zip(page, record_keys, found, strict=True):
                if record is None:
                    raise Corruption(f"a key attached to lease {lease} is missing")
                if not is_at_once:
                    self._batch.delete(mark)
                self._record_deletion(record_key[1:], record)
                self.versions.step()

    def _delete(self, key: bytes, record: bytes, *, is_removed: bool = False) -> None:
        """Delete a key, given its latest version. `is_removed` means that a range deletion covers its record."""
        if not is_removed:
            self._batch.delete(LATEST + key)
        if lease := lease_of(record):
            self.leases.detach(key, lease)
        self._record_deletion(key, record)

    def _record_deletion(self, key: bytes, record: bytes) -> None:
        """Add the deletion of a key to the history."""
        self.deletions += 1
        self._batch.put(deleted_key(key, self.revision), encode_number(self._number))
        self.versions.replace(key, None)
        self._record(key, record, deletion(self.revision))

    def _record(self, key: bytes, old: bytes | None, new: bytes) -> None:
        """Add a change to the history."""
        if old is not None and not is_inline(old):
            self._batch.put(garbage_key(self.revision, key), encoded_revision_of(old))
            self.history.size_bytes += apart_bytes_in(old)
        self.history.add(self.revision, self._number, key, new, old or b"")
        self._number += 1


def refusal_of_reads(operations: list[Put | Delete | Read], revision: int, compacted_revision: int) -> Refusal | None:
    """Return the refusal for the first read at a future or compacted revision, if any."""
    for operation in operations:
        if isinstance(operation, Read) and operation.revision > 0:
            if operation.revision > revision:
                return Refusal.FUTURE
            if operation.revision < compacted_revision:
                return Refusal.COMPACTED
    return None


def _only_records(records: Records, record_keys: list[bytes]) -> list[bytes | None] | None:
    """Return the records under `record_keys`, or None unless they are exactly the records in their range."""
    found = list(islice(records.scan(record_keys[0], record_keys[-1] + b"\x00"), len(record_keys) + 1))
    return [record for _, record in found] if [record_key for record_key, _ in found] == record_keys else None
