"""Keys with their revisions, conditions on them, and the writes of a transaction.

Rule: every change of the cluster's keys has a revision, a number that only rises. A key that was never written, or was
deleted, is at revision 0.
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
    """The key as text. Bytes that are not UTF-8 are lone surrogates, as in the names of files."""
    value: bytes
    revision: int
    """The revision that set the value."""
    created: int
    """The revision that created the key. Later puts keep it."""
    lease_id: int
    """The lease of the key; 0: none."""

    @property
    def text(self) -> str:
        """The value as text."""
        return self.value.decode()

    def json(self) -> Any:
        """Return the value, parsed as JSON."""
        return json.loads(self.value)

    @property
    def unchanged(self) -> "Condition":
        """The condition that the key has not been written since."""
        return Condition(self.key, revision=self.revision)


@dataclass(frozen=True, slots=True)
class Change:
    """A change of a key."""

    key: str
    entry: Entry | None
    """The key after the change; None if it was deleted."""
    revision: int


@dataclass(frozen=True, slots=True)
class LeaseStatus:
    """A lease, as the cluster knows it."""

    lease_id: int
    ttl_seconds: int
    """The time after the last renewal at which the cluster ends the lease."""
    seconds_left: int
    """Whole seconds until then."""
    keys: tuple[str, ...]
    """The keys that end with it."""


@dataclass(frozen=True, slots=True)
class Condition:
    """A condition on a key: it is at a `revision`, or was `created` by one. 0 means that there is no such key."""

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
        """Return the condition as etcd's API has it."""
        key = as_bytes(self.key)
        if self.revision is None:
            return rpc_pb2.Compare(key=key, target=rpc_pb2.Compare.CREATE, create_revision=self.created)
        return rpc_pb2.Compare(key=key, target=rpc_pb2.Compare.MOD, mod_revision=self.revision)


def absent(key: bytes | str) -> Condition:
    """Return the condition that there is no such key."""
    return Condition(key, revision=0)


def none_created_after(key: bytes, end: bytes, revision: int) -> rpc_pb2.Compare:
    """Return the condition that no key in a range is younger than a revision. With 0, the range is empty."""
    kinds = rpc_pb2.Compare
    return kinds(key=key, range_end=end, target=kinds.CREATE, result=kinds.LESS, create_revision=revision + 1)


class Count(int):
    """A number of keys. The type tells `reach` that it is no revision."""

    __slots__ = ()


class HasLeaseId(Protocol):
    """A lease, a lock or a term as leader."""

    @property
    def lease_id(self) -> int:
        """The id that the cluster knows the lease by."""


@dataclass(frozen=True, slots=True)
class Put:
    """A put in a transaction."""

    key: bytes | str
    value: bytes | str
    lease: HasLeaseId | None = None
    """The lease of the key. Without one, the key stays."""
    keep_lease: bool = False
    """Leave the lease as it is. The key must exist."""
    ttl_seconds: float | None = None
    """The key expires after this time, and never earlier."""

    def __post_init__(self) -> None:
        if self.ttl_seconds is not None:
            if self.lease is not None or self.keep_lease:
                raise ValueError("a key has one lease: give only one of lease, keep_lease and ttl_seconds")
            checked_seconds("ttl_seconds", self.ttl_seconds)

    def to_message(self) -> rpc_pb2.RequestOp:
        """Return the put as etcd's API has it."""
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
        """Return the delete as etcd's API has it."""
        return rpc_pb2.RequestOp(request_delete_range=rpc_pb2.DeleteRangeRequest(key=as_bytes(self.key)))


Write = Put | Delete


def queue_key(name: str, lease_id: int) -> str:
    """Return the key of a client that has a lock, or waits for it."""
    return f"{name}/{lease_id:x}"


def entry_of(pair: kv_pb2.KeyValue) -> Entry:
    """Return a key as users get it."""
    return Entry(key_text(pair.key), pair.value, pair.mod_revision, pair.create_revision, pair.lease)


def change_of(event: kv_pb2.Event) -> Change:
    """Return a change as users get it."""
    pair = event.kv
    entry = None if event.type == kv_pb2.Event.DELETE else entry_of(pair)
    return Change(key_text(pair.key), entry, pair.mod_revision)


def lease_status(response: rpc_pb2.LeaseTimeToLiveResponse) -> LeaseStatus:
    """Return a lease as users get it."""
    return LeaseStatus(response.ID, response.grantedTTL, response.TTL, tuple(map(key_text, response.keys)))


def checked_writes(writes: Sequence[Write]) -> Sequence[Write]:
    """Return `writes`. Raise `TypeError` if one of them is something else."""
    for write in writes:
        if not isinstance(write, Write):
            raise TypeError(f"expected Put or Delete, not {type(write).__name__}: pass a list as transaction(*writes)")
    return writes


def transaction_of(writes: Sequence[Write], when: Sequence[Condition]) -> rpc_pb2.TxnRequest:
    """Return the request that does all of `writes` if all of `when` hold, and else reads the keys of these."""
    reads = (rpc_pb2.RequestOp(request_range=rpc_pb2.RangeRequest(key=as_bytes(each.key))) for each in when)
    return rpc_pb2.TxnRequest(
        compare=[each.to_message() for each in when],
        success=[each.to_message() for each in checked_writes(writes)],
        failure=reads,
    )


def revision_of(response: rpc_pb2.TxnResponse, when: Sequence[Condition]) -> int:
    """Return the revision that a transaction made. Raises `Conflict` if it did nothing."""
    if response.succeeded:
        return response.header.revision
    found = {}
    for condition, read in zip(when, response.responses, strict=True):
        pairs = read.response_range.kvs
        found[key_text(as_bytes(condition.key))] = entry_of(pairs[0]) if pairs else None
    raise Conflict(found)
