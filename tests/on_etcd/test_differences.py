"""The places where an etcd differs from Meteora."""

import asyncio
import signal

import pytest

from meteora import cli
from meteora.client import AsyncClient, Client, HistoryGone, NotSupported, Put
from meteora.client.recipes.shared_calls import MAX_ETCD_KEYS
from meteora.errors import NoRoom, NotApplied, OutcomeUnknown
from tests.client.conftest import PATIENT_SECONDS
from tests.polling import wait_until


@pytest.fixture
def client(etcd):
    with Client(etcd, timeout_seconds=PATIENT_SECONDS) as client:
        yield client


def test_errors_say_what_needs_meteora(etcd, client):
    for use in (
        Client.status,
        Client.users_status,
        Client.usage,
        Client.activity,
        lambda client: client.add_user("ann"),
        lambda client: client.leave(1),
        lambda client: client.get("a", at="1s ago"),
        lambda client: client.plan_undo(1),
        lambda client: next(client.history("a")),
        lambda client: next(client.backup()),
        lambda client: next(client.export()),
    ):
        with Client(etcd) as new:
            for each in (new, client):
                with pytest.raises(NotSupported, match=f"needs Meteora, and {etcd} is an etcd"):
                    use(each)


def test_past_is_read_by_its_revision(client):
    revision = client.put("past/a", "1")
    client.put("past/a", "2")
    assert [entry.text for entry in client.entries("past/", revision=revision)] == ["1"]


def test_member_without_a_leader_serves_only_stale_reads(new_etcd, capsys):
    etcd = new_etcd(members=3)
    left = etcd.leader()
    with Client(left, timeout_seconds=PATIENT_SECONDS) as client:
        client.put("a", "1")
    for address in set(etcd.addresses) - {left}:
        etcd.kill(address)

    def is_refused():
        with Client(left, timeout_seconds=1) as client, pytest.raises((NotApplied, OutcomeUnknown)) as failure:
            client.put("a", "2")
        return failure.type is NotApplied and "no leader" in str(failure.value)

    wait_until(is_refused, "the member knows that it has no leader")
    assert cli.run(["get", "-a", left, "--serializable", "a"]) == 0
    assert capsys.readouterr() == ("1", "meteora: the age of this value is unknown\n")


def test_write_to_a_full_etcd_may_be_applied(new_etcd):
    with Client(new_etcd("--quota-backend-bytes=100000").endpoints) as client, pytest.raises(NoRoom) as failure:
        client.put("a", bytes(200_000))
    assert isinstance(failure.value, OutcomeUnknown)


def test_watch_of_the_past_is_not_overtaken_by_progress(etcd, monkeypatch):
    monkeypatch.setattr("meteora.client.recipes.watch.PROGRESS_SECONDS", 0.001)

    async def scenario():
        async with asyncio.timeout(PATIENT_SECONDS), AsyncClient(etcd) as client:
            first, second = await client.put("a", "1"), await client.put("a", "2")
            async with client.watch("a", after=first) as changes:
                assert (await anext(changes)).revision == second

    asyncio.run(scenario())


def test_watch_does_not_miss_a_compacted_deletion(client):
    revision = client.put("a", "1")
    deleted = client.delete("a")
    client.put("b", "1")
    client.compact(deleted)
    with client.watch("a", after=revision, wait_seconds=PATIENT_SECONDS) as changes, pytest.raises(HistoryGone):
        next(changes)


@pytest.mark.parametrize("change", [lambda client: client.put("a/1", "new"), lambda client: client.delete("a/1")])
def test_mirror_does_not_reach_a_revision_before_its_events(etcd, change):
    async def scenario():
        async with asyncio.timeout(PATIENT_SECONDS), AsyncClient(etcd) as client:
            await client.put("a/1", "old")
            async with client.mirror("a/") as mirror:
                # A watch that begins in the past gets its events late.
                await mirror.reach(await client.put("other", ""))
                mirror._changes.close()
                await change(client)
                state = await mirror.reach(await client.put("other", ""))
                assert state.get("1") == await client.entry("a/1")

    asyncio.run(scenario())


def test_age_of_a_quiet_mirror_falls_again(client, monkeypatch):
    monkeypatch.setattr("meteora.client.recipes.watch.PROGRESS_SECONDS", 0.05)
    with client.mirror("quiet/") as mirror:
        client.put("other", "")
        ages = [mirror.age_seconds]
        wait_until(lambda: ages.append(mirror.age_seconds) or ages[-1] < ages[-2], "the age falls")


def test_shared_lists_as_many_keys_as_an_etcd_compares(client):
    def add_key(state):
        state[f"key {len(state)}"] = 0

    client.transaction(*(Put(f"listed/{number}", "0") for number in range(MAX_ETCD_KEYS)))
    with client.shared("listed/") as shared:
        shared.run(add_key)
        with pytest.raises(NotSupported, match="needs Meteora"):
            shared.run(add_key)
        assert shared.run(len) == MAX_ETCD_KEYS + 1


def test_many_calls_at_once_share_a_connection(etcd):
    async def scenario():
        async with AsyncClient(etcd, timeout_seconds=PATIENT_SECONDS) as client:
            await asyncio.gather(*(client.put(f"many/{number}", "") for number in range(500)))
            assert len(client._calls.pool._links().open[etcd]) == 1

    asyncio.run(scenario())


def test_watch_leaves_a_member_that_hangs(new_etcd):
    etcd = new_etcd(members=3)
    leader = etcd.leader()
    follower = next(each for each in etcd.addresses if each != leader)
    with (
        Client([follower, leader], timeout_seconds=PATIENT_SECONDS) as client,
        Client(leader, timeout_seconds=PATIENT_SECONDS) as writer,
        client.watch("a", wait_seconds=PATIENT_SECONDS) as changes,
    ):
        assert writer.put("a", "1") == next(changes).revision
        etcd.processes[follower].send_signal(signal.SIGSTOP)
        assert writer.put("a", "2") == next(changes).revision
