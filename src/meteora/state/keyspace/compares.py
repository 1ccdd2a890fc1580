"""Evaluation of a transaction's compares, with limits on the work.

All replicas must agree, so changing a limit requires a new feature level.
"""

from itertools import islice
from typing import Final, assert_never

from meteora.state.keyspace.cache.versions import LatestVersions
from meteora.state.keyspace.records import decode_deleted, decode_version, deleted_key, is_inline, latest_range
from meteora.state.keyspace.transaction import Compare, Relation, Target, Transaction

MAX_KEYS: Final = 1_000_000
"""Compared keys (a few seconds of work) after which a transaction may not start another range, since feature level 3. A
single range is not limited.
"""

MAX_VALUES_BYTES: Final = 64 << 20
"""Limit on the bytes of large values that a transaction reads for compares and `keeps_value` puts, since feature level
3. The largest possible value fits twice.
"""


class Compares:
    """The compares of one transaction. The results are invalid once `is_exceeded` is set."""

    def __init__(self, versions: LatestVersions, revision: int, compacted_revision: int, *, is_bounded: bool) -> None:
        self._versions = versions
        self._revision = revision
        self._compacted_revision = compacted_revision
        self._is_bounded = is_bounded
        self._keys = self._values_bytes = 0
        self.is_exceeded = False
        self.branches: list[bool] = []
        """The results of `succeeds`, in order."""

    def succeeds(self, transaction: Transaction) -> bool:
        """Return whether all compares of a transaction are true, ignoring nested transactions."""
        holds = all(self._is_true(compare) for compare in transaction.compares)
        self.branches.append(holds)
        return holds

    def _is_true(self, compare: Compare) -> bool:
        """Return whether a compare holds for its key, which must be in `recent`, or for its whole range."""
        if not compare.end:
            return self._holds(compare, compare.key, self._versions.recent[compare.key])
        if self._is_bounded and self._keys > MAX_KEYS:
            self.is_exceeded = True
            return False
        before = self._keys
        for key, record in self._versions.scan(*latest_range(compare.key, compare.end)):
            self._keys += 1
            if compare.target is not Target.COUNT and not self._holds(compare, key, record):
                return False
        if compare.target is Target.COUNT:
            return _satisfies(compare.relation, self._keys - before, compare.number)
        return self._keys > before or self._holds(compare, compare.key, None)

    def count_value(self, record: bytes | None) -> None:
        """Charge a large value against `MAX_VALUES_BYTES` before the transaction reads it."""
        if self._is_bounded and record is not None and not is_inline(record):
            self._values_bytes += decode_version(record).apart_bytes
            self.is_exceeded |= self._values_bytes > MAX_VALUES_BYTES

    def _holds(self, compare: Compare, key: bytes, record: bytes | None) -> bool:
        if compare.target is Target.VALUE:
            self.count_value(record)
        elif compare.target is Target.LAST_CHANGE and record is None:
            return _satisfies(compare.relation, self._last_deletion(key, compare.number), compare.number)
        return not self.is_exceeded and _holds(compare, key, record, self._versions)

    def _last_deletion(self, key: bytes, given: int) -> int:
        """Return the revision to compare with `given` for a key that does not exist.

        The comparison has the same result as with max(revision of the key's last deletion, compacted revision).
        """
        self._versions.step()
        first, found = max(given, self._compacted_revision + 1), self._compacted_revision
        if first <= self._revision:
            marks = self._versions.records.scan(deleted_key(key, first), deleted_key(key, self._revision + 1))
            # Two markers are enough: the second and all later ones are greater than `given`.
            for mark, _ in islice(marks, 2):
                found = decode_deleted(mark)[1]
        return found


def _holds(compare: Compare, key: bytes, record: bytes | None, versions: LatestVersions) -> bool:
    if compare.target is Target.VALUE:
        return record is not None and _value_holds(compare, key, record, versions)
    if record is None:
        return _satisfies(compare.relation, 0, compare.number)
    version = decode_version(record)
    match compare.target:
        case Target.VERSION:
            number = version.version
        case Target.CREATE_REVISION:
            number = version.create_revision
        case Target.MOD_REVISION | Target.LAST_CHANGE:
            number = version.mod_revision
        case Target.LEASE:
            number = version.lease
        case Target.COUNT:
            number = 1
        case _:
            assert_never(compare.target)
    return _satisfies(compare.relation, number, compare.number)


def _value_holds(compare: Compare, key: bytes, record: bytes, versions: LatestVersions) -> bool:
    is_other_length = decode_version(record).apart_bytes not in {0, len(compare.value)}
    if is_other_length and compare.relation in {Relation.EQUAL, Relation.NOT_EQUAL}:
        return compare.relation is Relation.NOT_EQUAL
    return _satisfies(compare.relation, versions.value(key, record), compare.value)


def _satisfies(relation: Relation, found: int | bytes, given: int | bytes) -> bool:
    match relation:
        case Relation.EQUAL:
            return found == given
        case Relation.NOT_EQUAL:
            return found != given
        case Relation.GREATER:
            return found > given  # type: ignore[operator]  # both are numbers, or both bytes
        case Relation.LESS:
            return found < given  # type: ignore[operator]
        case _:
            assert_never(relation)
