"""The requests of Kubernetes' API server: updates under a watch, lists, counts, events on leases, and deletes."""

import asyncio
import time
from collections.abc import AsyncGenerator, AsyncIterator
from functools import partial
from itertools import count
from random import Random
from typing import Final

from bench.results import DURATION, LONGEST, P50, P99
from bench.workloads.observers import observing, prober, stamp, watcher
from bench.workloads.store import delete_op, expect, for_each, prefixed, put_op, unchanged, watch_request
from bench.workloads.turn import Slice, Turn, Work, meanwhile, milliseconds_at
from meteora.pb.etcd import rpc_pb2 as etcd

PODS, NODES, EVENTS = b"/registry/pods/", b"/registry/nodes/", b"/registry/events/"
"""In the order of keys the nodes come right before the pods."""

OBJECT_BYTES: Final = (2_000, 10_000)
EVENT_BYTES: Final = (500, 1_000)
PAGE_KEYS: Final = 500
KEYS_AT_ONCE: Final = 100
PAST_UPDATES: Final = 2_000
"""Updates that a watch catches up with, and that lists of the past go back."""
WRITES_BESIDE: Final = 300
"""Updates a second beside lists, counts and compactions."""

PART: Final = "Kubernetes"
FILL: Final = "100 new objects"
UPDATES: Final = {64: "updates, 64 writers", 300: "updates, 300 writers"}
CATCH_UP: Final = "a watch catches up 2,000 events beside updates"
LISTS: Final = "pages of 500"
PAST_LISTS: Final = "pages of 500 of the past, beside updates"
COUNTS: Final = "counts of all objects"
FIRST_COUNTS: Final = "first counts of a range"
COLD_GETS: Final = "gets of any object"
LEASED: Final = "events on a lease"
COMPACTION: Final = "updates during a compaction"
SIZE: Final = "a node"
EMPTIED: Final = "a node after the deletes and a compaction"
BESIDE_DELETED: Final = "a range beside the deleted objects"
OVER_DELETED: Final = "a range over the deleted objects"
LARGE_DELETE: Final = "puts during a delete of half of the objects"
HEAVY: Final = (UPDATES[64], LISTS, PAST_LISTS, COUNTS, COMPACTION)


def delay_of(load: str) -> str:
    """Return the name of the watch's delay under a load."""
    return f"watch under {load}"


def get_beside(load: str) -> str:
    """Return the name of the small get's latency beside a load."""
    return f"small get beside {load}"


async def run(turn: Turn) -> AsyncIterator[None]:
    """Run all loads, one after another, on the same objects. The fill and the deletes have one turn each."""
    objects = _Objects(turn)
    await objects.fill()
    yield
    for _ in range(turn.plan.rounds):
        for step in (objects.update_under_a_watch, objects.read, objects.compact):
            turn.spans.clear()
            async with observing(prober, turn.store.access) as gets:
                await step()
            for load in (each for each in HEAVY if each in turn.spans):
                turn.note_latency(get_beside(load), P50, 0.5, gets, load)
                turn.note_latency(get_beside(load), P99, 0.99, gets, load)
            yield
        turn.note_size(SIZE)
    await objects.delete()
    yield
    await turn.store.compact((await turn.store.put(key=b"/probe")).header.revision)
    freed_at = time.monotonic() + turn.plan.freeing_seconds
    yield
    await asyncio.sleep(freed_at - time.monotonic())
    turn.note_size(EMPTIED)
    yield


def slices(turn: Turn) -> AsyncGenerator[Slice, None]:
    """Fill the store, and yield a slice of each of the main loads."""
    return _Objects(turn).slices()


def half_compressible(random: Random, pieces: int) -> bytes:
    """Return pieces of 64 bytes that compress to about a half."""
    return b"".join(random.randbytes(32) + b'"metadata":{"labels":{"app":""}}' for _ in range(pieces))


class _Objects:
    """The objects, and the mod revisions that the client knows of them."""

    def __init__(self, turn: Turn) -> None:
        self._turn, self._store, self._random = turn, turn.store, turn.random
        self._count = turn.plan.objects
        self._revisions = [0] * self._count
        self._busy: set[int] = set()
        self._events = count()
        self._material = half_compressible(turn.random, 50_000)

    def _value(self, sizes: tuple[int, int] = OBJECT_BYTES) -> bytes:
        start = self._random.randrange(len(self._material) - sizes[1])
        return stamp() + self._material[start : start + self._random.randint(*sizes)]

    async def fill(self) -> None:
        async def create(first: int) -> None:
            numbers = range(first, min(first + KEYS_AT_ONCE, self._count))
            response = await self._store.txn(success=[put_op(_pod(each), self._value()) for each in numbers])
            self._revisions[numbers.start : numbers.stop] = [response.header.revision] * len(numbers)
            requests.append(0)

        await self._store.put(key=NODES + b"a", value=self._value())
        async with self._turn.measured(FILL) as requests:
            await for_each(range(0, self._count, KEYS_AT_ONCE), create, 4)

    async def _update(self) -> None:
        while (number := self._random.randrange(self._count)) in self._busy:
            pass
        key = _pod(number)
        self._busy.add(number)
        response = await self._store.txn(
            compare=[unchanged(key, self._revisions[number])],
            success=[put_op(key, self._value())],
            failure=[etcd.RequestOp(request_range=etcd.RangeRequest(key=key))],
        )
        expect(response.succeeded, True, "an update succeeded")
        self._revisions[number] = response.header.revision
        self._busy.remove(number)

    async def update_under_a_watch(self) -> None:
        turn, store = self._turn, self._store
        for writers, load in UPDATES.items():
            async with observing(partial(watcher, PODS, 1), store.access) as delays:
                await turn.load(load, self._update, writers, seconds=2 * turn.plan.seconds)
                await store.put(key=PODS)
            turn.note_latency(delay_of(load), P99, 0.99, delays, load)
        await store.delete(key=PODS)

    async def _catch_up(self, revision: int) -> None:
        """Watch from a revision until the watch has all updates that were answered."""
        began, stream = time.monotonic(), self._store.watches()
        await stream.write(watch_request(**prefixed(PODS), start_revision=revision, prev_kv=True))
        while revision <= self._store.revision:
            for event in (await stream.read()).events:
                expect(event.kv.mod_revision, revision, "the revision of an event")
                revision += 1
        stream.cancel()
        self._turn.sample[CATCH_UP, DURATION] = time.monotonic() - began

    async def read(self) -> None:
        turn, store = self._turn, self._store
        await self._list(LISTS, 0)
        past = (await store.range(key=PODS)).header.revision
        await for_each(range(PAST_UPDATES), lambda _: self._update(), 64)
        async with meanwhile(self._update, 8, per_second=WRITES_BESIDE):
            await self._catch_up(past + 1)
            await self._list(PAST_LISTS, past)
            await turn.load(COUNTS, partial(self._count_of, PODS, self._count, count_only=True), 1)
            await turn.load(FIRST_COUNTS, self._first_count, 1)
        await turn.load(COLD_GETS, self._get, 64)
        await turn.load(LEASED, partial(self._event, await store.grant(3_600)), 64)

    async def _event(self, lease: int) -> None:
        key = EVENTS + b"%08x" % (next(self._events) * 2654435761 % 2**32)
        put = put_op(key, self._value(EVENT_BYTES), lease)
        expect((await self._store.txn(compare=[unchanged(key, 0)], success=[put])).succeeded, True, "an event is new")

    async def slices(self) -> AsyncGenerator[Slice, None]:
        def slice_of(load: str, work: Work, requests: int, tasks: int) -> Slice:
            return Slice(load, requests, partial(for_each, range(requests), lambda _: work(), tasks))

        async def beside_an_update(work: Work) -> None:
            await asyncio.gather(work(), self._update())

        async def past_page() -> None:
            page = await store.range(**rest, limit=PAGE_KEYS, revision=past)
            rest["key"] = page.kvs[-1].key + b"\0" if page.more else PODS

        store, rest = self._store, prefixed(PODS)
        await self.fill()
        async with observing(partial(watcher, PODS, 1), store.access):
            for writers, load in UPDATES.items():
                yield slice_of(load, self._update, 300, writers)
            await store.put(key=PODS)
        past = (await store.delete(key=PODS)).header.revision
        await for_each(range(PAST_UPDATES), lambda _: self._update(), 64)
        yield slice_of(PAST_LISTS, partial(beside_an_update, past_page), 3, 1)
        count_all = partial(self._count_of, PODS, self._count, count_only=True)
        yield slice_of(COUNTS, partial(beside_an_update, count_all), 20, 1)
        yield slice_of(LEASED, partial(self._event, await store.grant(3_600)), 300, 64)

    async def _list(self, load: str, revision: int) -> None:
        """Read every page. Early pages alone would be unfair to etcd, which counts the remaining keys for each."""
        rest = prefixed(PODS)
        async with self._turn.measured(load) as latencies:
            for left in range(self._count, 0, -PAGE_KEYS):
                began = time.monotonic()
                page = await self._store.range(**rest, limit=PAGE_KEYS, revision=revision)
                expect((page.count, len(page.kvs)), (left, min(PAGE_KEYS, left)), "the count and the keys of a page")
                rest["key"], revision = page.kvs[-1].key + b"\0", revision or page.header.revision
                expect(max(each.mod_revision for each in page.kvs) <= revision, True, "a page is of its revision")
                latencies.append(time.monotonic() - began)
        self._turn.sample[load, P50] = milliseconds_at(0.5, latencies)

    async def _count_of(self, prefix: bytes, wanted: int, **options: int) -> None:
        expect((await self._store.range(**prefixed(prefix), **options)).count, wanted, "the count")

    async def _first_count(self) -> None:
        """Count all objects by a range that no node has counted before."""
        end = prefixed(PODS)["range_end"] + self._random.randbytes(8)
        expect((await self._store.range(key=PODS, range_end=end, count_only=True)).count, self._count, "the count")

    async def _get(self) -> None:
        number = self._random.randrange(self._count)
        expect((await self._store.range(key=_pod(number))).kvs[0].mod_revision, self._revisions[number], "a revision")

    async def compact(self) -> None:
        updating = partial(meanwhile, self._update, 8, per_second=WRITES_BESIDE)
        async with self._turn.measured(COMPACTION) as latencies, updating(latencies):
            await self._store.compact(self._store.revision)
            await asyncio.sleep(self._turn.plan.seconds)
        self._turn.sample[COMPACTION, P99] = milliseconds_at(0.99, latencies)

    async def delete(self) -> None:
        """Delete half of the objects at once, and the others one by one."""
        turn, store, keys = self._turn, self._store, sorted(map(_pod, range(self._count)))
        half, latencies = self._count // 2, list[float]()
        async with meanwhile(partial(store.put, key=b"/probe"), 1, latencies, per_second=100):
            deleted = await store.delete(key=keys[half], range_end=prefixed(PODS)["range_end"])
        expect(deleted.deleted, self._count - half, "deleted keys")
        turn.sample[LARGE_DELETE, LONGEST] = milliseconds_at(1, latencies)
        batches = (keys[first : min(first + KEYS_AT_ONCE, half)] for first in range(0, half, KEYS_AT_ONCE))
        await for_each(batches, lambda batch: store.txn(success=map(delete_op, batch)), 4)
        # An order and a long value keep a range out of Meteora's cache, so that each read scans it.
        await store.put(key=keys[-1], value=self._value())
        by_age = {"sort_target": etcd.RangeRequest.CREATE, "sort_order": etcd.RangeRequest.ASCEND}
        await turn.load(BESIDE_DELETED, partial(self._count_of, NODES, 1, **by_age), 1)
        await turn.load(OVER_DELETED, partial(self._count_of, PODS, 1, **by_age), 1)


def _pod(number: int) -> bytes:
    return PODS + b"ns-%03d/pod-%08x" % (number % 200, number * 2654435761 % 2**32)
