"""The reader, which serves keyspace reads from the caches or on a thread.

A read is either a single-key lookup or a query, which is a function of a view and its revisions. The reader may run a
query several times, so a query must be safe to repeat. The paths, cheapest first, are:

1. On the event loop, from the caches. `CachedView` aborts the attempt on a cache miss.
2. On the shared read thread, where queries have a work limit of `BRIEF_STEPS`. Ranges read here may be cached, and the
   queued queries then retry the caches.
3. On the long-read thread, throttled. The other paths do not queue behind this thread. Identical range reads that were
   already queued may share the response.

Single-key lookups use only the first two paths, and the thread looks them up in batches. `Reader.answer` queues reads
fairly across clients.
"""

import sys
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from functools import partial
from typing import Any, Final, Protocol, TypeVar

from meteora.errors import NotApplied, RequestError
from meteora.fairness import Client, FairQueue
from meteora.state.database import StateDatabase
from meteora.state.keyspace.cache.ranges import RangeCache, Run
from meteora.state.keyspace.counts import Counts
from meteora.state.keyspace.lookup import values_of
from meteora.state.keyspace.ranges import Answer
from meteora.state.keyspace.records import Change
from meteora.state.keyspace.store import KeyspaceStore, Revisions
from meteora.state.keyspace.views import CachedView, DiskView, NotCached, QueryView
from meteora.state.records import APPLIED_KEY, USER_PREFIX, decode_revisions, viewed
from meteora.storage.rocks import Rocks
from meteora.storage.throttle import Abandoned

CACHED_READS_PER_ITERATION: Final = 4_096
"""Maximum reads that one `Reader.answer` call serves from the caches."""

CACHED_READ_SLICE_SECONDS = 0.005
"""Soft limit in seconds on serving a batch of queries from the caches before yielding to the event loop."""

BRIEF_STEPS: Final = 2_000
"""Work limit for a batch of queries on the shared thread, in `DiskView` steps (about one per record): a few
milliseconds and about 1.5 MB.
"""

SHARING_READS: Final = 256
"""Maximum long reads at the head of the queue that can share one response."""

ABANDONED: Final = "the node is shutting down, or its state is being replaced: retry, or use another node"

T = TypeVar("T")

KeyspaceQuery = Callable[[QueryView, Revisions], T]
Spawn = Callable[[Coroutine[Any, Any, None]], object]


class Result(Protocol):
    """The future of a read. It may time out or be cancelled before the reader completes it."""

    def done(self) -> bool: ...  # noqa: D102  these are the methods of asyncio's futures
    def set_result(self, result: Any, /) -> None: ...  # noqa: D102
    def set_exception(self, error: BaseException, /) -> None: ...  # noqa: D102
    def add_done_callback(self, callback: Callable[[Any], object], /) -> None: ...  # noqa: D102


class PendingRead:
    """A pending key lookup or query."""

    __slots__ = ("client", "deadline", "is_long", "key", "query", "result")

    def __init__(
        self, key: bytes, query: KeyspaceQuery[Any] | None, deadline: float, result: Result, client: Client = None
    ) -> None:
        self.client = client
        self.key = key
        self.query = query
        self.deadline = deadline
        """The deadline in seconds of event loop time."""
        self.result = result
        self.is_long = False
        """Whether the read has moved to the long-read thread."""


def claim_of(read: PendingRead) -> tuple[Client, int]:
    """Return the client and the cost of a read, for a `FairQueue`. The true cost is not known before it runs."""
    return read.client, 1


class _ReadQueue:
    """A fair queue of reads for one kind of thread work. The thread's own queue is not fair across clients."""

    def __init__(self, run: Callable[[list[PendingRead], Spawn], Awaitable[int]]) -> None:
        """Create the queue. `run` processes one or more reads from the front of a list and returns how many."""
        self._run = run
        self._queue = FairQueue(claim_of)

    def add(self, reads: list[PendingRead], at_once: int, spawn: Spawn) -> None:
        """Queue reads. A task drains the queue, up to `at_once` reads at a time."""
        if not self._queue.count:
            spawn(self._serve(at_once, spawn))
        self._queue.extend(reads)

    async def _serve(self, at_once: int, spawn: Spawn) -> None:
        while self._queue.count:
            count = await self._run(self._queue.in_order()[:at_once], spawn)
            self._queue.remove_first(count)


class Reader:
    """The caches and reader threads of one state machine. Call it only on the event loop."""

    def __init__(self, database: StateDatabase) -> None:
        self._database = database
        self._shared_thread = database.add_thread("kv reads")
        self._long_thread = database.add_thread("kv long reads")
        self._keys = _ReadQueue(self._look_up)
        self._queries = _ReadQueue(self._run_queries)
        self._long_queries = _ReadQueue(self._run_long)
        self._has_progressed = False
        self._spare_bytes: Callable[[], int] = lambda: sys.maxsize
        self._has_cached = False
        """Whether the last queries on the shared thread have found ranges to cache."""
        self._store: KeyspaceStore | None = None
        self._cached: CachedView
        self._counts = Counts()
        self.ranges = RangeCache()
        """The range cache. `KeyspaceStore.report_changes` keeps it up to date."""
        self.revisions: Revisions | None = None
        """The revisions that the caches reflect. None below feature level 2, and during a long write."""
        self.running: dict[PendingRead, None] = {}
        """The reads that are queued or running on a thread, including those past their deadline."""

    def follow(self, store: KeyspaceStore) -> None:
        """Switch to reading from `store`, with an empty range cache."""
        self._store, self.ranges = store, RangeCache()
        self._cached = CachedView(store.keyspace.versions, self.ranges, store.recent, self._counts, store.leases)

    def recent_changes(self, revision: int) -> list[Change] | None:
        """Return the changes from a revision on, if they are few and in memory; else None."""
        return None if self._store is None else self._store.recent.since(revision)

    def answer(self, reads: list[PendingRead], at_once: int, spawn: Spawn) -> list[PendingRead]:
        """Serve reads now or from tasks that `spawn` starts. Return the reads deferred to the next loop iteration.

        The shared thread gets up to `at_once` reads at a time. An unexpected error on a thread fails the task.
        """
        keys: list[PendingRead] = []
        queries: list[PendingRead] = []
        left: list[PendingRead] = []
        until = self._database.clock() + CACHED_READ_SLICE_SECONDS
        for count, read in enumerate(reads, start=1):
            if not (read.result.done() or (count <= CACHED_READS_PER_ITERATION and self._answer_from_caches(read))):
                self.running[read] = None
                (keys if read.query is None else queries).append(read)
            if read.query is not None and count < len(reads) and self._database.clock() >= until:
                left = reads[count:]
                break
        if queries:
            self._queries.add(queries, at_once, spawn)
        if keys:
            self._keys.add(keys, at_once, spawn)
        return left

    def _finish(self, reads: list[PendingRead], outcomes: Sequence[Any]) -> int:
        """Complete the first reads with their results or errors. Return how many."""
        for read, outcome in zip(reads, outcomes, strict=False):
            del self.running[read]
            if read.result.done():
                continue
            if isinstance(outcome, RequestError):
                read.result.set_exception(outcome)
            else:
                read.result.set_result(outcome)
        return len(outcomes)

    # 1. The caches

    def _answer_from_caches(self, read: PendingRead) -> bool:
        """Try to serve a read from the caches. A `RequestError` counts as a miss, so a thread repeats the read."""
        if self.revisions is None:
            return False
        try:
            read.result.set_result(self._cached.value(read.key) if read.query is None else self.read_cached(read.query))
        except (NotCached, RequestError):
            return False
        return True

    def read_cached(self, query: KeyspaceQuery[T], *, is_brief: bool = False) -> T:
        """Return the result of a query from the caches. Raises `NotCached`. `is_brief`: see `CachedView.begin`."""
        if self.revisions is None:
            raise NotCached
        self._cached.begin(is_brief=is_brief)
        return query(self._cached, self.revisions)

    def read_now(self, query: KeyspaceQuery[T]) -> T | None:
        """Return a query's result if it succeeds using only cached keys and small cached ranges, else None."""
        try:
            return self.read_cached(query, is_brief=True)
        except (NotCached, RequestError):
            return None

    # 2. The shared thread

    async def _look_up(self, reads: list[PendingRead], _: Spawn) -> int:
        return self._finish(reads, await self.get_many([read.key for read in reads]))

    async def get_many(self, keys: Sequence[bytes]) -> list[bytes | None]:
        """Return the values of `keys` in order from one consistent read, with None for missing keys."""
        look_up = _values_at_any_level if self._store is None else values_of
        return await self._shared_thread.run(look_up, self._database.rocks, keys)

    async def _run_queries(self, reads: list[PendingRead], spawn: Spawn) -> int:
        count = self._retry_caches(reads) if self._has_cached else 0
        if count:
            # Yield to the event loop before the next reads.
            await self._shared_thread.run(lambda: None)
            return count
        outcomes = await self.read_brief([read.query for read in reads if read.query is not None])
        if outcomes:
            return self._finish(reads, outcomes)
        reads[0].is_long = True
        self._long_queries.add(reads[:1], SHARING_READS, spawn)
        return 1

    def _retry_caches(self, reads: list[PendingRead]) -> int:
        """Serve the first reads from ranges that were cached while they were queued. Return how many."""
        until = self._database.clock() + CACHED_READ_SLICE_SECONDS
        for count, read in enumerate(reads):
            if (count and self._database.clock() >= until) or not (
                read.result.done() or self._answer_from_caches(read)
            ):
                return count
            del self.running[read]
        return len(reads)

    async def read_brief(self, queries: Sequence[KeyspaceQuery[Any]]) -> list[Any]:
        """Run as many queries as fit in `BRIEF_STEPS` on one view. Return their results or errors."""
        ranges, rocks = self.ranges, self._database.rocks
        may_cache = self.revisions is not None and self._store is not None and self._store.is_converted
        runs: list[Run] | None = [] if may_cache else None
        reading = ranges.begin()
        try:
            return await self._shared_thread.run(_run, rocks, queries, self._counts, _Steps().take, runs)
        finally:
            ranges.end(reading, runs or [])
            self._has_cached = bool(runs)

    # 3. The thread for long reads

    async def _run_long(self, reads: list[PendingRead], _: Spawn) -> int:
        read = reads[0]
        assert read.query is not None
        if read.result.done():
            return self._finish(reads, [None])
        with self._database.throttled() as throttle, throttle.hurried():
            read.result.add_done_callback(lambda _: throttle.abandon())

            def take_steps(_: int) -> None:
                self._has_progressed = True
                throttle.step()

            rocks = self._database.rocks
            outcomes = await self._long_thread.run(_run, rocks, [read.query], self._counts, take_steps, None)
        if isinstance(answer := outcomes[0], Answer):
            equal = [each for each in reads[1:] if not each.result.done() and _are_equal(each.query, read.query)]
            count = max(self._spare_bytes(), 0) // (answer.size_bytes() + 1)
            for each in equal[:count]:
                each.result.set_result(answer)
        return self._finish(reads, outcomes)

    def limit_sharing(self, spare_bytes: Callable[[], int]) -> None:
        """Limit shared responses to `spare_bytes()`, so that they do not pile up faster than clients read."""
        self._spare_bytes = spare_bytes

    def has_progressed(self) -> bool:
        """Return whether a read on the long-read thread has made progress since the last call."""
        has_progressed, self._has_progressed = self._has_progressed, False
        return has_progressed


def _are_equal(one: object, other: object) -> bool:
    """Return whether two queries are the same function with equal arguments."""
    return (
        isinstance(one, partial)
        and isinstance(other, partial)
        and (one.func, one.args, one.keywords) == (other.func, other.args, other.keywords)
    )


class _TooLong(Exception):
    """A batch of queries exceeded the work limit of the shared thread."""


class _Steps:
    """The remaining work budget of a batch of queries on the shared thread."""

    def __init__(self) -> None:
        self._left = BRIEF_STEPS

    def take(self, count: int) -> None:
        self._left -= count
        if self._left < 0:
            raise _TooLong


def _run(
    rocks: Rocks,
    queries: Sequence[KeyspaceQuery[Any]],
    counts: Counts,
    take_steps: Callable[[int], None],
    runs: list[Run] | None,
) -> list[Any]:
    """Return each query's result or error, stopping before the one that exceeds the work limit. This call blocks."""
    outcomes: list[Any] = []
    try:
        with viewed(rocks) as (records, revisions):
            view = DiskView(records, counts, take_steps, runs)
            for query in queries:
                try:
                    outcomes.append(query(view, revisions))
                except RequestError as error:
                    # The traceback would keep all responses in memory until the next garbage collection.
                    outcomes.append(error.with_traceback(None))
    except _TooLong:
        return outcomes
    except Abandoned:
        return [NotApplied(ABANDONED)]
    except RequestError as error:
        return [error.with_traceback(None)] * len(queries)
    return outcomes


def _values_at_any_level(rocks: Rocks, keys: Sequence[bytes]) -> list[bytes | None]:
    """Look up keys in a state without revisions, which may concurrently be upgraded to have them."""
    *values, position = rocks.get_many([*[USER_PREFIX + key for key in keys], APPLIED_KEY])
    return values if decode_revisions(position) is None else values_of(rocks, keys)
