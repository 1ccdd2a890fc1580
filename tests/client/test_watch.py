"""Watches: what they tell, in which order, and through which troubles."""

import asyncio
from contextlib import ExitStack, suppress

import pytest

from meteora.client import AsyncClient, Client, Delete, HistoryGone, Put
from meteora.client.core.etcd_methods import COMPACT
from meteora.pb.etcd import rpc_pb2
from tests.client.conftest import PATIENT_SECONDS
from tests.client.nodes import serving


async def take(changes, count):
    return [await anext(changes) for _ in range(count)]


async def compact(client, revision):
    await client._calls.write(COMPACT, rpc_pb2.CompactionRequest(revision=revision))


def lose_connections(client):
    for connections in client._calls.pool._links().open.values():
        for connection in connections:
            connection.abort()


def test_watch_tells_what_its_own_block_writes(run):
    async def scenario(client):
        await client.put("own/a", "0")
        async with client.watch(prefix="own/") as changes:
            revision = await client.put("own/a", "1")
            await client.delete("own/a")
            put, deleted = await take(changes, 2)
            assert (put.key, put.entry.text, put.revision) == ("own/a", "1", revision)
            assert (deleted.key, deleted.entry, deleted.revision) == ("own/a", None, revision + 1)

    run(scenario)


def test_watch_of_a_key_tells_of_no_other(run):
    async def scenario(client):
        async with client.watch("one") as changes:
            for key in ("on", "one/more", "one"):
                await client.put(key, "")
            assert (await anext(changes)).key == "one"

    run(scenario)


def test_watch_goes_on_after_a_revision(run):
    async def scenario(client):
        first = await client.put("after/a", "1")
        await client.transaction(Put("after/a", "2"), Put("after/b", "2"))
        await client.put("after/a", "3")
        async with client.watch(prefix="after/", after=first) as changes:
            assert [each.entry.text for each in await take(changes, 1)] == ["2"]
            assert changes.revision == first
            assert [each.entry.text for each in await take(changes, 1)] == ["2"]
            assert changes.revision == first + 1

    run(scenario)


def test_iteration_that_was_left_goes_on_where_it_was(run):
    async def scenario(client):
        async with client.watch(prefix="left/") as changes:
            with pytest.raises(TimeoutError):
                async with asyncio.timeout(0.05):
                    await anext(changes)
            await client.transaction(Put("left/a", ""), Put("left/b", ""))
            async for change in changes:
                assert change.key == "left/a"
                break
            assert (await anext(changes)).key == "left/b"

    run(scenario)


def test_watch_that_ended_leaves_nothing_open(run, no_leaked_tasks):
    async def scenario(client):
        async with no_leaked_tasks():
            async with client.watch("a") as changes:
                with pytest.raises(TimeoutError):
                    async with asyncio.timeout(0.05):
                        await anext(changes)
            connections = [each for every in client._calls.pool._links().open.values() for each in every]
            assert [stream for connection in connections for stream in connection.streams] == []

    run(scenario)


def test_watch_raises_if_changes_were_compacted(run):
    async def scenario(client):
        first = await client.put("compacted/a", "1")
        last = await client.put("compacted/a", "2")
        await client.put("compacted/a", "3")
        await compact(client, last + 1)
        async with client.watch("compacted/a", after=first) as changes:
            with pytest.raises(HistoryGone, match=f"changes after revision {first} are missing"):
                await anext(changes)

    run(scenario)


def test_no_poll_passes_for_empty_once_changes_were_compacted(run):
    async def scenario(client):
        first, _, last = [await client.put("polled/gone", value) for value in "123"]
        await compact(client, last)
        async with client.watch("polled/gone", after=first, wait_seconds=0) as changes:
            with suppress(HistoryGone):
                while True:
                    await anext(changes, None)
                    await asyncio.sleep(0.01)  # The node's thread needs the GIL.
            with pytest.raises(HistoryGone):
                await anext(changes, None)

    run(scenario)


def test_watch_survives_its_connection(run):
    async def scenario(client):
        async with client.watch(prefix="moved/") as changes:
            await client.put("moved/a", "")
            await anext(changes)
            lose_connections(client)
            await client.put("moved/b", "")
            assert (await anext(changes)).key == "moved/b"

    run(scenario)


async def poll(changes, limit_seconds):
    """Return the next change, as a program does that has other work between its waits."""
    while True:
        with suppress(StopAsyncIteration, TimeoutError):
            async with asyncio.timeout(limit_seconds):
                return await anext(changes)
        await asyncio.sleep(0.01)


@pytest.mark.parametrize(("wait_seconds", "limit_seconds"), [(0, None), (0.01, None), (None, 0.01)])
def test_watch_with_short_waits_survives_its_connections(run, wait_seconds, limit_seconds):
    async def scenario(client):
        async with client.watch("polled", wait_seconds=wait_seconds) as changes:
            for _ in range(3):
                revision = await client.put("polled", "")
                assert (await poll(changes, limit_seconds)).revision == revision
                lose_connections(client)

    run(scenario)


def test_compaction_takes_nothing_from_a_watch_of_a_quiet_key(run, monkeypatch):
    monkeypatch.setattr("meteora.client.recipes.watch.PROGRESS_SECONDS", 0.01)

    async def scenario(client):
        async with client.watch("quiet") as changes:
            change = asyncio.create_task(anext(changes))
            revision = await client.put("busy", "1")
            while changes.revision < revision:
                await asyncio.sleep(0.01)
            await compact(client, revision)
            lose_connections(client)
            await client.put("quiet", "1")
            assert (await change).key == "quiet"

    run(scenario)


def test_watch_does_not_go_on_in_another_cluster(tmp_path, free_port):
    ports = free_port(), free_port()
    with Client(f"127.0.0.1:{ports[1]}", timeout_seconds=PATIENT_SECONDS) as client, ExitStack() as stack:
        with serving(tmp_path / "old", iter(ports).__next__, 1):
            changes = stack.enter_context(client.watch("a", wait_seconds=PATIENT_SECONDS))
            client.put("a", "1")
            assert next(changes).entry.text == "1"
        with (
            serving(tmp_path / "new", iter(ports).__next__, 1),
            pytest.raises(HistoryGone, match="the cluster was replaced"),
        ):
            next(changes)


def test_watch_needs_a_key_or_a_prefix():
    async def scenario():
        client = AsyncClient()
        for arguments in ({}, {"key": "a", "prefix": "a"}):
            with pytest.raises(ValueError, match="watch one key or a prefix"):
                async with client.watch(**arguments):
                    pass

    asyncio.run(scenario())


def test_tasks_can_share_a_watch(run):
    async def scenario(client):
        async with client.watch(prefix="shared/") as changes:
            tasks = [asyncio.create_task(take(changes, 1)) for _ in range(4)]
            await client.transaction(*(Put(f"shared/{each}", "") for each in range(3)), Delete("shared/none"))
            await client.put("shared/3", "")
            keys = [change.key for (change,) in await asyncio.gather(*tasks)]
            assert sorted(keys) == [f"shared/{each}" for each in range(4)]

    run(scenario)


def test_blocking_watch_ends_after_a_time_without_changes_and_goes_on(endpoints):
    with Client(endpoints) as client, client.watch(prefix="blocking-watch/", wait_seconds=0.05) as changes:
        assert list(changes) == []
        revision = client.transaction(Put("blocking-watch/a", ""), Put("blocking-watch/b", ""))
        keys = []
        while len(keys) < 2:
            keys += [change.key for change in changes]
        assert keys == ["blocking-watch/a", "blocking-watch/b"]
        assert changes.revision == revision
