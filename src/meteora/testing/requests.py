"""Random etcd API requests on a few adjacent keys."""

from collections import deque
from collections.abc import Sequence
from random import Random
from typing import Final

from meteora.pb.etcd import rpc_pb2
from meteora.server.requests.etcd_errors import EtcdError
from meteora.server.services.etcd.requests import transaction_of

KEYS: Final = (b"a", b"a\x00", b"a\x00\xff", b"ab", b"b", b"b\xff", b"c")
ENDS: Final = (b"", b"", b"a\x01", b"b", b"c", b"d")
"""Choices for a range end. They all sort before the keys of other workloads."""

ALL: Final = b"\x00"
"""The range end that means "no upper bound". As both key and range end, it selects all keys."""

LEASES: Final = 3
"""Number of recent leases that a client keeps using."""

PADDING_BYTES: Final = (0, 0, 0, 100, 3_000)
"""Choices for a value's padding in bytes."""

_TARGETS: Final = {
    "version": rpc_pb2.Compare.VERSION,
    "create_revision": rpc_pb2.Compare.CREATE,
    "mod_revision": rpc_pb2.Compare.MOD,
    "lease": rpc_pb2.Compare.LEASE,
    "value": rpc_pb2.Compare.VALUE,
}


class Requests:
    """The request generator of one client. It never repeats a non-empty put value."""

    def __init__(self, random: Random, name: str) -> None:
        self._random = random
        self._name = name
        self._values = 0
        self.leases: deque[int] = deque(maxlen=LEASES)
        """Leases to attach keys to. Some may no longer exist."""

    def _value(self) -> bytes:
        self._values += 1
        return b"%b.%d." % (self._name.encode(), self._values) + b"." * self._random.choice(PADDING_BYTES)

    def _is_rare(self) -> bool:
        return self._random.random() < 0.1

    def put(self, key: bytes = b"", *, is_plain: bool = False) -> rpc_pb2.PutRequest:
        """Return a put of `key` or a random key. `is_plain` rules out `ignore_value` and `ignore_lease`."""
        keeps_value, keeps_lease = (False, False) if is_plain else (self._is_rare(), self._is_rare())
        has_lease = self.leases and not keeps_lease and self._random.random() < 0.4
        return rpc_pb2.PutRequest(
            key=key or self._random.choice(KEYS),
            value=b"" if keeps_value else self._value(),
            lease=self._random.choice(self.leases) if has_lease else 0,
            prev_kv=self._random.random() < 0.5,
            ignore_value=keeps_value,
            ignore_lease=keeps_lease,
        )

    def delete(self, key: bytes = b"") -> rpc_pb2.DeleteRangeRequest:
        """Return a delete that starts at `key` or at a random key."""
        key, end = key or self._random.choice(KEYS), self._random.choice(ENDS)
        return rpc_pb2.DeleteRangeRequest(key=key, range_end=end, prev_kv=self._random.random() < 0.5)

    def read(self, revisions: Sequence[int]) -> rpc_pb2.RangeRequest:
        """Return a range request at the latest revision or at one of `revisions`."""
        choose = self._random.choice
        filters = ("min_mod_revision", "max_mod_revision", "min_create_revision", "max_create_revision")
        request = rpc_pb2.RangeRequest(
            key=choose(KEYS),
            range_end=choose((*ENDS, ALL)),
            revision=choose(revisions) if revisions and self._random.random() < 0.4 else 0,
            limit=choose((0, 0, 1, 2, 4)),
            sort_target=choose(rpc_pb2.RangeRequest.SortTarget.keys()),
            sort_order=choose(rpc_pb2.RangeRequest.SortOrder.keys()),
            serializable=self._random.random() < 0.3,
            keys_only=self._is_rare(),
            count_only=self._is_rare(),
        )
        if revisions and self._is_rare():
            setattr(request, choose(filters), choose(revisions))
        return request

    def transaction(self, revisions: Sequence[int]) -> rpc_pb2.TxnRequest:
        """Return a random transaction that passes the server's validation."""
        while True:
            unchanged = self._random.sample(KEYS, len(KEYS))
            request = self._transaction(revisions, unchanged, depth=2)
            try:
                transaction_of(request.SerializeToString())
            except EtcdError:
                continue
            return request

    def _transaction(self, revisions: Sequence[int], unchanged: list[bytes], depth: int) -> rpc_pb2.TxnRequest:
        counts = [self._random.choice((0, 1, 2)), self._random.randrange(4), self._random.randrange(4)]
        return rpc_pb2.TxnRequest(
            compare=[self._compare(revisions, unchanged) for _ in range(counts[0])],
            success=[self._operation(revisions, unchanged, depth) for _ in range(counts[1])],
            failure=[self._operation(revisions, unchanged, depth) for _ in range(counts[2])],
        )

    def _compare(self, revisions: Sequence[int], unchanged: Sequence[bytes]) -> rpc_pb2.Compare:
        """Return a compare, preferably on a key that an earlier operation of the request may change."""
        choose = self._random.choice
        target = choose(("version", "create_revision", "mod_revision", "lease", "value"))
        numbers = {"version": (0, 1, 2), "lease": (0, *self.leases)}.get(target, (0, *revisions))
        compare = rpc_pb2.Compare(
            key=choose([key for key in KEYS if key not in unchanged] or KEYS),
            range_end=b"" if self._random.random() < 0.7 else choose(ENDS),
            target=_TARGETS[target],
            result=choose(rpc_pb2.Compare.CompareResult.keys()),
        )
        setattr(compare, target, self._name.encode() if target == "value" else choose(numbers))
        return compare

    def _operation(self, revisions: Sequence[int], unchanged: list[bytes], depth: int) -> rpc_pb2.RequestOp:
        kind = self._random.choice(("put", "put", "delete", "read", "transaction"))
        if kind == "put" and unchanged:
            return rpc_pb2.RequestOp(request_put=self.put(unchanged.pop()))
        if kind == "delete" and unchanged:
            return rpc_pb2.RequestOp(request_delete_range=self.delete(unchanged.pop()))
        if kind == "transaction" and depth:
            return rpc_pb2.RequestOp(request_txn=self._transaction(revisions, unchanged, depth - 1))
        return rpc_pb2.RequestOp(request_range=self.read(revisions))
