"""Seeded data that can't be compressed, written and compared through etcd's API."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from random import Random
from typing import Any

import grpc

from meteora.pb.etcd import rpc_pb2 as pb
from meteora.pb.etcd.kv_pb2 import KeyValue
from meteora.pb.etcd.rpc_pb2_grpc import KVStub, LeaseStub
from tests.cluster.processes import CHANNEL_OPTIONS
from tests.scale.run import CheckFailed, Run

MAX_VALUE_BYTES = 8_000
BATCH_KEYS = 120
PAGE_KEYS = 400
"""Keys in one response, which stays below gRPC's limit of 4 MiB."""

LEASES = 5
"""New leases of each fill."""
LEASE_SECONDS = 1_000_000

CALL_SECONDS = 120.0
TRANSIENT = (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED)


class Data:
    """The expected content of a store, computed from the writes and never from the store's answers."""

    def __init__(self, run: Run, seed: int) -> None:
        self.revision = 1
        self._run = run
        self._random = Random(seed)
        self._hashes: dict[bytes, int] = {}
        """A hash of all fields of each key."""
        self._leases: dict[int, set[bytes]] = {}
        self._last_batch: list[KeyValue] = []

    def __str__(self) -> str:
        return f"{len(self._hashes):,} keys, {len(self._leases)} leases, revision {self.revision:,}"

    def fill(self, address: str, size_bytes: int) -> None:
        """Add leases, and keys in random order whose values have this size together."""
        with _connected(address) as (kv, leases):
            for _ in range(LEASES):
                self._grant(leases)
            while size_bytes > 0:
                self._call(kv.Txn, self._next_transaction())
                size_bytes -= sum(len(pair.value) for pair in self._last_batch[1:])  # The next one deletes the first.

    def verify(self, address: str, *, is_restored: bool = False) -> None:
        """Compare the revision, the keys and the leases of one member. A restore must raise the revision."""
        with _connected(address) as (kv, leases):
            # After this linearizable read, the member's own state has every write.
            revision = self._call(kv.Range, pb.RangeRequest(key=b"\0")).header.revision
            self._verify_keys(kv)
            self._verify_leases(leases)
        if not (revision > self.revision if is_restored else revision == self.revision):
            raise CheckFailed(f"the revision is {revision}, and that of the last write was {self.revision}")

    def _grant(self, leases: LeaseStub) -> None:
        lease = len(self._leases) + 1
        self._leases[lease] = set()
        try:
            self._call(leases.LeaseGrant, pb.LeaseGrantRequest(ID=lease, TTL=LEASE_SECONDS + lease))
        except grpc.RpcError as error:
            if "already exists" not in error.details():  # The answer to a retry.
                raise

    def _next_transaction(self) -> pb.TxnRequest:
        """Add a batch of keys. Of the batch before, delete one key, and give one a new value and a lease."""
        self.revision += 1
        keys = [b"data/%032x" % self._random.getrandbits(128) for _ in range(BATCH_KEYS)]
        batch = [KeyValue(key=key, create_revision=self.revision) for key in keys]
        # The compare makes a retry harmless, even one that arrives after later transactions.
        request = pb.TxnRequest(compare=[pb.Compare(key=keys[-1], target="VERSION", result="EQUAL", version=0)])
        if self._last_batch:
            deleted, changed = self._last_batch[:2]
            request.success.add().request_delete_range.key = deleted.key
            del self._hashes[deleted.key]
            changed.lease = self._random.choice(list(self._leases))
            self._leases[changed.lease].add(changed.key)
            self._put(request, changed)
        for pair in batch:
            self._put(request, pair)
        self._last_batch = batch
        return request

    def _put(self, request: pb.TxnRequest, pair: KeyValue) -> None:
        pair.value = self._random.randbytes(self._random.randrange(MAX_VALUE_BYTES))
        pair.mod_revision = self.revision
        pair.version += 1
        put = request.success.add().request_put
        put.key, put.value, put.lease = pair.key, pair.value, pair.lease
        self._hashes[pair.key] = _hash(pair)

    def _verify_keys(self, kv: KVStub) -> None:
        # The ranges cover all possible keys. With a limit instead, etcd would count all later keys for each page.
        keys = sorted(self._hashes)
        bounds = [b"\0", *keys[PAGE_KEYS::PAGE_KEYS], b"\0"]
        for page, first in enumerate(range(0, len(keys), PAGE_KEYS)):
            request = pb.RangeRequest(key=bounds[page], range_end=bounds[page + 1], serializable=True)
            found = [(pair.key, _hash(pair)) for pair in self._call(kv.Range, request).kvs]
            expected = [(key, self._hashes[key]) for key in keys[first : first + PAGE_KEYS]]
            if found != expected:
                wrong = sorted({key for key, _ in set(found) ^ set(expected)})
                raise CheckFailed(f"keys are missing, added, changed or out of order: {wrong[:5]}")

    def _verify_leases(self, leases: LeaseStub) -> None:
        listed = {each.ID for each in self._call(leases.LeaseLeases, pb.LeaseLeasesRequest()).leases}
        if wrong := listed ^ set(self._leases):
            raise CheckFailed(f"leases are missing or added: {sorted(wrong)}")
        for lease, keys in self._leases.items():
            found = self._call(leases.LeaseTimeToLive, pb.LeaseTimeToLiveRequest(ID=lease, keys=True))
            if (found.grantedTTL, set(found.keys)) != (LEASE_SECONDS + lease, keys):
                raise CheckFailed(f"lease {lease} has another time to live, or other keys")

    def wait_until_served(self, address: str) -> None:
        """Wait until a member answers a linearizable read."""
        with _connected(address) as (kv, _):
            self._call(kv.Range, pb.RangeRequest(key=b"\0"))

    def _call(self, method: Callable[..., Any], request: object) -> Any:
        """Return the answer. Retry after an election or a timeout, which a busy machine can cause."""
        answers = []

        def has_answered() -> bool:
            try:
                answers.append(method(request, timeout=CALL_SECONDS))
            except grpc.RpcError as error:
                # etcd reports some of its own timeouts as UNKNOWN.
                if error.code() not in TRANSIENT and "deadline exceeded" not in error.details():
                    raise
            return bool(answers)

        self._run.wait_until(has_answered, f"the store answers a {type(request).__name__}")
        return answers[0]


@contextmanager
def _connected(address: str) -> Iterator[tuple[KVStub, LeaseStub]]:
    with grpc.insecure_channel(address, (*CHANNEL_OPTIONS, ("grpc.max_reconnect_backoff_ms", 500))) as channel:
        yield KVStub(channel), LeaseStub(channel)


def _hash(pair: KeyValue) -> int:
    return hash((pair.value, pair.create_revision, pair.mod_revision, pair.version, pair.lease))
