"""Keys with their revisions, conditions on keys, and transaction writes.

Every change to the keys has a revision, a monotonically increasing number. A key that does not exist is at revision 0.
"""

import json
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Protocol

from meteora.client.core.arguments import as_bytes, checked_int, checked_seconds, key_text
from meteora.client.errors import Conflict
from meteora.pb.etcd import kv_pb2, rpc_pb2


@dataclass(frozen=True, slots=True)
class Entry:
    """A key and its value, as they were at one revision."""

    key: str
    """The key as a string. Invalid UTF-8 bytes become lone surrogates, as in file names."""
    value: bytes
    revision: int
    """The revision that set the value."""
    created: int
    """The revision that created the key. Later puts keep it."""
    lease_id: int
    """The id of the key's lease; 0 if it has none."""

    @property
    def text(self) -> str:
        """The value, decoded as UTF-8."""
        return self.value.decode()

    def json(self) -> Any:
        """Return the value, parsed as JSON."""
        return json.loads(self.value)

    @property
    def unchanged(self) -> "Condition":
        """A condition that holds while the key is still at this entry's revision."""
        return Condition(self.key, revision=self.revision)


@dataclass(frozen=True, slots=True)
class Change:
    """A change to a key."""

    key: str
    entry: Entry | None
    """The key after the change; None if it was deleted."""
    revision: int


@dataclass(frozen=True, slots=True)
class LeaseStatus:
    """The status of a lease, as reported by the cluster."""

    lease_id: int
    ttl_seconds: int
    """The granted TTL: seconds from the last renewal until the lease expires."""
    seconds_left: int
    """Whole seconds until the lease expires."""
    keys: tuple[str, ...]
    """The keys attached to the lease."""


@dataclass(frozen=True, slots=True)
class Condition:
    """A condition on a key's last `revision` or its `created` revision. 0 means that the key does not exist."""

    key: bytes | str
    revision: int | None = None
    created: int | None = None

    def __post_init__(self) -> None:
        if (self.revision is None) == (self.created is None):
            raise ValueError("a condition requires exactly one of revision and created")
        for name in ("revision", "created"):
            if (value := getattr(self, name)) is not None:
                checked_int(name, value)

    def to_message(self) -> rpc_pb2.Compare:
        """Convert the condition to an etcd API message."""
        key = as_bytes(self.key)
        if self.revision is None:
            return rpc_pb2.Compare(key=key, target=rpc_pb2.Compare.CREATE, create_revision=self.created)
        return rpc_pb2.Compare(key=key, target=rpc_pb2.Compare.MOD, mod_revision=self.revision)


def absent(key: bytes | str) -> Condition:
    """Return a condition that holds if the key does not exist."""
    return Condition(key, revision=0)


def none_created_after(key: bytes, end: bytes, revision: int) -> rpc_pb2.Compare:
    """Return the condition that no key in a range was created after `revision`. 0 requires an empty range."""
    kinds = rpc_pb2.Compare
    return kinds(key=key, range_end=end, target=kinds.CREATE, result=kinds.LESS, create_revision=revision + 1)


class Count(int):
    """A number of keys. The separate type lets the client reject a count that is passed as a revision."""

    __slots__ = ()


class HasLeaseId(Protocol):
    """An object backed by a lease, such as a lease, a lock or a leadership term."""

    @property
    def lease_id(self) -> int:
        """The lease id."""


@dataclass(frozen=True, slots=True)
class Put:
    """A put in a transaction."""

    key: bytes | str
    value: bytes | str
    lease: HasLeaseId | None = None
    """The lease to attach the key to, if any."""
    keep_lease: bool = False
    """Whether the key keeps its current lease. If True, the key must exist."""
    ttl_seconds: float | None = None
    """The key's TTL in seconds. If the transaction succeeds, the key does not expire early."""

    def __post_init__(self) -> None:
        if self.ttl_seconds is not None:
            if self.lease is not None or self.keep_lease:
                raise ValueError("ttl_seconds can't be combined with lease or keep_lease")
            checked_seconds("ttl_seconds", self.ttl_seconds)

    def to_message(self) -> rpc_pb2.RequestOp:
        """Convert the put to an etcd API message."""
        if self.ttl_seconds is not None:
            raise ValueError("etcd's API has no ttl_seconds: pass this put to `transaction`, which gives it a lease")
        lease_id = 0 if self.lease is None else getattr(self.lease, "lease_id", None)
        if lease_id is None:
            raise TypeError(f"lease is {self.lease!r}: expected a lease, a lock or a job")
        key, value = as_bytes(self.key), as_bytes(self.value)
        put = rpc_pb2.PutRequest(key=key, value=value, lease=lease_id, ignore_lease=self.keep_lease)
        return rpc_pb2.RequestOp(request_put=put)


@dataclass(frozen=True, slots=True)
class Delete:
    """A delete in a transaction. The key need not exist."""

    key: bytes | str

    def to_message(self) -> rpc_pb2.RequestOp:
        """Convert the delete to an etcd API message."""
        return rpc_pb2.RequestOp(request_delete_range=rpc_pb2.DeleteRangeRequest(key=as_bytes(self.key)))


Write = Put | Delete


def queue_key(name: str, lease_id: int) -> str:
    """Return the key that represents a holder or waiter in a lock's queue."""
    return f"{name}/{lease_id:x}"


def entry_of(pair: kv_pb2.KeyValue) -> Entry:
    """Convert an etcd `KeyValue` to an `Entry`."""
    return Entry(key_text(pair.key), pair.value, pair.mod_revision, pair.create_revision, pair.lease)


def change_of(event: kv_pb2.Event) -> Change:
    """Convert an etcd watch event to a `Change`."""
    pair = event.kv
    entry = None if event.type == kv_pb2.Event.DELETE else entry_of(pair)
    return Change(key_text(pair.key), entry, pair.mod_revision)


def lease_status(response: rpc_pb2.LeaseTimeToLiveResponse) -> LeaseStatus:
    """Convert a `LeaseTimeToLive` response to a `LeaseStatus`."""
    return LeaseStatus(response.ID, response.grantedTTL, response.TTL, tuple(map(key_text, response.keys)))


def checked_writes(writes: Sequence[Write]) -> Sequence[Write]:
    """Return `writes`. Raise `TypeError` if an item is not a `Put` or `Delete`."""
    for write in writes:
        if not isinstance(write, Write):
            raise TypeError(f"expected Put or Delete, not {type(write).__name__}: pass a list as transaction(*writes)")
    return writes


def transaction_of(writes: Sequence[Write], when: Sequence[Condition]) -> rpc_pb2.TxnRequest:
    """Build a transaction that applies `writes` if all conditions hold, and otherwise reads the conditions' keys."""
    reads = (rpc_pb2.RequestOp(request_range=rpc_pb2.RangeRequest(key=as_bytes(each.key))) for each in when)
    return rpc_pb2.TxnRequest(
        compare=[each.to_message() for each in when],
        success=[each.to_message() for each in checked_writes(writes)],
        failure=reads,
    )


def revision_of(response: rpc_pb2.TxnResponse, when: Sequence[Condition]) -> int:
    """Return the revision of a transaction. Raise `Conflict` if a condition failed."""
    if response.succeeded:
        return response.header.revision
    found = {}
    for condition, read in zip(when, response.responses, strict=True):
        pairs = read.response_range.kvs
        found[key_text(as_bytes(condition.key))] = entry_of(pairs[0]) if pairs else None
    raise Conflict(found)
