"""Every recipe of both clients follows the members and logs outages."""

import asyncio
import threading
from collections import Counter
from contextlib import contextmanager
from random import Random

import pytest

from meteora.client import AsyncClient, Client
from meteora.client.core import routing
from meteora.embedded.proxy import Proxy
from tests.client.conftest import PATIENT_SECONDS
from tests.client.recipes import all_recipes
from tests.polling import wait_until
from tests.server.served import LoopThread, Protection, config_of, served_cluster, served_node

pytestmark = pytest.mark.long


@pytest.fixture
def old(tmp_path, free_port):
    with served_cluster(tmp_path, free_port, 1) as cluster:
        yield cluster.nodes[0]


@pytest.fixture
def new(old, tmp_path, free_port):
    return config_of(tmp_path, free_port, 2, peer_raft_address=old.config.raft_address)


def wait_for(read, expected):
    wait_until(lambda: read() == expected, f"the result is {expected}", 2 * PATIENT_SECONDS)


def unaware(clients, config):
    return [name for name, each in clients.items() if config.kv_address not in each._calls.routes.endpoints]


def events(caplog):
    return Counter(record.msg.name for record in caplog.records if record.name == "meteora.client")


@contextmanager
def replacing(old, new):
    """Add a member, and yield a client of it, and a function that removes the old one."""

    def remove():
        operator.leave(1)
        old.end()

    with served_node(old.thread, new), Client(new.kv_address, timeout_seconds=PATIENT_SECONDS) as operator:
        wait_for(lambda: len(old.node.members.configuration.voters), 2)
        yield operator, remove


def test_all_recipes_survive_a_move(old, new):
    with (
        LoopThread() as loop,
        all_recipes(old.config.kv_address, loop, timeout_seconds=PATIENT_SECONDS) as clients,
        replacing(old, new) as (operator, remove),
    ):
        wait_for(lambda: unaware(clients, new), [])
        remove()
        for kind in ("", "async-"):
            operator.enqueue(f"{kind}take/", "")
            operator.delete(f"{kind}announce")
        wait_for(lambda: [operator.get(f"{kind}announce") for kind in ("", "async-")], [b"", b""])
        for kind in ("", "async-"):
            wait_for(lambda kind=kind: any(each.lease_id for each in operator.entries(f"{kind}take/")), True)
        for each in clients.values():
            loop.run(each.close()) if isinstance(each, AsyncClient) else each.close()
        assert [each.key for each in operator.entries("") if each.lease_id and "lock" in each.key] == []


def test_all_recipes_log_an_outage_and_its_end_once(old, caplog):
    with LoopThread() as loop, all_recipes(old.config.kv_address, loop) as clients:
        old.end()
        began = {"mirrors are not current": 4, "cluster is unavailable": len(clients) - 4}
        wait_for(lambda: events(caplog), began)
        with served_node(old.thread, old.config):
            ended = {"mirrors are current again": 4, "cluster is available again": len(clients) - 4}
            wait_for(lambda: events(caplog), began | ended)
            for each in clients.values():
                loop.run(each.close()) if isinstance(each, AsyncClient) else each.close()


def test_plain_calls_survive_a_move_without_a_thread(old, new, monkeypatch):
    monkeypatch.setattr(routing, "STALE_SECONDS", 0.0)
    before = set(threading.enumerate())
    with Client(old.config.kv_address, timeout_seconds=PATIENT_SECONDS) as client:
        client.entry("a")
        with replacing(old, new) as (_, remove):
            wait_for(lambda: client.entry("a") or unaware({"plain": client}, new), [])
            remove()
            assert client.entry("a") is None
            assert "meteora client" not in [each.name for each in set(threading.enumerate()) - before]


def test_watch_stays_with_its_load_balancer(tmp_path, free_port, caplog):
    async def scenario():
        balancer, hidden = (Proxy("127.0.0.1", config.kv_port, Random(1)) for _ in range(2))
        hidden.cut()
        await balancer.listen("127.0.0.1", port)
        await hidden.listen("127.0.0.1", hidden_port)
        try:
            client = AsyncClient(f"127.0.0.1:{port}", timeout_seconds=PATIENT_SECONDS)
            async with client, client.watch("a") as changes:
                routes = client._calls.routes
                before = routes.refreshed_at
                await asyncio.to_thread(wait_for, lambda: routes.refreshed_at > before, True)
                assert await client.put("a", "") == (await anext(changes)).revision
        finally:
            await balancer.close()
            await hidden.close()

    port, hidden_port = free_port(), free_port()
    urls = (f"{Protection.current.scheme}://127.0.0.1:{hidden_port}",)
    with served_cluster(tmp_path, free_port, 1, advertise_client_urls=urls) as cluster:
        config = cluster.nodes[0].config
        asyncio.run(scenario())
    assert not events(caplog)
