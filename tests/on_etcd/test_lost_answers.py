"""Writes whose connection ends before their answer, and servers that are swapped at their address."""

import asyncio
from contextlib import asynccontextmanager

import pytest

from meteora.client import AsyncClient, Client, HistoryGone, NotSupported, Put, absent
from meteora.client.net.connection import NodeConnection
from meteora.errors import OutcomeUnknown
from tests.client.conftest import PATIENT_SECONDS
from tests.on_etcd.relay import Relay
from tests.server.served import served_cluster


@pytest.fixture
def meteora(tmp_path, free_port):
    """The address of a node. It advertises another, so that its clients stay with the relay."""
    with served_cluster(tmp_path / "meteora", free_port, 1, advertise_address="127.0.0.2") as cluster:
        yield f"127.0.0.1:{cluster.nodes[0].config.kv_port}"


@asynccontextmanager
async def relayed(address):
    """Give a relay, a client that uses it, and one that does not."""
    async with (
        asyncio.timeout(PATIENT_SECONDS),
        Relay(address) as relay,
        AsyncClient(relay.address, timeout_seconds=PATIENT_SECONDS) as client,
        AsyncClient(address, timeout_seconds=PATIENT_SECONDS) as direct,
    ):
        await client.entry("lost")
        yield relay, client, direct


async def lose_request(relay, write, then=None):
    """Return the result of a write of the key `lost`, whose first attempt does not arrive."""
    relay.loses = "requests"
    writing = asyncio.ensure_future(write)
    await relay.has_lost.wait()
    relay.target = then or relay.target
    relay.cut()
    return await writing


async def lose_reply(relay, direct, write):
    """Return the result of such a write, whose first attempt is applied. Another client then deletes the key."""
    async with direct.watch("lost") as changes:
        relay.loses = "replies"
        writing = asyncio.ensure_future(write)
        await anext(changes)
    await direct.delete("lost")
    relay.cut()
    return await writing


@pytest.mark.parametrize(
    "write",
    [
        lambda client, _: client.put("lost", "1"),
        lambda client, _: client.transaction(Put("lost", "1"), when=[absent("free")]),
        lambda client, revision: client.put("lost", "1", if_revision=revision),
    ],
    ids=["plain", "condition on another key", "at a revision"],
)
def test_applied_write_is_not_applied_again(etcd, write):
    async def scenario():
        async with relayed(etcd) as (relay, client, direct):
            revision = await direct.put("lost", "0")
            with pytest.raises(OutcomeUnknown):
                await lose_reply(relay, direct, write(client, revision))
            assert await client.get("lost") is None

    asyncio.run(scenario())


def test_put_if_absent_does_not_revive_a_deleted_key(etcd):
    async def scenario():
        async with relayed(etcd) as (relay, client, direct):
            with pytest.raises(OutcomeUnknown, match="etcd could apply twice"):
                await lose_reply(relay, direct, client.put("lost", "1", if_absent=True))
            assert await client.get("lost") is None

    asyncio.run(scenario())


def test_write_at_a_revision_is_repeated(etcd):
    async def scenario():
        async with relayed(etcd) as (relay, client, direct):
            revision = await direct.put("lost", "0")
            assert await lose_request(relay, client.put("lost", "1", if_revision=revision)) == revision + 1

    asyncio.run(scenario())


@pytest.mark.parametrize("write", [AsyncClient.put, lambda client, *pair: client.transaction(Put(*pair))])
@pytest.mark.parametrize("first", ["etcd", "meteora"])
def test_write_is_not_repeated_across_a_swap(etcd, meteora, first, write):
    old, new = (etcd, meteora) if first == "etcd" else (meteora, etcd)

    async def scenario():
        async with relayed(old) as (relay, client, _):
            with pytest.raises(OutcomeUnknown):
                await lose_request(relay, write(client, "lost", "1"), then=new)
            assert await client.get("lost") is None

    asyncio.run(scenario())


def test_write_is_repeated_on_meteora_after_a_swap(etcd, meteora):
    async def scenario():
        async with relayed(etcd) as (relay, client, _):
            relay.target = meteora
            relay.cut()
            await client.status()
            await lose_request(relay, client.put("lost", "1"))
            assert await client.get("lost") == b"1"

    asyncio.run(scenario())


@pytest.mark.parametrize("own", ["etcd", "meteora"])
def test_new_connection_takes_no_write_to_another_cluster(etcd, new_etcd, own, meteora):
    address, stranger = (etcd if own == "etcd" else meteora), new_etcd().endpoints

    async def scenario():
        async with (
            Relay(address) as relay,
            AsyncClient([relay.address, address], timeout_seconds=PATIENT_SECONDS) as client,
        ):
            await client.entry("a")
            (connection,) = client._calls.pool._links().open[relay.address]
            relay.target = stranger
            relay.cut()
            await connection.closed
            await client.transaction(Put("a", "1"))

    asyncio.run(scenario())
    with Client(stranger, timeout_seconds=PATIENT_SECONDS) as client:
        assert client.get("a") is None


def test_blocking_client_and_its_mirror_follow_swaps(etcd, meteora):
    def use(address, swap):
        with Client(address, timeout_seconds=PATIENT_SECONDS) as client, client.mirror("") as mirror:
            for name, target in (("second", meteora), ("third", etcd)):
                swap(target)
                assert client.entry(name) is None
                client.put(name, "")
                assert list(mirror.until(lambda state, name=name: name in state, PATIENT_SECONDS)) == [name]
            with pytest.raises(NotSupported):
                client.status()

    async def scenario():
        async def swap(target):
            relay.target = target
            relay.cut()

        loop = asyncio.get_running_loop()
        async with Relay(etcd) as relay:
            await asyncio.to_thread(
                use, relay.address, lambda target: asyncio.run_coroutine_threadsafe(swap(target), loop).result()
            )

    asyncio.run(scenario())


@pytest.mark.parametrize("first", ["etcd", "meteora"])
def test_watch_notices_a_swap_before_its_first_response(etcd, meteora, first):
    old, new = (etcd, meteora) if first == "etcd" else (meteora, etcd)

    async def scenario():
        async with relayed(old) as (relay, client, _), client.watch("key", wait_seconds=5) as changes:
            relay.target = new
            relay.cut()
            with pytest.raises(HistoryGone):
                await anext(changes)

    asyncio.run(scenario())


def test_watch_notices_an_etcd_that_has_gone_back(new_etcd, free_port):
    ports = free_port(), free_port()
    old = new_etcd(ports=iter(ports).__next__)
    with Client(old.endpoints, timeout_seconds=PATIENT_SECONDS) as client, client.watch("a") as changes:
        client.put("a", "1")
        next(changes)
        old.kill(old.endpoints)
        new_etcd(ports=iter(ports).__next__)
        with pytest.raises(HistoryGone, match="gone back to revision 1"):
            next(changes)


def test_quiet_connection_stays_open(etcd, monkeypatch):
    pings = []
    ping = NodeConnection.ping
    monkeypatch.setattr(NodeConnection, "ping", lambda connection: (pings.append(connection), ping(connection)))
    monkeypatch.setattr("meteora.client.net.async_pool.KEEPALIVE_SECONDS", 0.5)

    async def scenario():
        async with relayed(etcd) as (relay, client, _), client.watch("quiet", wait_seconds=0.1) as changes:
            # An etcd ends a connection at its fourth ping.
            while len(pings) < 6:
                await anext(changes, None)
            assert relay.connections == 1

    asyncio.run(scenario())
