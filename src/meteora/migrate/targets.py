"""Copy targets. A Meteora target preserves the source's revisions, whereas an etcd target assigns its own."""

from abc import abstractmethod
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from itertools import groupby
from typing import Final, Protocol, TypeVar

from google.protobuf.message import Message

from meteora.client.core.etcd_methods import COPY, RANGE, TRANSACTION
from meteora.config import MAX_KEY_BYTES
from meteora.errors import ChangeRefused, InvalidRequest
from meteora.migrate.etcd_store import ALL, EtcdStore, named
from meteora.migrate.leases import CopiedLeases, for_each
from meteora.migrate.long_revisions import TXN_OPERATIONS, delete_of, is_delete, put_of, replay_as_one_request
from meteora.pb.etcd import copy_pb2, kv_pb2, rpc_pb2

REQUEST_BYTES: Final = 1 << 20
"""Maximum bytes of keys and values per request, unless a single pair or revision is larger."""

REQUEST_ITEMS: Final = 500
"""Maximum keys or events per request, unless a single revision has more."""

MAX_TRANSACTIONS: Final = 8
"""Maximum concurrent transactions sent to etcd, each with different keys."""

_REPEATABLE: Final = replace(TRANSACTION, is_idempotent=lambda _: True)
"""A retryable transaction. The copier is the only writer, and its final comparison would detect a late write."""

_Item = TypeVar("_Item", bound=Message)


class CopyTarget(Protocol):
    """The destination of a copy."""

    keeps_revisions: bool
    """Whether the target preserves the source's revisions."""

    @abstractmethod
    async def store_keys(self, revision: int, keys: Sequence[kv_pb2.KeyValue]) -> None:
        """Store one page of the keys at `revision`. Some keys may be deferred until `end_keys`."""

    @abstractmethod
    async def end_keys(self, revision: int) -> None:
        """Finish the initial copy after the last page."""

    @abstractmethod
    async def replay_events(self, events: Sequence[kv_pb2.Event], leases: CopiedLeases) -> None:
        """Replay one batch from `in_parts`, which contains only complete revisions."""


def in_parts(
    items: Iterable[Sequence[_Item]], max_items: int = REQUEST_ITEMS, max_bytes: int = REQUEST_BYTES
) -> Iterator[list[_Item]]:
    """Combine sequences into batches within the limits. An oversized sequence is not split, but yielded alone."""
    part: list[_Item] = []
    size_bytes = 0
    for each in items:
        each_bytes = sum(item.ByteSize() for item in each)
        if part and (size_bytes + each_bytes > max_bytes or len(part) + len(each) > max_items):
            yield part
            part, size_bytes = [], 0
        part += each
        size_bytes += each_bytes
    if part:
        yield part


def by_revision(events: Iterable[kv_pb2.Event]) -> Iterator[list[kv_pb2.Event]]:
    """Group events by revision."""
    return (list(each) for _, each in groupby(events, lambda event: event.kv.mod_revision))


class MeteoraTarget(CopyTarget):
    """A new Meteora cluster. It has the same revisions as the source."""

    keeps_revisions = True

    def __init__(self, store: EtcdStore) -> None:
        self._store = store

    async def store_keys(self, revision: int, keys: Sequence[kv_pb2.KeyValue]) -> None:
        """Store one page of keys, preserving their revisions."""
        for part in in_parts([each] for each in keys):
            _ensure_short(part)
            with _reporting_largest(part):
                await self._store.ask(COPY, copy_pb2.CopyReq(revision=revision, keys=part))

    async def end_keys(self, revision: int) -> None:
        """Set the revision, which is needed even if the source has no keys."""
        await self._store.ask(COPY, copy_pb2.CopyReq(revision=revision))

    async def replay_events(self, events: Sequence[kv_pb2.Event], leases: CopiedLeases) -> None:
        """Replay the events, preserving their revisions."""
        _ensure_short(each.kv for each in events)
        events = [each for revision in by_revision(events) for each in _one_event_per_key(revision)]
        lengths = [len(each.kv.key) for each in events if is_delete(each)]
        is_long = len(lengths) > REQUEST_ITEMS or sum(lengths) > REQUEST_BYTES
        with _reporting_largest(each.kv for each in events):
            if not (is_long and await replay_as_one_request(self._store, leases, events)):
                await self._store.ask(COPY, copy_pb2.CopyReq(events=events))


class EtcdTarget(CopyTarget):
    """An empty etcd cluster. It assigns its own revisions."""

    keeps_revisions = False

    def __init__(self, store: EtcdStore) -> None:
        self._store = store
        self._leased: list[kv_pb2.KeyValue] = []
        """Keys with leases. They are written last, in creation order, because lock waiters queue in that order."""

    async def ensure_empty(self) -> None:
        """Raise `ChangeRefused` if there are keys: the copy would mix with them."""
        found = await self._store.ask(RANGE, rpc_pb2.RangeRequest(key=ALL, range_end=ALL, count_only=True))
        if found.count:
            raise ChangeRefused(f"the target etcd has {found.count} keys: delete them first, or use a new etcd")

    async def store_keys(self, revision: int, keys: Sequence[kv_pb2.KeyValue]) -> None:  # noqa: ARG002
        """Put the keys that have no lease, several transactions at a time. Defer the rest until `end_keys`."""
        self._leased += (each for each in keys if each.lease)
        parts = in_parts(([each] for each in keys if not each.lease), TXN_OPERATIONS)
        await for_each(self._put, parts, MAX_TRANSACTIONS)

    async def end_keys(self, revision: int) -> None:  # noqa: ARG002
        """Put the keys with leases, in the order in which they were created."""
        leased, self._leased = sorted(self._leased, key=lambda each: each.create_revision), []
        for each in leased:
            await self._put([each])

    async def replay_events(self, events: Sequence[kv_pb2.Event], leases: CopiedLeases) -> None:  # noqa: ARG002
        """Replay the events. A revision that is too large for one transaction is split into several."""
        for revision in by_revision(events):
            for part in in_parts(([each] for each in revision), TXN_OPERATIONS):
                operations = (delete_of(each.kv.key) if is_delete(each) else put_of(each.kv) for each in part)
                with _reporting_largest(each.kv for each in part):
                    await self._store.ask(_REPEATABLE, rpc_pb2.TxnRequest(success=operations))

    async def _put(self, pairs: Sequence[kv_pb2.KeyValue]) -> None:
        with _reporting_largest(pairs):
            await self._store.ask(_REPEATABLE, rpc_pb2.TxnRequest(success=map(put_of, pairs)), MAX_TRANSACTIONS)


@contextmanager
def _reporting_largest(pairs: Iterable[kv_pb2.KeyValue]) -> Iterator[None]:
    """Add the request's largest key-value pair to an `InvalidRequest` error, such as an exceeded size limit."""
    try:
        yield
    except InvalidRequest as error:
        pair = max(pairs, key=lambda each: each.ByteSize())
        what = f"{named(pair.key)} of revision {pair.mod_revision}, with a value of {len(pair.value)} bytes"
        raise InvalidRequest(f"can't copy {what}: {error}") from None


def _ensure_short(pairs: Iterable[kv_pb2.KeyValue]) -> None:
    """Reject keys that exceed Meteora's key length limit."""
    for each in pairs:
        if len(each.key) > MAX_KEY_BYTES:
            raise InvalidRequest(f"can't copy {named(each.key)}: it has {len(each.key)} bytes, above {MAX_KEY_BYTES}")


def _one_event_per_key(revision: Iterable[kv_pb2.Event]) -> Iterable[kv_pb2.Event]:
    """Return the last event of each key. Raise `InvalidRequest` if a put follows another event for its key.

    etcd fails to reject some transactions that change a key twice.
    """
    events: dict[bytes, kv_pb2.Event] = {}
    for each in revision:
        key = each.kv.key
        if events.pop(key, None) is not None and not is_delete(each):
            # A single put would give the key a different version.
            raise InvalidRequest(f"can't copy {named(key)}: revision {each.kv.mod_revision} changes it twice")
        events[key] = each
    return events.values()
