"""etcd's responses to ranges, writes and transactions, built from a view of the state.

A write's response is built after its transaction is applied, so a read without an explicit revision uses the
transaction's revision. Keys that a later operation of the transaction changed are read at the previous revision. This
works because a key changes at most once per revision.

If a write's response needs history that has since been compacted, building it raises `OutcomeUnknown`.
"""

from bisect import bisect_right
from collections.abc import Iterable, Iterator, Mapping
from time import thread_time
from typing import Final

from meteora.errors import OutcomeUnknown, TooCostly
from meteora.node.requests.keyspace_changes import seen
from meteora.pb.etcd import kv_pb2
from meteora.server.requests.etcd_errors import REASONS, EtcdError, Reason
from meteora.state.kept_results import REQUEST_ID_REUSED
from meteora.state.keyspace.budget import Budget
from meteora.state.keyspace.covered import Covered
from meteora.state.keyspace.dry_run import evaluate_read_only
from meteora.state.keyspace.effects import Effect, Refusal
from meteora.state.keyspace.events import Event
from meteora.state.keyspace.pairs import encode_field, varint
from meteora.state.keyspace.query import Query
from meteora.state.keyspace.ranges import PART_BYTES, Answer, Chunk, range_answer, range_chunk
from meteora.state.keyspace.reads import Found, KeyValue, read_replaced, value_of
from meteora.state.keyspace.records import decode_version, is_inline, latest_key
from meteora.state.keyspace.store import Revisions
from meteora.state.keyspace.transaction import Delete, Operation, Put, Read, Transaction, is_in_range, taken
from meteora.state.keyspace.views import QueryView
from meteora.state.result import WriteResult

PART_PAIRS: Final = 1_000
"""Maximum number of previous key-value pairs in one chunk of a response."""

MAX_READ_SECONDS: Final = 3.0
"""CPU seconds after which one pass over a transaction may not start another range read.

A key limit would miss deleted keys.
"""

# The tags of fields in the responses to writes and transactions. `_SUCCEEDED` includes its value.
_HEADER: Final = b"\x0a"
_REVISION: Final = b"\x18"
_SUCCEEDED: Final = b"\x10\x01"
_RESPONSES: Final = b"\x1a"
_RESPONSE_TAGS: Final[dict[type, bytes]] = {Read: b"\x0a", Put: b"\x12", Delete: b"\x1a"}
_RESPONSE_TXN: Final = b"\x22"
_PREV_KV: Final = b"\x12"
_DELETED: Final = b"\x10"
_PREV_KVS: Final = b"\x1a"

# The field tags of events. `_TYPE_DELETE` includes its value.
_EVENTS: Final = b"\x5a"
_TYPE_DELETE: Final = b"\x08\x01"
_KV: Final = b"\x12"
_EVENT_PREV_KV: Final = b"\x1a"
_KEY: Final = b"\x0a"
_MOD_REVISION: Final = b"\x18"

_Changed = tuple[bytes, bytes, int]
"""Lower and upper bound of some keys, and the position of the first operation that can change them."""


class Report:
    """An evaluated transaction and its effect, from which the response is built."""

    def __init__(
        self,
        transaction: Transaction,
        effect: Effect,
        replaced: list[bytes | None] | None,
        buffered_bytes: int,
    ) -> None:
        """`replaced`: see `WriteResult`. `buffered_bytes`: see `Budget`."""
        self.transaction = transaction
        self.effect = effect
        self.replaced = replaced
        self.buffered_bytes = buffered_bytes

    def answer(self, view: QueryView, revisions: Revisions) -> Answer:
        """Return the encoded fields of a `TxnResponse`, without its header."""
        budget = Budget(self.buffered_bytes, is_whole=True)
        return _ResponseBuilder(self, view, revisions, budget).transaction(self.transaction)

    def single_response(self, view: QueryView, revisions: Revisions) -> Answer:
        """Return the response to a transaction that consists of a single put or delete."""
        return _ResponseBuilder(self, view, revisions, Budget(self.buffered_bytes)).operation(
            self.transaction.success[0]
        )


def effect_of(result: WriteResult | None, reasons: Mapping[Refusal, Reason] = REASONS) -> Effect:
    """Return a transaction's effect. Raises `EtcdError` if it was rejected, `OutcomeUnknown` without a result."""
    effect = seen(result).effect
    if isinstance(effect, Refusal):
        raise EtcdError(reasons[effect])
    assert isinstance(effect, Effect)
    return effect


def ensure_effect_of(transaction: Transaction, effect: Effect) -> None:
    """Raise `OutcomeUnknown` if a stored effect has too few branches or the wrong number of operations.

    The state matches an effect to a transaction only by CRC.
    """
    branches = list(reversed(effect.branches))

    def succeeds(_: Transaction) -> bool:
        if not branches:
            raise OutcomeUnknown(REQUEST_ID_REUSED)
        return branches.pop()

    if len(taken(transaction, succeeds)) != len(effect.changes_before):
        raise OutcomeUnknown(REQUEST_ID_REUSED)


def _within_range(operation: Put | Delete, versions: Iterable[Found]) -> Iterator[Found]:
    """Yield the replaced versions. Raises `OutcomeUnknown` for a key outside the operation's range.

    A stored effect may belong to a different write, whose keys the caller must not see.
    """
    end = operation.end if isinstance(operation, Delete) else b""
    for found in versions:
        if not is_in_range(found[0], operation.key, end):
            raise OutcomeUnknown(REQUEST_ID_REUSED)
        yield found


def ensure_kept(revision: int, revisions: Revisions) -> None:
    """Raise `EtcdError` if a revision is compacted or in the future. 0 means the latest revision."""
    if revision > revisions.latest:
        raise EtcdError(Reason.FUTURE_REVISION)
    if 0 < revision < revisions.compacted:
        raise EtcdError(Reason.COMPACTED)


def read_keys(query: Query, buffered_bytes: int, view: QueryView, revisions: Revisions) -> Answer:
    """Return the response to a range request. Raises `EtcdError` or `TooCostly`."""
    ensure_kept(query.revision, revisions)
    return range_answer(query, Budget(buffered_bytes), view, revisions)


def read_chunk(query: Query, sent: int, view: QueryView, revisions: Revisions) -> Chunk:
    """Return the next message of a streamed range, after `sent` keys. Raises `EtcdError`."""
    ensure_kept(query.revision, revisions)
    return range_chunk(query, sent, view, revisions)


def read_transaction(transaction: Transaction, buffered_bytes: int, view: QueryView, revisions: Revisions) -> Answer:
    """Return the response to a transaction that only reads. Raises `EtcdError` or `TooCostly`."""
    effect = evaluate_read_only(transaction, view, revisions.latest, revisions.compacted, _ReadTime().begin_range)
    if isinstance(effect, Refusal):
        raise EtcdError(REASONS[effect])
    return Report(transaction, effect, None, buffered_bytes).answer(view, revisions)


class _ReadTime:
    """The CPU time budget for the range reads of one pass over a transaction, measured from the first read."""

    def __init__(self) -> None:
        self._until = 0.0

    def begin_range(self) -> None:
        """Raise `TooCostly` if the budget is used up."""
        now = thread_time()
        self._until = self._until or now + MAX_READ_SECONDS
        if now > self._until:
            raise TooCostly(
                f"the transaction's range reads took more than {MAX_READ_SECONDS:g} s of CPU time: split it"
            )


class _ChangedLater:
    """The keys that a transaction first puts or deletes after the operation at `position`."""

    def __init__(self, changed: list[_Changed], position: int) -> None:
        self._changed = changed
        self._position = position

    def __contains__(self, key: object) -> bool:
        assert isinstance(key, bytes)
        found = bisect_right(self._changed, latest_key(key), key=lambda each: each[0])
        if not found:
            return False
        _, upper, position = self._changed[found - 1]
        return latest_key(key) < upper and position > self._position


class _ResponseBuilder:
    """One pass over a `Report` that builds its response, without the top-level header."""

    def __init__(self, report: Report, view: QueryView, revisions: Revisions, budget: Budget) -> None:
        self._report = report
        self._effect = report.effect
        self._view = view
        self._revisions = revisions
        self._budget = budget
        self._branch = self._position = 0
        """Indexes of the next executed transaction and the next executed operation."""
        self._time = _ReadTime()
        self._changed: list[_Changed] | None = None

    def transaction(self, transaction: Transaction) -> Answer:
        succeeds = self._effect.branches[self._branch]
        self._branch += 1
        parts = [self._response(each) for each in (transaction.success if succeeds else transaction.failure)]
        return Answer(parts, _SUCCEEDED if succeeds else b"", self._effect.revision)

    def _response(self, operation: Operation) -> bytes:
        """Return an element of a transaction's `responses`."""
        answer = self.operation(operation)
        if isinstance(operation, Transaction):
            tag, header = _RESPONSE_TXN, _HEADER + varint(0)
            self._budget.spend(answer.size_bytes())  # Each nesting level copies the response.
        else:
            tag = _RESPONSE_TAGS[type(operation)]
            revision = varint(answer.revision)
            header = _HEADER + varint(len(revision) + 1) + _REVISION + revision
        size_bytes = len(header) + answer.size_bytes()
        opening = tag + varint(size_bytes)
        return b"".join([_RESPONSES, varint(len(opening) + size_bytes), opening, header, *answer.parts, answer.rest])

    def operation(self, operation: Operation) -> Answer:
        if isinstance(operation, Transaction):
            return self.transaction(operation)
        revision, _, changes, changes_before = self._effect
        position = self._position
        self._position += 1
        before = changes_before[position]
        after = changes_before[position + 1] if position + 1 < len(changes_before) else changes
        # The store's revision right after this operation.
        found_revision = revision if after or not changes else revision - 1
        if isinstance(operation, Read):
            assert operation.query is not None
            found = self._read(operation.query, position, after < changes)
            return Answer(found.parts, found.rest, found_revision)
        is_put = isinstance(operation, Put)
        parts: list[bytes] = []
        if operation.shows_previous and after > before:
            parts = self._encoded(self._previous(operation, position, before, after), _PREV_KV if is_put else _PREV_KVS)
        return Answer(parts, b"" if is_put or after == before else _DELETED + varint(after - before), found_revision)

    def _previous(self, operation: Put | Delete, position: int, first: int, end: int) -> Iterable[Found]:
        """Return the versions that an operation replaced. Its changes are those in `range(first, end)`."""
        replaced = self._report.replaced
        if replaced is not None:
            record = replaced[position]
            if record is None or is_inline(record):
                return [] if record is None else [(operation.key, record)]
            self._ensure_history(self._effect.revision - 1)
            return [(operation.key, record)]
        self._ensure_history(self._effect.revision - 1)
        return _within_range(operation, read_replaced(self._view, self._effect.revision, range(first, end)))

    def _encoded(self, versions: Iterable[Found], tag: bytes) -> list[bytes]:
        """Encode versions as a repeated field with this tag, in chunks."""
        parts: list[bytes] = []
        pairs: list[bytes] = []
        size_bytes = 0
        for key, record in versions:
            pairs.append(encode_field(tag, key, decode_version(record), value_of(self._view, key, record)))
            self._budget.spend(len(pairs[-1]))
            size_bytes += len(pairs[-1])
            if len(pairs) == PART_PAIRS or size_bytes >= PART_BYTES:
                parts.append(b"".join(pairs))
                pairs, size_bytes = [], 0
        return [*parts, b"".join(pairs)]

    def _read(self, query: Query, position: int, has_later_changes: bool) -> Answer:
        if query.end or query.revision:
            self._time.begin_range()
        changed_later = None
        revision = query.revision or self._effect.revision
        if has_later_changes and not query.revision:
            changed_later = _ChangedLater(self._changed_keys(), position)
        self._ensure_history(revision if changed_later is None else revision - 1)
        if changed_later is not None or revision != self._revisions.latest:
            query = query._replace(revision=revision)
        return range_answer(query, self._budget, self._view, self._revisions, changed_later)

    def _changed_keys(self) -> list[_Changed]:
        """Return the sorted key ranges that the writes cover, each with the first operation that covers it."""
        if self._changed is None:
            branches, covered = list(reversed(self._effect.branches)), Covered()
            self._changed = sorted(
                (lower, upper, position)
                for position, each in enumerate(taken(self._report.transaction, lambda _: branches.pop()))
                if not isinstance(each, Read)
                for lower, upper in covered.add(each.key, each.end if isinstance(each, Delete) else b"")
            )
        return self._changed

    def _ensure_history(self, revision: int) -> None:
        if revision < self._revisions.compacted:
            gone = "the write was applied, but the history that its response needs has been compacted: read the keys"
            raise OutcomeUnknown(gone)


def encode_event(event: Event) -> bytes:
    """Encode an event as an `events` field of a `WatchResponse`."""
    key, revision, pair, previous = event
    if pair is None:
        deleted = b"".join([_KEY, varint(len(key)), key, _MOD_REVISION, varint(revision)])
        new = _TYPE_DELETE + _KV + varint(len(deleted)) + deleted
    else:
        new = encode_field(_KV, key, pair.version, pair.value)
    old = b"" if previous is None else encode_field(_EVENT_PREV_KV, key, previous.version, previous.value)
    return b"".join([_EVENTS, varint(len(new) + len(old)), new, old])


def fill(target: kv_pb2.KeyValue, pair: KeyValue) -> None:
    """Copy a pair into an empty etcd `KeyValue`. This is twice as fast as the message's constructor."""
    target.key, (target.mod_revision, target.create_revision, target.version, _, lease, _), target.value = pair
    if lease:
        target.lease = lease
