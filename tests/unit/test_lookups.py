"""A name without an answer from DNS keeps a node from no other peer."""

import asyncio
import socket
import threading

import pytest

from meteora.http2.dialling import open_socket
from meteora.lookups import MAX_LOOKUPS, addresses_of
from meteora.tls.hosts import Hosts

PATIENCE_SECONDS = 20


class SlowDns:
    """Each name leads to this host, but one that begins with `slow` only once `answers` is set."""

    def __init__(self):
        self.asked, self.answers = [], threading.Event()

    def __call__(self, host, port, *_, **__):
        if host.startswith("slow"):
            self.asked.append(host)
            self.answers.wait(2 * PATIENCE_SECONDS)
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", ("127.0.0.1", port))]


@pytest.fixture
def dns(no_leaks, monkeypatch):
    monkeypatch.setattr(socket, "getaddrinfo", dns := SlowDns())
    yield dns
    dns.answers.set()


async def give_up_on(host):
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(open_socket(host, 1), 0.001)


def test_retries_for_a_silent_name_hold_up_no_other(dns):
    async def story():
        for _ in range(100):
            await give_up_on("slow.test")
        with socket.create_server(("127.0.0.1", 0)) as listener:
            async with asyncio.timeout(PATIENCE_SECONDS):
                with await open_socket("peer.test", listener.getsockname()[1]) as connected:
                    assert connected.getpeername() == listener.getsockname()

    asyncio.run(story())


def test_retry_gets_the_answer_that_came_too_late(dns):
    async def story():
        await give_up_on("slow.test")
        asyncio.get_running_loop().call_soon(dns.answers.set)
        assert await addresses_of("slow.test", 1) == [(socket.AF_INET, ("127.0.0.1", 1))]

    asyncio.run(story())
    assert dns.asked == ["slow.test"]


def test_finished_lookup_is_not_cached(dns):
    dns.answers.set()
    for _ in range(2):
        asyncio.run(addresses_of("slow.test", 1))
        for thread in threading.enumerate():
            if thread.name == "meteora looks up":
                thread.join()
    assert dns.asked == ["slow.test"] * 2


def test_certificate_with_many_silent_names_holds_up_no_peer(dns, monkeypatch):
    async def story():
        hosts = Hosts([f"slow-{number}.test" for number in range(MAX_LOOKUPS + 1)])
        check = asyncio.ensure_future(hosts.match_by_dns("127.0.0.1"))
        await give_up_on("slow.test")
        assert await addresses_of("peer.test", 1)
        dns.answers.set()
        assert await check

    monkeypatch.setattr(socket, "getnameinfo", lambda *_: ("other.test", "0"))
    asyncio.run(story())


def test_limit_refuses_a_name_but_no_address(dns):
    async def story():
        for number in range(MAX_LOOKUPS):
            await give_up_on(f"slow-{number}.test")
        assert await addresses_of("127.0.0.1", 1)
        with pytest.raises(OSError, match="DNS lookups are pending"):
            await addresses_of("peer.test", 1)

    asyncio.run(story())
