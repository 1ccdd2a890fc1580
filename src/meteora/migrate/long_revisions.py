"""Replay of a revision that has too many events for one request.

Such a revision usually comes from one small request: range deletes or a lease revocation. The copy holds the keys as
they were before that revision. From them, this module tries to derive a request that produces the same events, which
keeps the revision atomic in the copy.
"""

from collections.abc import Sequence
from itertools import groupby
from typing import Final

from meteora.client.core.etcd_methods import RANGE, TRANSACTION
from meteora.client.users import end_of_prefix
from meteora.config import MAX_KEY_BYTES
from meteora.errors import ChangeRefused
from meteora.migrate.etcd_store import EtcdStore
from meteora.migrate.leases import CopiedLeases
from meteora.pb.etcd import kv_pb2, rpc_pb2

TXN_OPERATIONS: Final = 128
"""Maximum operations per transaction: the default limit of both Meteora and etcd."""

PAGE_KEYS: Final = 500
"""Page size for comparing the copy's keys with the deleted keys."""


async def replay_as_one_request(copy: EtcdStore, leases: CopiedLeases, events: Sequence[kv_pb2.Event]) -> bool:
    """Replay one revision on Meteora. Return False, changing nothing, if no equivalent single request is found."""
    revision = events[0].kv.mod_revision
    first = await copy.ask(RANGE, rpc_pb2.RangeRequest(key=events[0].kv.key, keys_only=True))
    ensure_revision(first.header.revision, revision - 1)
    lease = first.kvs[0].lease if first.kvs else 0
    if operations := await _operations(copy, events):
        await copy.ask(TRANSACTION, rpc_pb2.TxnRequest(success=operations))
    elif lease and all(map(is_delete, events)) and await leases.keys(lease) == [each.kv.key for each in events]:
        await leases.revoke(lease)
    else:
        return False
    ensure_revision(await copy.revision(), revision)
    return True


def is_delete(event: kv_pb2.Event) -> bool:
    """Return whether an event deletes its key."""
    return event.type == kv_pb2.Event.DELETE


def put_of(pair: kv_pb2.KeyValue) -> rpc_pb2.RequestOp:
    """Return the operation that puts a key with its lease."""
    return rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=pair.key, value=pair.value, lease=pair.lease))


def delete_of(key: bytes, end: bytes = b"") -> rpc_pb2.RequestOp:
    """Return the operation that deletes a key or a range."""
    return rpc_pb2.RequestOp(request_delete_range=rpc_pb2.DeleteRangeRequest(key=key, range_end=end))


def ensure_revision(found: int, expected: int) -> None:
    """Raise `ChangeRefused` unless the copy is at the expected revision."""
    if found != expected:
        raise ChangeRefused(f"the cluster is at revision {found}, not {expected}: no other program may write to it")


async def _operations(copy: EtcdStore, events: Sequence[kv_pb2.Event]) -> list[rpc_pb2.RequestOp]:
    """Return transaction operations that produce these events in order, or an empty list if too many are needed."""
    operations: list[rpc_pb2.RequestOp] = []
    put_keys = [each.kv.key for each in events if not is_delete(each)]
    for are_deletes, group in groupby(events, is_delete):
        if not are_deletes:
            operations += (put_of(each.kv) for each in group)
            continue
        keys, begin = [each.kv.key for each in group], 0
        while begin < len(keys) and len(operations) <= TXN_OPERATIONS:
            # A transaction can't put a key into a range that it deletes.
            next_put = min((each for each in put_keys if each > keys[begin]), default=None)
            last = await _last_of_range(copy, keys, begin, next_put)
            operations.append(delete_of(keys[begin], _after(keys[last])))
            begin = last + 1
    return operations if len(operations) <= TXN_OPERATIONS else []


async def _last_of_range(copy: EtcdStore, keys: Sequence[bytes], last: int, bound: bytes | None) -> int:
    """Return the last index of the run of `keys`, from `last`, that is contiguous in the copy and below `bound`."""
    while len(page := keys[last : last + PAGE_KEYS]) > 1:
        request = rpc_pb2.RangeRequest(key=page[0], range_end=_after(max(page)), limit=len(page), keys_only=True)
        found = [each.key for each in (await copy.ask(RANGE, request)).kvs]
        for index, key in enumerate(page[1:], 1):
            if found[index : index + 1] != [key] or (bound is not None and key > bound):
                return last
            last += 1
    return last


def _after(key: bytes) -> bytes:
    """Return the next possible key within Meteora's key length limit."""
    return key + b"\x00" if len(key) < MAX_KEY_BYTES else end_of_prefix(key)
