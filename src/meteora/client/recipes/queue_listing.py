"""Listing a queue's job locks and oldest jobs. Sorting by age makes the node scan all jobs in the queue."""

import asyncio
from collections.abc import Callable
from math import inf
from operator import attrgetter
from typing import Final

from meteora.client.aio.calls import AsyncCalls
from meteora.client.aio.reader import SCAN_TIMEOUT_FACTOR
from meteora.client.core.etcd_methods import READ_TRANSACTION
from meteora.client.core.prefixes import Prefix
from meteora.client.entries import entry_of
from meteora.client.recipes.internal_keys import CLAIMS_FOLDER, FIRST_CLAIM, may_be_queued
from meteora.client.recipes.queue_state import QueueState
from meteora.client.users import end_of_prefix
from meteora.pb.etcd import kv_pb2, rpc_pb2

PAGE_KEYS: Final = 500
"""Key limit for each job range in the first read. If all jobs fit, the client sorts them locally."""

MAX_SORTED_KEYS: Final = 100_000
"""Job count above which a listing stays in key order instead of asking the node to sort by age."""

CACHED_SHARE_DIVISOR: Final = 10
"""Divisor for the fraction of a long queue's jobs that the first sorted read requests."""

MAX_READS: Final = 127
"""Maximum reads per transaction when looking up lease ids."""

STEP_KEYS: Final = 1_000
"""Keys to process before yielding to the event loop."""


async def list_queue(
    calls: AsyncCalls, prefix: Prefix, is_enough: Callable[[QueueState], object]
) -> tuple[QueueState, int]:
    """Read jobs until `is_enough` is satisfied or none remain. Return the state and its revision.

    A partial result holds the oldest jobs, unless the queue exceeds `MAX_SORTED_KEYS`.
    """
    folder = prefix.key(CLAIMS_FOLDER)
    read_claims = rpc_pb2.RangeRequest(key=folder + FIRST_CLAIM.encode(), range_end=end_of_prefix(folder))
    ranges = (prefix.first_key, folder), (end_of_prefix(folder), prefix.end)
    limit, by_age = PAGE_KEYS, False
    while True:
        reads = (_keys(*each, limit=limit, by_age=by_age) for each in ranges)
        revision, (claims, *pages) = await _read(calls, read_claims, *reads, is_long=by_age)
        is_whole, count = not any(page.more for page in pages), sum(page.count for page in pages)
        if not (is_whole or by_age) and count <= MAX_SORTED_KEYS:
            limit, by_age = claims.count + max(limit, count // CACHED_SHARE_DIVISOR), True
            continue
        complete_until = min((page.kvs[-1].create_revision for page in pages if page.more and by_age), default=inf)
        jobs = [pair for page in pages for pair in page.kvs if pair.create_revision <= complete_until]
        if calls.routes.etcd_id:
            jobs = await _with_leases(calls, prefix, jobs)
        state = QueueState(prefix, is_whole=is_whole)
        for number, pair in enumerate([*claims.kvs, *sorted(jobs, key=attrgetter("create_revision"))], 1):
            state.add(entry_of(pair))
            if number % STEP_KEYS == 0:
                await asyncio.sleep(0)
        if is_whole or is_enough(state):
            return state, revision
        limit = claims.count + 4 * limit


async def _with_leases(calls: AsyncCalls, prefix: Prefix, pairs: list[kv_pb2.KeyValue]) -> list[kv_pb2.KeyValue]:
    """Fill in the lease ids of possible lock keys, and drop deleted ones. etcd 3.7 keys-only reads omit leases."""
    by_key = {pair.key: pair for pair in pairs}
    doubtful = [pair for pair in pairs if not pair.lease and may_be_queued(prefix.name(pair.key))]
    for first in range(0, len(doubtful), MAX_READS):
        some = doubtful[first : first + MAX_READS]
        # Sorting by value makes etcd 3.7 load the whole key-value pair, though it still omits the value.
        reads = (rpc_pb2.RangeRequest(key=pair.key, keys_only=True, sort_target="VALUE") for pair in some)
        for pair, read in zip(some, (await _read(calls, *reads))[1], strict=True):
            if read.kvs:
                pair.lease = read.kvs[0].lease
            else:
                del by_key[pair.key]
    return list(by_key.values())


async def _read(
    calls: AsyncCalls, *reads: rpc_pb2.RangeRequest, is_long: bool = False
) -> tuple[int, list[rpc_pb2.RangeResponse]]:
    request = rpc_pb2.TxnRequest(success=[rpc_pb2.RequestOp(request_range=read) for read in reads])
    response = await calls.ask(
        READ_TRANSACTION, request, calls.timeout_seconds * (SCAN_TIMEOUT_FACTOR if is_long else 1)
    )
    return response.header.revision, [each.response_range for each in response.responses]


def _keys(key: bytes, end: bytes, *, limit: int, by_age: bool) -> rpc_pb2.RangeRequest:
    read = rpc_pb2.RangeRequest(key=key, range_end=end, limit=limit, keys_only=True)
    if by_age:
        read.sort_order, read.sort_target = read.ASCEND, read.CREATE
    return read
