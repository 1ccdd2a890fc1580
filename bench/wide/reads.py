"""Long reads, and stores that have seen many deletes."""

import asyncio
from time import monotonic
from typing import Final

from bench.results import WRITTEN
from bench.wide.link import DELETE, PUT, RANGE, TXN, events
from bench.wide.trial import PODS, Trial, pod
from bench.workloads.kubernetes import OBJECT_BYTES, PAGE_KEYS
from bench.workloads.store import delete_op, expect, for_each, prefixed, put_op

SHORT_LIVED: Final = "a short-lived key"


async def pages(trial: Trial, size: int) -> None:
    """Objects of 2 to 10 KB are listed in pages of 500."""
    await trial.fill(map(pod, range(size)), *OBJECT_BYTES)
    await trial.settle()
    with trial.cost("a listed object", 3 * size, timed=True):
        for _ in range(3):
            rest, revision, listed, has_more = PODS, 0, 0, True
            while has_more:
                page = await trial.link.call(RANGE, **rest, limit=PAGE_KEYS, revision=revision)
                rest, revision = PODS | {"key": page.kvs[-1].key + b"\0"}, revision or page.header.revision
                listed, has_more = listed + len(page.kvs), page.more
            expect(listed, size, "keys listed")


async def counts(trial: Trial, size: int) -> None:
    """Keys are counted by ranges that no client has counted before."""
    await trial.fill(map(pod, range(size)), 1_100)
    await trial.settle()
    with trial.cost("100 counted keys", size / 5, timed=True):
        for each in range(20):
            found = await trial.link.call(RANGE, key=b"/pods/", range_end=b"/pods0%d" % each, count_only=True)
            expect(found.count, size, "the count")


async def catch_up(trial: Trial, size: int) -> None:
    """Updates to objects of 2 to 10 KB are read from the history by a watch with `prev_kv`."""
    await trial.fill(map(pod, range(2 * size)), *OBJECT_BYTES)
    first, updated = await trial.revision() + 1, trial.random.sample(range(2 * size), size)
    await for_each(updated, lambda each: trial.link.call(PUT, key=pod(each), value=trial.value(*OBJECT_BYTES)), 64)
    await trial.settle()
    with trial.cost("an event", 3 * size, timed=True):
        for _ in range(3):
            await events(watch := await trial.link.watch(**PODS, start_revision=first, prev_kv=True), size)
            watch.cancel()


async def whole_lists(trial: Trial, size: int) -> None:
    """Small keys are listed without pages by twenty clients, as in service discovery."""
    await trial.fill(map(pod, range(size)), 200)
    links = await trial.connections(20, 1)
    with trial.cost("100 listed keys", size * 0.6):
        await for_each(links * 3, lambda link: link.call(RANGE, **PODS), 20)


async def prefix_deletes(trial: Trial, size: int) -> None:
    """Prefixes of three keys are deleted, 64 at a time."""
    await trial.fill((b"/jobs/%07d/%d" % divmod(each, 3) for each in range(3 * size)), 100)
    with trial.cost("a deleted prefix", size):
        await for_each(range(size), lambda each: trial.link.call(DELETE, **prefixed(b"/jobs/%07d/" % each)), 64)


async def _come_and_go(trial: Trial, keys: list[bytes], value_bytes: int) -> None:
    await trial.link.call(TXN, success=[put_op(key, trial.value(value_bytes)) for key in keys])
    await trial.link.call(TXN, success=map(delete_op, keys))


async def churned(trial: Trial, size: int) -> None:
    """Short-lived keys have passed through a prefix of 100 keys, which is read as it was 300 writes ago."""
    batches = ([pod(first + each) for each in range(50)] for first in range(0, size, 50))
    await for_each(batches, lambda keys: _come_and_go(trial, keys, 0), 8)
    await trial.fill(map(pod, range(size, size + 100)), 100)
    revision = await trial.revision()
    await for_each(range(300), lambda _: trial.link.call(PUT, key=b"other"), 30)
    await trial.settle()
    with trial.cost("a list", 10):
        for _ in range(10):
            expect((await trial.link.call(RANGE, **PODS, limit=PAGE_KEYS, revision=revision)).count, 100, "keys listed")


async def wear(trial: Trial, size: int) -> None:
    """Keys never change, while 500 others a second come and go, and ranges are read."""
    await trial.fill(map(pod, range(size)), 500)
    await trial.settle()
    batches, before, began_at = trial.fixed(320), trial.counter("io", "write_bytes"), monotonic()
    with trial.cost(SHORT_LIVED, 50 * batches):
        for number in range(batches):
            await _come_and_go(trial, [b"/queue/%06d-%02d" % (number, each) for each in range(50)], 100)
            await trial.link.call(RANGE, **prefixed(pod(number)))
            await asyncio.sleep(began_at + number / 10 - monotonic())
        await trial.settle()
    trial.sample[SHORT_LIVED, WRITTEN] = (trial.counter("io", "write_bytes") - before) / (50 * batches)
