"""How clients find a node by its name. The system's answers are given here; all that is connected to is real."""

import socket
import threading
from collections.abc import Callable
from typing import Any

import pytest

from meteora.client import AsyncClient, Client
from meteora.client.net.dialling import NameNotFound, connected_socket, in_thread
from meteora.errors import NotApplied
from tests.unit.client.remote import Remote, dead_endpoint, remotes, silent_endpoint
from tests.unit.client.test_async_client import run

PATIENCE_SECONDS = 30.0

Names = dict[str, list[tuple[str, int]]]


@pytest.fixture
def names(monkeypatch: pytest.MonkeyPatch) -> Names:
    """The system's names and addresses, which can change at any time."""
    known: Names = {}
    by_system = socket.getaddrinfo

    def look_up(host: str, port: int, *arguments: Any, **options: Any) -> list[Any]:
        if host.replace(".", "").isdigit():
            return by_system(host, port, *arguments, **options)
        if host not in known:
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return [(socket.AF_INET, socket.SOCK_STREAM, 6, "", address) for address in known[host]]

    monkeypatch.setattr(socket, "getaddrinfo", look_up)
    return known


def address_of(endpoint: str) -> tuple[str, int]:
    host, _, port = endpoint.rpartition(":")
    return host, int(port)


def test_blocking_client_tries_all_addresses_of_a_name(names: Names) -> None:
    with remotes(1) as (node,), dead_endpoint() as dead:
        names["node1"] = [address_of(dead), address_of(node.endpoint)]
        with Client("node1:5000", timeout_seconds=PATIENCE_SECONDS) as client:
            client.put("key", "value")
        assert node.store == {b"key": b"value"}


def test_asyncio_client_tries_all_addresses_of_a_name(names: Names) -> None:
    async def scenario(client: AsyncClient) -> None:
        await client.put("key", "value")

    with remotes(1) as (node,), dead_endpoint() as dead:
        names["node1"] = [address_of(dead), address_of(node.endpoint)]
        run("node1:5000", scenario)
        assert node.store == {b"key": b"value"}


def test_name_that_appears_while_a_request_waits_is_found(names: Names) -> None:
    with remotes(1) as (node,), Client("node1:5000", timeout_seconds=PATIENCE_SECONDS) as client:
        putting = threading.Thread(target=client.put, args=("key", "value"))
        putting.start()
        names["node1"] = [address_of(node.endpoint)]
        putting.join()
        assert node.store == {b"key": b"value"}


def test_name_that_moves_is_followed(names: Names) -> None:
    first = Remote()
    with remotes(1) as (second,), Client("node1:5000", timeout_seconds=PATIENCE_SECONDS) as client:
        names["node1"] = [address_of(first.endpoint)]
        client.put("key", "before")
        names["node1"] = [address_of(second.endpoint)]
        first.stop()
        client.put("key", "after")
        assert second.store == {b"key": b"after"}


def test_name_that_nobody_knows_is_the_reason(names: Names) -> None:
    with (
        Client("node1:5000", timeout_seconds=0.2) as client,
        pytest.raises(NotApplied, match="node1:5000: can't resolve its host name: Name or service not known"),
    ):
        client.put("key", "value")


def test_host_that_can_be_no_name_is_not_found() -> None:
    with pytest.raises(NameNotFound):
        connected_socket("a" * 64 + ".example", 5000, lambda: False)


def test_attempt_that_is_given_up_ends(no_leaks: None) -> None:
    # The listener's queue is full, so it does not answer.
    with socket.create_server(("127.0.0.1", 0), backlog=0) as listener:
        filling = [socket.socket() for _ in range(4)]
        for each in filling:
            each.setblocking(False)
            each.connect_ex(listener.getsockname())
        asked: list[None] = []
        with pytest.raises(OSError, match="no answer"):
            connected_socket(*listener.getsockname(), lambda: asked.append(None) or len(asked) > 2)
        for each in filling:
            each.close()


@pytest.mark.parametrize("endpoint_of", [dead_endpoint, silent_endpoint])
def test_closing_a_client_ends_its_attempts_to_connect(endpoint_of: Callable[..., Any], no_leaks: None) -> None:
    with endpoint_of() as endpoint, Client(endpoint, timeout_seconds=0.2) as client, pytest.raises(NotApplied):
        client.get("key")


def test_program_that_can_start_no_threads_dials_all_the_same(monkeypatch: pytest.MonkeyPatch) -> None:
    start = threading.Thread.start

    def refuse(thread: threading.Thread) -> None:
        if not thread.name.startswith("meteora"):
            start(thread)  # The node's, which is in this process, too.
            return
        # As Python 3.12 and later do while the interpreter ends.
        raise RuntimeError("can't create new thread at interpreter shutdown")

    with remotes(1) as (node,), Client(node.endpoint, timeout_seconds=PATIENCE_SECONDS) as client:
        node.knows({1: node.endpoint}, 1)
        monkeypatch.setattr(threading.Thread, "start", refuse)
        assert client.status().leader_id == 1


def test_result_that_comes_too_late_is_given_back() -> None:
    may_end, given_back = threading.Event(), threading.Event()
    future = in_thread(lambda: may_end.wait(PATIENCE_SECONDS), lambda _: given_back.set())
    future.cancel()
    may_end.set()
    assert given_back.wait(PATIENCE_SECONDS)
