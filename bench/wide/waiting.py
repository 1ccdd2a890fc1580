"""Many watches, claims of a lock and jobs that wait."""

from bench.wide.link import DELETE, PUT, RANGE, TXN, WATCH, events
from bench.wide.trial import Trial
from bench.workloads.store import delete_op, for_each, prefixed, put_op, unchanged
from meteora.pb.etcd.rpc_pb2 import Compare, RangeRequest, RequestOp


async def range_watches(trial: Trial, size: int) -> None:
    """Watches have ranges that all differ. Each key is in a hundred of them."""
    link, stream = trial.link, trial.link.open(WATCH)
    with trial.cost("a new watch", size):
        for each in range(size):
            stream.send(create_request={"key": b"/k/%07d" % each, "range_end": b"/k/%07d" % (each + 100)})
        await for_each(range(size), lambda _: stream.read(), 1)
    with trial.cost("a put that none selects", puts := trial.fixed(2_000)):
        await for_each(range(puts), lambda each: link.call(PUT, key=b"/other/%d" % each), 32)
    with trial.cost("a delivered event", 100 * (puts := trial.fixed(500))):
        for _ in range(puts):
            await link.call(PUT, key=b"/k/%07d" % trial.random.randrange(100, size), value=trial.value(100))
            await events(stream, 100)
    with trial.cost("a watch that ends", size):
        stream.cancel()
        await trial.settle()


async def waiters(trial: Trial, size: int) -> None:
    """Sessions take one lock once each, with the requests of the mutex in etcd's Go client."""
    link, claims = trial.link, {**prefixed(b"/lock/"), "limit": 1, "sort_target": RangeRequest.CREATE}
    owner = RequestOp(request_range=RangeRequest(**claims, sort_order=RangeRequest.ASCEND))

    async def session(number: int) -> None:
        key = b"/lock/%x" % (number * 2654435761 % 2**32)
        is_new = Compare(key=key, target=Compare.CREATE, create_revision=0)
        claim = await link.call(TXN, compare=[is_new], success=[put_op(key, b""), owner])
        last = {**claims, "sort_order": RangeRequest.DESCEND, "max_create_revision": claim.header.revision - 1}
        while (older := await link.call(RANGE, **last)).kvs:
            await events(watch := await link.watch(key=older.kvs[0].key, start_revision=older.header.revision + 1), 1)
            watch.cancel()
        await link.call(DELETE, key=key)

    await link.call(PUT, key=b"probe")
    with trial.cost("a hand-over", size):
        await for_each(range(size), session, size)


async def backlog(trial: Trial, size: int) -> None:
    """Jobs wait in a queue. Some are taken by their keys, and some by their age, as etcd's recipe does."""
    await trial.fill((b"/queue/%09d" % each for each in range(size)), 100)
    by_key = {**prefixed(b"/queue/"), "limit": 1}
    by_age = {**by_key, "sort_target": RangeRequest.MOD, "sort_order": RangeRequest.ASCEND}
    for name, first in ("key", by_key), ("age", by_age):
        with trial.cost(f"a job by {name}", jobs := trial.fixed(100)):
            for _ in range(jobs):
                (job,) = (await trial.link.call(RANGE, **first)).kvs
                await trial.link.call(TXN, compare=[unchanged(job.key, job.mod_revision)], success=[delete_op(job.key)])
