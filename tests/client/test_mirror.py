"""Mirrors: mappings that follow the store."""

import asyncio

import pytest

from meteora.client import Delete, Put
from meteora.errors import PermissionDenied
from tests.client.test_watch import compact, lose_connections


def texts(state):
    return {key: entry.text for key, entry in state.items()}


def test_mirror_has_the_entries_from_the_first_line_on(run, no_leaked_tasks):
    async def scenario(client):
        await client.put("first/a", "1")
        await client.put("firs", "not under the prefix")
        async with no_leaked_tasks(), client.mirror("first/") as mirror:
            assert texts(mirror) == {"a": "1"}
            assert (len(mirror), list(mirror), "b" in mirror, mirror.get("b")) == (1, ["a"], False, None)

    run(scenario)


def test_state_is_that_of_one_revision_and_stays(run):
    async def scenario(client):
        await client.transaction(Put("whole/a", "1"), Put("whole/b", "1"))
        async with client.mirror("whole/") as mirror:
            before = mirror.now
            seen = []
            writing = asyncio.create_task(
                client.transaction(Put("whole/a", "2"), Put("whole/c", "2"), Delete("whole/b"))
            )
            async for state in mirror.states():
                seen.append(texts(state))
                if "c" in state:
                    break
            await writing
            assert seen == [{"a": "1", "b": "1"}, {"a": "2", "c": "2"}]
            assert texts(before) == {"a": "1", "b": "1"}

    run(scenario)


def test_large_revision_leaves_turns_to_other_tasks(run, monkeypatch):
    monkeypatch.setattr("meteora.client.recipes.mirror.CHANGES_PER_CHUNK", 2)

    async def scenario(client):
        revision = await client.transaction(*(Put(f"large/{key}", "") for key in range(6)))
        async with client.mirror("large/") as mirror:
            deleting = asyncio.create_task(client.delete_prefix("large/"))
            turns = []
            while mirror:
                if mirror._changes.revision > revision:
                    turns.append(len(mirror))
                await asyncio.sleep(0)
            await deleting
            assert turns == [6, 6]

    run(scenario)


def test_reader_waits_for_a_condition(run):
    async def scenario(client):
        async with client.mirror("members/") as members:
            waiting = asyncio.create_task(members.until(lambda state: len(state) == 3))
            for name in "abc":
                await client.put(f"members/{name}", "")
            assert sorted(await waiting) == ["a", "b", "c"]
            with pytest.raises(TimeoutError):
                await members.until(lambda state: len(state) == 4, wait_seconds=0.05)
            assert [sorted(state) async for state in members.states(wait_seconds=0.05)] == [["a", "b", "c"]]

    run(scenario)


def test_mirror_that_missed_changes_reads_all_again(run):
    async def scenario(client):
        await client.put("missed/a", "1")
        async with client.mirror("missed/") as mirror:
            state = mirror.now
            # It has no connection until the changes are gone.
            mirror._changes.close()
            mirror._changes._revision = 1
            lose_connections(client)
            await compact(client, await client.transaction(Delete("missed/a"), Put("missed/b", "2")))
            assert texts(await mirror.next_state(state)) == {"b": "2"}

    run(scenario)


def test_mirror_says_why_it_can_not_follow(run):
    async def scenario(client):
        async with client.mirror("broken/") as mirror:
            waiting = asyncio.create_task(mirror.next_state(mirror.now))
            await asyncio.sleep(0)
            mirror._error = PermissionDenied("no more")
            mirror._wake()
            with pytest.raises(PermissionDenied):
                await waiting

    run(scenario)


@pytest.mark.parametrize("other", ["reach/b", "elsewhere"])
def test_mirror_reaches_the_revision_of_any_write(run, other):
    async def scenario(client):
        async with client.mirror("reach/") as mirror:
            await client.put("reach/a", other)
            revision = await client.put(other, "")
            assert (await mirror.reach(revision))["a"].text == other
            assert mirror.revision >= revision
            await client.delete("reach/a")
            assert "a" not in await mirror.reach(0)
            with pytest.raises(TimeoutError):
                await mirror.reach(revision + 1000, wait_seconds=0.05)

    run(scenario)


WRITES = {
    "update": lambda client, key: client.update(key, lambda _: "new"),
    "delete_prefix": lambda client, key: client.delete_prefix(key),
    "enqueue": lambda client, key: client.enqueue(f"{key}/", "new"),
}


@pytest.mark.parametrize("write", WRITES)
def test_mirror_reaches_a_write_that_returns_no_revision(run, write):
    async def scenario(client):
        await client.put(f"{write}/a", "old")
        async with client.mirror(f"{write}/") as mirror:
            before, follow = mirror.now, mirror._changed_by
            held_back = asyncio.Event()

            async def lagging(*arguments):
                await held_back.wait()
                return await follow(*arguments)

            mirror._changed_by = lagging
            result = await WRITES[write](client, f"{write}/a")
            asyncio.get_running_loop().call_soon(held_back.set)
            assert await mirror.reach(result) != before

    run(scenario)
