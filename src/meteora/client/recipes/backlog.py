"""The search for the oldest free jobs of a queue, on asyncio.

A node must pass over all keys to sort them by age. So a client remembers the oldest jobs of a long queue, and only asks
which of them are left. That keeps the order, because any job that it does not know is younger.
"""

import asyncio
from collections.abc import Iterator
from contextlib import nullcontext, suppress
from itertools import islice
from math import inf
from operator import attrgetter
from typing import Final, NamedTuple
from urllib.parse import quote

from meteora.client.aio.calls import AsyncCalls
from meteora.client.aio.reader import LONG_TIMEOUTS
from meteora.client.core.arguments import as_bytes, key_text
from meteora.client.core.etcd_methods import READ_TRANSACTION
from meteora.client.core.retry import TURN_SECONDS
from meteora.client.errors import HistoryGone
from meteora.client.recipes.internal_keys import CLAIMS_FOLDER, is_internal, is_queued, may_be_queued
from meteora.client.recipes.watch import watching
from meteora.client.users import end_of_prefix
from meteora.pb.etcd import rpc_pb2

PAGE_KEYS: Final = 500
"""Jobs that a client reads at first. It sorts a queue that is no longer by itself."""

MAX_SORTED_KEYS: Final = 100_000
"""Jobs that a node is asked to sort. In a longer queue, the first keys by name go first."""

REMEMBERED_PART: Final = 10
"""A client remembers a tenth of a long queue."""

REMEMBERED_QUEUES: Final = 64

FIRST_CHECKED_KEYS: Final = 12
MAX_CHECKED_KEYS: Final = 127
"""Remembered jobs that one transaction checks. Their number doubles while all of them are gone."""

CANDIDATES: Final = 8
"""Free jobs that a client tries in one transaction, because other clients want the oldest one, too."""


class Candidate(NamedTuple):
    """A job that was free."""

    key: bytes
    created: int
    lock_name: str


class Backlog:
    """The jobs under a prefix in the order of their creation, and the claims on them."""

    def __init__(self, calls: AsyncCalls, prefix: bytes) -> None:
        self._calls = calls
        self._prefix = prefix
        self._folder = prefix + CLAIMS_FOLDER.encode()
        # The escaped names of jobs begin at "%", after the records.
        self._claims_range = self._folder + b"%", end_of_prefix(self._folder)
        self._jobs: dict[bytes, Candidate] = {}
        self._claims: set[bytes] = set()
        self.is_known = False
        """Whether the cluster has answered."""

    async def oldest(self, waits_until: float) -> list[Candidate]:
        """Return the oldest free jobs. Wait if there are none, and raise `TimeoutError` at that time of the clock."""
        if free := await self._check_remembered():
            return free
        # One task lists a long queue for all. Tasks that are about to wait for a short one need not take turns.
        backlogs = self._calls.pool.backlogs
        async with self._calls.pool.turn(self._folder, TURN_SECONDS) if self._prefix in backlogs else nullcontext():
            is_renewed = backlogs.get(self._prefix, self._jobs) is not self._jobs
            if is_renewed and (free := await self._check_remembered()):
                return free
            revision = await self._list()
        while True:
            with suppress(HistoryGone):
                return await self._candidates() or await self._wait(revision, waits_until - self._calls.clock())
            revision = await self._list()

    def _free(self) -> Iterator[Candidate]:
        claimed = {key_text(key).rpartition("/")[0] for key in self._claims}
        return (job for job in self._jobs.values() if job.lock_name not in claimed)

    async def _candidates(self) -> list[Candidate]:
        """Return the first free jobs. etcd 3.7 lists keys without their leases, so keys of locks can be among them."""
        while True:
            free = list(islice(self._free(), CANDIDATES))
            names = {job.key: key_text(job.key[len(self._prefix) :]) for job in free}
            doubtful = [key for key, name in names.items() if may_be_queued(name)]
            if not doubtful:
                return free
            _, reads = await self._read(*map(_key_with_lease, doubtful))
            jobs = {pair.key for read in reads for pair in read.kvs if not is_queued(names[pair.key], pair.lease)}
            if len(jobs) == len(doubtful):
                return free
            for key in set(doubtful) - jobs:
                self._jobs.pop(key, None)

    async def _check_remembered(self) -> list[Candidate]:
        """Return the oldest remembered jobs that are there and free, and forget those that are gone."""
        self._jobs = self._calls.pool.backlogs.get(self._prefix, {})
        count = FIRST_CHECKED_KEYS
        while True:
            # The first read comes before the claims are known, and so takes the oldest jobs as they are.
            jobs = list(islice(self._jobs.values() if count == FIRST_CHECKED_KEYS else self._free(), count))
            if not jobs:
                return []
            _, (claims, *reads) = await self._read(_keys(*self._claims_range), *(_keys(job.key) for job in jobs))
            self._claims = {pair.key for pair in claims.kvs}
            for job, read in zip(jobs, reads, strict=True):
                if not read.kvs or read.kvs[0].create_revision != job.created:
                    self._jobs.pop(job.key, None)
            # The claim itself checks the further candidates.
            if (free := await self._candidates()) and free[0] in jobs:
                return free
            count = min(2 * count, MAX_CHECKED_KEYS)

    async def _list(self) -> int:
        """Read the oldest jobs until a free one is among them, or all of them. Return their revision."""
        ranges = (self._prefix or b"\x00", self._folder), (end_of_prefix(self._folder), end_of_prefix(self._prefix))
        limit, by_age = PAGE_KEYS, False
        while True:
            reads = (_keys(*each, limit=limit, by_age=by_age) for each in ranges)
            revision, (claims, *pages) = await self._read(_keys(*self._claims_range), *reads, is_long=by_age)
            is_whole, count = not any(page.more for page in pages), sum(page.count for page in pages)
            if not (is_whole or by_age) and count <= MAX_SORTED_KEYS:
                limit, by_age = max(limit, count // REMEMBERED_PART), True
                continue
            self._claims, self._jobs = {pair.key for pair in claims.kvs}, {}
            complete_until = min((page.kvs[-1].create_revision for page in pages if page.more and by_age), default=inf)
            for pair in sorted((pair for page in pages for pair in page.kvs), key=attrgetter("create_revision")):
                if pair.create_revision <= complete_until:
                    self._add(pair.key, pair.create_revision, pair.lease)
            if is_whole or await self._candidates():
                self._remember(is_long=not is_whole)
                return revision
            limit *= 4

    def _remember(self, *, is_long: bool) -> None:
        backlogs = self._calls.pool.backlogs
        backlogs.pop(self._prefix, None)
        if is_long:
            backlogs[self._prefix] = self._jobs
        if len(backlogs) > REMEMBERED_QUEUES:
            del backlogs[next(iter(backlogs))]

    async def _wait(self, revision: int, seconds: float) -> list[Candidate]:
        """Follow the queue from a revision at which all of it is known, until a job is free."""
        if seconds <= 0:
            raise TimeoutError
        async with (
            asyncio.timeout(None if seconds == inf else seconds),
            watching(self._calls, prefix=self._prefix, after=revision) as changes,
        ):
            while not (free := await self._candidates()):
                change = await anext(changes)
                key = as_bytes(change.key)
                if change.entry is None:
                    self._claims.discard(key)
                    self._jobs.pop(key, None)
                elif not key.startswith(self._folder):
                    self._add(key, change.entry.created, change.entry.lease_id)
                elif key >= self._claims_range[0]:
                    self._claims.add(key)
        return free

    def _add(self, key: bytes, created: int, lease_id: int) -> None:
        name = key[len(self._prefix) :]
        if not (is_internal(key_text(name)) or is_queued(key_text(name), lease_id)):
            # The names of locks must not contain one another, and those of jobs may.
            self._jobs[key] = Candidate(key, created, key_text(self._folder) + quote(name, safe=""))

    async def _read(self, *reads: rpc_pb2.RequestOp, is_long: bool = False) -> tuple[int, list[rpc_pb2.RangeResponse]]:
        seconds = self._calls.timeout_seconds * (LONG_TIMEOUTS if is_long else 1)
        response = await self._calls.ask(READ_TRANSACTION, rpc_pb2.TxnRequest(success=reads), seconds)
        self.is_known = True
        return response.header.revision, [each.response_range for each in response.responses]


def _keys(key: bytes, end: bytes = b"", *, limit: int = 0, by_age: bool = False) -> rpc_pb2.RequestOp:
    read = rpc_pb2.RangeRequest(key=key, range_end=end, limit=limit, keys_only=True)
    if by_age:
        read.sort_order, read.sort_target = read.ASCEND, read.CREATE
    return rpc_pb2.RequestOp(request_range=read)


def _key_with_lease(key: bytes) -> rpc_pb2.RequestOp:
    # To sort by value, etcd 3.7 reads the whole pair. It still sends no value.
    read = rpc_pb2.RangeRequest(key=key, keys_only=True, sort_target=rpc_pb2.RangeRequest.VALUE)
    return rpc_pb2.RequestOp(request_range=read)
