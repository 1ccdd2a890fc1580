"""The reference model of the keyspace, in which every revision is a dictionary of all keys.

The model works sequentially on copies and keeps every revision, so it is slow but easy to verify. It shares little with
the product beyond the request and result types.
"""

import operator
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple

from meteora.state.keyspace.effects import Effect, Refusal
from meteora.state.keyspace.query import Order, Query
from meteora.state.keyspace.transaction import (
    FROM_KEY,
    Compare,
    Delete,
    Put,
    Read,
    Relation,
    Target,
    Transaction,
    is_in_range,
)


class Pair(NamedTuple):
    """A key's value and metadata."""

    value: bytes
    mod_revision: int
    create_revision: int
    version: int
    lease: int


Pairs = Mapping[bytes, Pair]
"""The whole keyspace at one point in time."""


class Done(NamedTuple):
    """The result of a transaction."""

    effect: Effect
    changed_keys: Sequence[bytes]
    """The changed keys, in the order of the changes."""
    states: Sequence[Pairs]
    """The keyspace before each executed operation, and after the last."""


class Change(NamedTuple):
    """The change to one key in a revision. `new` or `old` is None if the key is absent."""

    key: bytes
    new: Pair | None
    old: Pair | None


class Found(NamedTuple):
    """The result of a query."""

    pairs: list[tuple[bytes, Pair]]
    count: int  # type: ignore[assignment]  # shadows tuple.count, which is unused
    """Number of keys in the range, ignoring the limit and the filters."""
    has_more: bool
    """Whether the limit truncated the result."""


_ABSENT: Final = Pair(b"", 0, 0, 0, 0)

_HOLDS: Final[Mapping[Relation, Callable[[Any, Any], bool]]] = {
    Relation.EQUAL: operator.eq,
    Relation.NOT_EQUAL: operator.ne,
    Relation.GREATER: operator.gt,
    Relation.LESS: operator.lt,
}

_COMPARED: Final[Mapping[Target, Callable[[Pair], int | bytes]]] = {
    Target.VERSION: lambda pair: pair.version,
    Target.CREATE_REVISION: lambda pair: pair.create_revision,
    Target.MOD_REVISION: lambda pair: pair.mod_revision,
    Target.VALUE: lambda pair: pair.value,
    Target.LEASE: lambda pair: pair.lease,
}


class Model:
    """The keyspace at all revisions."""

    def __init__(self, leases: Iterable[int] = (), old: Mapping[bytes, bytes] | None = None) -> None:
        """Create a model. `old` holds the keys that predate revisions, which all get revision 1."""
        self.history: dict[int, Pairs] = {1: {key: Pair(value, 1, 1, 1, 0) for key, value in (old or {}).items()}}
        self.changed_keys: dict[int, Sequence[bytes]] = {}
        """The keys that each revision changed, in order."""
        self.leases = set(leases)
        self.revision = 1
        self.compacted = 0
        """The compacted revision, before which reads fail; 0 if nothing was compacted."""
        if old:
            # Revision 1 has no watch events, so it counts as compacted.
            self._add(self.history[1], ())
            self.compacted = 2

    def _add(self, pairs: Pairs, changed_keys: Sequence[bytes]) -> None:
        self.revision += 1
        self.history[self.revision] = pairs
        self.changed_keys[self.revision] = changed_keys

    # Changes

    def transact(self, transaction: Transaction) -> Done | Refusal:
        """Apply a transaction atomically, or return why it is rejected."""
        pairs = self.history[self.revision]
        operations = taken(transaction, pairs, [], self._deleted_at)
        refusals = [self._refusal_of_put(each, pairs) for each in operations if isinstance(each, Put)]
        refusals += [self._refusal_of_read(each) for each in operations if isinstance(each, Read)]
        for refusal in filter(None, refusals):
            return refusal
        done = attempt(transaction, pairs, self.revision, self._deleted_at)
        if done.changed_keys:
            self._add(done.states[-1], done.changed_keys)
        return done

    def _deleted_at(self, key: bytes) -> int:
        """Return the later of an absent key's deletion revision and the compacted revision."""
        return max([self.compacted, *(revision for revision, keys in self.changed_keys.items() if key in keys)])

    def _refusal_of_put(self, put: Put, pairs: Pairs) -> Refusal | None:
        has_no_key = put.key not in pairs and (put.keeps_value or put.keeps_lease)
        has_no_lease = put.lease and not put.keeps_lease and put.lease not in self.leases
        if has_no_key and has_no_lease:
            return Refusal.NO_KEY_NOR_LEASE
        return Refusal.NO_KEY if has_no_key else Refusal.NO_LEASE if has_no_lease else None

    def _refusal_of_read(self, read: Read) -> Refusal | None:
        if read.revision > self.revision:
            return Refusal.FUTURE
        return Refusal.COMPACTED if 0 < read.revision < self.compacted else None

    def end_lease(self, lease: int) -> Effect:
        """Remove a lease, and delete its keys in one revision."""
        self.leases.remove(lease)
        attached = [key for key, pair in self.keys(b"", FROM_KEY).items() if pair.lease == lease]
        done = self.transact(Transaction((), tuple(map(Delete, attached)), ()))
        assert isinstance(done, Done)
        return Effect(self.revision, (), len(done.changed_keys), ())

    def skip_to(self, revision: int) -> None:
        """Advance to a later revision without changing any key."""
        if revision > self.revision:
            pairs = self.history[revision - 1] = self.history[self.revision]
            self.revision = revision - 1
            self._add(pairs, ())

    def compact(self, revision: int) -> Refusal | None:
        """Make `revision` the oldest readable one, or return a `Refusal`. `history` keeps the older ones."""
        if revision > self.revision:
            return Refusal.FUTURE
        if revision <= self.compacted:
            return Refusal.COMPACTED
        self.compacted = revision
        return None

    # Reads

    def keys(self, key: bytes, end: bytes, revision: int = 0) -> dict[bytes, Pair]:
        """Return a sorted key range at a revision, where 0 means the latest."""
        return keys_in(self.history[revision or self.revision], key, end)

    def changes(self, revision: int) -> Iterator[Change]:
        """Return the changes that a revision made."""
        new, old = self.history[revision], self.history[revision - 1]
        return (Change(key, new.get(key), old.get(key)) for key in self.changed_keys[revision])


def keys_in(pairs: Pairs, key: bytes, end: bytes) -> dict[bytes, Pair]:
    """Return the pairs in a key range, sorted by key."""
    return {each: pairs[each] for each in sorted(pairs) if is_in_range(each, key, end)}


def find(pairs: Pairs, query: Query) -> Found:
    """Evaluate a query on `pairs`, ignoring the query's revision."""
    in_range = keys_in(pairs, query.key, query.end)
    kept = [(key, pair) for key, pair in in_range.items() if _passes(pair, query)]
    kept.sort(key=lambda each: _rank(each, query.order), reverse=query.is_descending)
    if query.count_only:
        return Found([], len(in_range), has_more=False)
    chosen = kept[: query.limit or None]
    return Found(chosen, len(in_range), has_more=len(kept) > len(chosen))


def _passes(pair: Pair, query: Query) -> bool:
    return (
        query.min_mod_revision <= pair.mod_revision
        and query.min_create_revision <= pair.create_revision
        and pair.mod_revision <= (query.max_mod_revision or pair.mod_revision)
        and pair.create_revision <= (query.max_create_revision or pair.create_revision)
    )


def _rank(found: tuple[bytes, Pair], order: Order) -> Any:
    key, pair = found
    match order:
        case Order.KEY:
            return key
        case Order.VERSION:
            return pair.version
        case Order.CREATE_REVISION:
            return pair.create_revision
        case Order.MOD_REVISION:
            return pair.mod_revision
        case Order.VALUE:
            return pair.value


def _never_deleted(_key: bytes) -> int:
    return 0


def attempt(
    transaction: Transaction, pairs: Pairs, revision: int, deleted_at: Callable[[bytes], int] = _never_deleted
) -> Done:
    """Compute a transaction's result on `pairs`, the keyspace at `revision`, assuming it is not rejected."""
    branches: list[bool] = []
    states = [pairs]
    changed_keys: list[bytes] = []
    changes_before = []
    for operation in taken(transaction, pairs, branches, deleted_at):
        changes_before.append(len(changed_keys))
        after = dict(states[-1])
        match operation:
            case Put(key, value, lease, keeps_value, keeps_lease):
                old = after.get(key)
                after[key] = Pair(
                    old.value if old and keeps_value else value,
                    revision + 1,
                    old.create_revision if old else revision + 1,
                    old.version + 1 if old else 1,
                    old.lease if old and keeps_lease else lease,
                )
                changed_keys.append(key)
            case Delete(key, end):
                for each in keys_in(after, key, end):
                    del after[each]
                    changed_keys.append(each)
        states.append(after)
    effect = Effect(revision + bool(changed_keys), tuple(branches), len(changed_keys), tuple(changes_before))
    return Done(effect, changed_keys, states)


def taken(
    transaction: Transaction, pairs: Pairs, branches: list[bool], deleted_at: Callable[[bytes], int] = _never_deleted
) -> list[Put | Delete | Read]:
    """Return the operations of the chosen branches. All compares see the keyspace before the transaction."""
    is_true = all(_is_true(compare, pairs, deleted_at) for compare in transaction.compares)
    branches.append(is_true)
    operations: list[Put | Delete | Read] = []
    for each in transaction.success if is_true else transaction.failure:
        operations += taken(each, pairs, branches, deleted_at) if isinstance(each, Transaction) else [each]
    return operations


def _is_true(compare: Compare, pairs: Pairs, deleted_at: Callable[[bytes], int]) -> bool:
    """Evaluate a compare on `pairs`. A compare of a `Pair` field must hold for all keys in its range."""
    if compare.target is Target.COUNT:
        return _HOLDS[compare.relation](len(keys_in(pairs, compare.key, compare.end)), compare.number)
    if compare.target is Target.LAST_CHANGE:
        revision = pairs[compare.key].mod_revision if compare.key in pairs else deleted_at(compare.key)
        return _HOLDS[compare.relation](revision, compare.number)
    holds, compared = _HOLDS[compare.relation], _COMPARED[compare.target]
    is_of_value = compare.target is Target.VALUE
    given = compare.value if is_of_value else compare.number
    found = keys_in(pairs, compare.key, compare.end)
    return (
        all(holds(compared(pair), given) for pair in found.values())
        if found
        else (not is_of_value and holds(compared(_ABSENT), given))
    )
