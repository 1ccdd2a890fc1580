"""Entries with revisions, conditional writes, updates and transactions."""

import asyncio
from functools import partial

import pytest

from meteora.client import Client, Conflict, Delete, Entry, NotSupported, Put, absent
from meteora.client.aio.reader import FIRST_PAGE_ENTRIES
from meteora.config import DEFAULT_MAX_REQUEST_BYTES, MAX_KEY_BYTES
from meteora.errors import ConfigurationError, InvalidRequest
from meteora.features import LEVEL_OF_USERS, Release
from tests.client.nodes import needs_server, serving


def test_entry_has_value_and_revisions(run):
    async def scenario(client):
        created = await client.put("entry/a", "1")
        changed = await client.put("entry/a", "2")
        assert created < changed
        assert await client.entry("entry/a") == Entry("entry/a", b"2", changed, created, 0)
        assert await client.entry("entry/b") is None

    run(scenario)


def test_put_and_delete_return_their_revisions(run):
    async def scenario(client):
        before = await client.put("revisions/a", "")
        puts = await asyncio.gather(*(client.put(f"revisions/{each}", "") for each in range(10)))
        assert sorted(puts) == list(range(before + 1, before + 11))
        assert await client.delete("revisions/a") == before + 11

    run(scenario)


@pytest.mark.parametrize("key", [b"\xff\x00keys", "ключ"])
def test_key_of_any_bytes_can_be_used_as_it_came(run, key):
    async def scenario(client):
        await client.put(key, "1")
        (entry,) = await client.entries(key)
        await client.put(entry.key, "2")
        assert (await client.entry(key)).text == "2"

    run(scenario)


def test_put_at_a_revision_replaces_nothing_newer(run):
    async def scenario(client):
        revision = await client.put("at/a", "1")
        assert await client.put("at/a", "2", if_revision=revision) == revision + 1
        with pytest.raises(Conflict, match=f"at/a is at revision {revision + 1}") as conflict:
            await client.put("at/a", "3", if_revision=revision)
        assert conflict.value.found["at/a"].text == "2"

    run(scenario)


def test_put_if_absent_creates_a_key_once(run):
    async def scenario(client):
        await client.put("new/a", "1", if_absent=True)
        with pytest.raises(Conflict):
            await client.put("new/a", "2", if_absent=True)
        assert await client.get("new/a") == b"1"

    run(scenario)


def test_delete_at_a_revision_deletes_nothing_newer(run):
    async def scenario(client):
        old = await client.put("delete/a", "1")
        new = await client.put("delete/a", "2")
        with pytest.raises(Conflict):
            await client.delete("delete/a", if_revision=old)
        await client.delete("delete/a", if_revision=new)
        with pytest.raises(Conflict, match="delete/a is absent"):
            await client.delete("delete/a", if_revision=new)

    run(scenario)


def test_updates_at_the_same_time_all_count(run):
    async def scenario(client):
        await asyncio.gather(*(client.update("hits", lambda old: str(int(old or 0) + 1)) for _ in range(20)))
        assert await client.get("hits") == b"20"

    run(scenario)


def test_update_takes_the_same_values_as_put(run):
    async def scenario(client):
        key, value = "k" * MAX_KEY_BYTES, bytes(DEFAULT_MAX_REQUEST_BYTES)
        await client.update(key, lambda _: value)
        assert await client.get(key) == value
        with pytest.raises(InvalidRequest):
            await client.update(key, lambda old: old + b"x")

    run(scenario)


def test_update_that_raises_changes_nothing(run):
    async def scenario(client):
        revision = await client.put("update/a", "no number")
        with pytest.raises(ValueError, match="invalid literal"):
            await client.update("update/a", int)
        assert (await client.entry("update/a")).revision == revision

    run(scenario)


def test_transaction_does_all_or_nothing(run):
    async def scenario(client):
        await client.put("jobs/7", "x")
        job = await client.entry("jobs/7")
        move = (Delete("jobs/7"), Put("done/7", "ok"))
        revision = await client.transaction(*move, when=[job.unchanged, absent("done/7")])
        assert (await client.entry("done/7")).revision == revision
        with pytest.raises(Conflict) as conflict:
            await client.transaction(Put("jobs/7", "again"), when=[job.unchanged, absent("other")])
        assert conflict.value.found == {"jobs/7": None, "other": None}
        assert await client.get("jobs/7") is None

    run(scenario)


def test_entries_come_in_order_and_whatever_their_number(run):
    async def scenario(client):
        keys = [f"many/{number:04}" for number in range(3 * FIRST_PAGE_ENTRIES)]
        await asyncio.gather(*(client.put(key, "") for key in keys), client.put("manz", ""))
        assert [entry.key for entry in await client.entries("many/")] == keys
        assert await client.entries("nothing/") == []

    run(scenario)


def test_blocking_client_does_the_same(endpoints):
    with Client(endpoints) as client:
        revision = client.put("blocking/a", "1")
        assert client.update("blocking/a", lambda old: old + b"2") == b"12"
        assert [entry.text for entry in client.entries("blocking/")] == ["12"]
        with pytest.raises(Conflict):
            client.put("blocking/a", "3", if_revision=revision)


@needs_server
def test_cluster_without_revisions_says_what_is_missing(tmp_path, free_port, monkeypatch):
    from meteora.server.start.host import Host  # noqa: PLC0415

    monkeypatch.setattr("meteora.server.assembly.Host", partial(Host, release=Release(LEVEL_OF_USERS, "0.2.0")))
    with serving(tmp_path, free_port, 1) as endpoint, Client(endpoint) as old:
        assert old.put("a", "1") == 0
        with pytest.raises(NotSupported, match="does not have: all members must run release 0"):
            old.entry("a")


def test_first_entries_can_be_read_alone(run):
    async def scenario(client):
        keys = [f"first/{number:03}" for number in range(FIRST_PAGE_ENTRIES + 2)]
        await asyncio.gather(*(client.put(key, "") for key in keys))
        for limit in (1, FIRST_PAGE_ENTRIES + 1):
            assert [entry.key for entry in await client.entries("first/", limit=limit)] == keys[:limit]
        with pytest.raises(ConfigurationError, match="limit is 0"):
            await client.entries("first/", limit=0)

    run(scenario)


def test_conditions_can_come_from_a_generator(run):
    async def scenario(client):
        await client.put("generated/a", "1")
        with pytest.raises(Conflict, match="generated/a is at revision"):
            await client.transaction(Put("generated/a", "2"), when=map(absent, ["generated/a"]))

    run(scenario)
