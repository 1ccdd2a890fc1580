"""Certificates and hosts, by etcd's rules: on a list, where a node connects, and where a peer comes from."""

import asyncio
import socket
import threading
from collections.abc import Iterator

import pytest

from meteora.tls import Certificates, OutgoingTls, Refusal, layer
from meteora.tls.hosts import Hosts
from tests.certificates import Authority
from tests.polling import until
from tests.unit.http2.peers import run
from tests.unit.tls.ends import connected, echo, outgoing, refusal_of, serving


@pytest.mark.parametrize(
    ("pattern", "host", "matches"),
    [
        ("a.db.test", "A.DB.test", True),
        ("A.db.test", "a.db.test.", True),
        ("*.db.test", "a_1.db.test", True),
        ("*.db.test", "*.db.test", True),
        ("a.db.test.", "a.db.test", False),
        ("*.db.test", "db.test", False),
        ("*.db.test", ".db.test", False),
        ("*.db.test", "a.b.db.test", False),
        ("*.db.test", "-a.db.test", False),
        ("a*.db.test", "ab.db.test", False),
        ("a.*.test", "a.db.test", False),
        ("a.db.test", "*.db.test", False),
        ("k.test", "\N{KELVIN SIGN}.test", False),
        ("10.0.0.1", "10.0.0.1", False),
    ],
)
def test_dns_name_matches_as_in_go(pattern: str, host: str, matches: bool) -> None:
    assert Hosts(dns_names=(pattern,)).include(host) is matches


@pytest.mark.parametrize("host", ["10.0.0.1", "::ffff:10.0.0.1", "fd00::1", "[FD00:0::1]"])
def test_address_matches_in_each_form(host: str) -> None:
    assert Hosts(addresses=("10.0.0.1", "FD00:0:0:0:0:0:0:1")).include(host)


def test_wildcard_certificate_passes_a_list_of_hosts(authority: Authority) -> None:
    async def story() -> None:
        async with (
            serving(authority.files("server"), "HOST=a.db.test") as server,
            connected(server.port, outgoing(authority.files("client", "*.db.test"))) as client,
        ):
            assert await echo(client, b"hello") == b"hello"

    run(story())


def test_email_address_passes_no_list_of_hosts(authority: Authority) -> None:
    async def story() -> None:
        async with serving(authority.files("server"), "HOST=a@db.test") as server:
            assert "not allowed here" in await refusal_of(server.port, outgoing(authority.files("client", "a@db.test")))

    run(story())


def test_listed_server_must_also_be_for_its_host(authority: Authority) -> None:
    async def story() -> None:
        certificates = Certificates(authority.files("client"), checks_address=False)
        tls = OutgoingTls(certificates, allowed_names=("node1",), checks_host=True)
        async with serving(authority.files("server", "node1", "localhost")) as server:
            assert "not valid for '127.0.0.1'" in await refusal_of(server.port, tls)
            async with connected(server.port, tls, "0.0.0.0") as client:
                assert await echo(client, b"hello") == b"hello"

    run(story())


@pytest.fixture
def dns(no_leaks: None, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Stand in for the system's DNS: here.test is this host, whose own name is a.b.reverse.test."""
    is_over = threading.Event()

    def forward(name: str, port: int | None, **_: object) -> list[tuple[object, ...]]:
        if name == "slow.test":
            is_over.wait()
        if name == "unknown.test":
            raise socket.gaierror
        return [
            (
                socket.AF_INET,
                socket.SOCK_STREAM,
                0,
                "",
                ("127.0.0.2" if name == "there.test" else "127.0.0.1", port or 0),
            )
        ]

    def reverse(*_: object) -> tuple[str, str]:
        return "a.b.reverse.test", "0"

    monkeypatch.setattr(socket, "getaddrinfo", forward)
    monkeypatch.setattr(socket, "getnameinfo", reverse)
    yield
    is_over.set()


@pytest.mark.usefixtures("dns")
@pytest.mark.parametrize(
    "hosts", ["127.0.0.1", "127.0.0.2 unknown.test slow.test here.test", "*.reverse.test", "no-host@a.test"]
)
def test_peer_at_a_host_of_its_certificate_is_admitted(authority: Authority, hosts: str) -> None:
    async def story() -> None:
        async with (
            serving(authority.files("server"), checks_host=True) as server,
            connected(server.port, outgoing(authority.files("client", *hosts.split()))) as client,
        ):
            assert await echo(client, b"hello" * 10_000) == b"hello" * 10_000

    asyncio.run(story())


@pytest.mark.usefixtures("dns")
@pytest.mark.parametrize("hosts", ["127.0.0.2", "there.test unknown.test *.other.test"])
def test_peer_at_another_host_is_refused(authority: Authority, hosts: str) -> None:
    async def story() -> None:
        async with serving(authority.files("server"), checks_host=True) as server:
            refusal = await refusal_of(server.port, outgoing(authority.files("client", *hosts.split())))
            assert "this certificate was presented by 127.0.0.1" in refusal

    asyncio.run(story())


@pytest.mark.usefixtures("dns")
def test_lookup_ends_with_the_time_of_its_handshake(authority: Authority, monkeypatch: pytest.MonkeyPatch) -> None:
    async def story() -> None:
        async with serving(authority.files("server"), checks_host=True) as server:
            await refusal_of(server.port, outgoing(authority.files("client", "slow.test")))
            await until(lambda: server.refused == {Refusal.TIMEOUT: 1} and len(asyncio.all_tasks()) == 1)

    monkeypatch.setattr(layer, "ACCEPTED_SECONDS", 0.3)
    asyncio.run(story())


def test_systems_dns_confirms_localhost(authority: Authority) -> None:
    async def story() -> None:
        async with (
            serving(authority.files("server"), checks_host=True) as server,
            connected(server.port, outgoing(authority.files("client", "localhost"))) as client,
        ):
            assert await echo(client, b"hello") == b"hello"

    run(story())
