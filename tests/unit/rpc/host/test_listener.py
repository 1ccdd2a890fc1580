import errno
import socket
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import pytest

from meteora.addresses import UNIX_PORT
from meteora.errors import AddressInUse
from meteora.rpc.host import listener
from meteora.rpc.host.listener import address_of, bind, listen

HOST = "127.0.0.1"
OTHER = "127.0.0.2"
NAME = "node-1"


@contextmanager
def bound(host: str, port: int) -> Iterator[socket.socket]:
    """The only socket of a host with one address."""
    [sock] = bind(host, port)
    with sock:
        yield sock


@pytest.fixture
def name_of(monkeypatch: pytest.MonkeyPatch) -> Callable[..., None]:
    """Gives `NAME` these addresses, as the system's hosts file would."""

    def name(*addresses: str) -> None:
        def getaddrinfo(_host: str, port: int, **_options: Any) -> list[Any]:
            families = [socket.AF_INET6 if ":" in each else socket.AF_INET for each in addresses]
            return [
                (family, socket.SOCK_STREAM, 6, "", (each, port))
                for family, each in zip(families, addresses, strict=True)
            ]

        monkeypatch.setattr(listener.socket, "getaddrinfo", getaddrinfo)

    return name


def test_port_0_is_any_free_port() -> None:
    with bound(HOST, 0) as sock:
        assert sock.getsockname()[1] > 0


def test_nothing_listens_on_a_port_that_is_only_bound() -> None:
    with bound(HOST, 0) as sock, pytest.raises(ConnectionRefusedError):
        socket.create_connection(sock.getsockname())


def test_clients_can_connect_to_a_port_that_is_listened_on() -> None:
    with bound(HOST, 0) as sock:
        listen([sock], *sock.getsockname())
        with socket.create_connection(sock.getsockname()):
            pass


def test_a_port_is_never_shared() -> None:
    with bound(HOST, 0) as sock:
        assert sock.getsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT) == 0


def test_a_port_that_somebody_listens_on_is_an_error() -> None:
    with socket.create_server((HOST, 0)) as other:
        port = other.getsockname()[1]
        with pytest.raises(AddressInUse, match=f"can't listen on {HOST}:{port}: it is in use by another process"):
            bind(HOST, port)


def test_of_two_who_bound_a_port_only_the_first_can_listen() -> None:
    with bound(HOST, 0) as first:
        port = first.getsockname()[1]
        with bound(HOST, port) as second:
            listen([first], HOST, port)
            with pytest.raises(AddressInUse, match="it is in use by another process"):
                listen([second], HOST, port)


@pytest.mark.parametrize("host", ["203.0.113.1", "no-such-host.invalid"])
def test_an_address_of_another_host_is_an_error(host: str) -> None:
    with pytest.raises(AddressInUse, match="it is not an address of this host"):
        bind(host, 0)


def test_a_name_with_several_addresses_has_one_port_on_all(name_of: Callable[..., None]) -> None:
    name_of(HOST, OTHER, HOST)
    with ExitStack() as opened:
        sockets = [opened.enter_context(each) for each in bind(NAME, 0)]
        port = sockets[0].getsockname()[1]
        assert [each.getsockname() for each in sockets] == [(HOST, port), (OTHER, port)]


def test_any_port_is_one_that_is_free_on_all_addresses(
    name_of: Callable[..., None], monkeypatch: pytest.MonkeyPatch
) -> None:
    with socket.create_server((OTHER, 0)) as other:
        taken_port = other.getsockname()[1]
        chosen = iter([taken_port, 0])

        class Socket(socket.socket):
            """The system chooses, for port 0 on the first address, the one that is taken on the second."""

            def bind(self, address: Any) -> None:
                host, port = address
                super().bind((host, port or next(chosen)))

        name_of(HOST, OTHER)
        monkeypatch.setattr(listener.socket, "socket", Socket)
        sockets = bind(NAME, 0)
        ports = {each.getsockname()[1] for each in sockets}
        for each in sockets:
            each.close()
    assert len(sockets) == 2
    assert len(ports) == 1
    assert taken_port not in ports


def test_a_port_that_is_taken_on_one_of_the_addresses_is_an_error(name_of: Callable[..., None]) -> None:
    name_of(HOST, OTHER)
    with socket.create_server((OTHER, 0)) as other:
        port = other.getsockname()[1]
        with pytest.raises(
            AddressInUse, match=f"can't listen on {NAME}:{port}: at {OTHER}, it is in use by another process"
        ):
            bind(NAME, port)
        # The port on the first address is free again.
        with socket.create_server((HOST, port)):
            pass


def test_an_address_of_a_name_that_this_host_lacks_is_skipped(name_of: Callable[..., None]) -> None:
    name_of("203.0.113.1", HOST)
    with bound(NAME, 0) as sock:
        assert sock.getsockname()[0] == HOST


def test_an_address_of_a_family_that_is_off_is_skipped(
    name_of: Callable[..., None], monkeypatch: pytest.MonkeyPatch
) -> None:
    class WithoutIpv6(socket.socket):
        def __init__(self, family: int = socket.AF_INET, *rest: Any, **options: Any) -> None:
            if family == socket.AF_INET6:
                raise OSError(errno.EAFNOSUPPORT, "Address family not supported by protocol")
            super().__init__(family, *rest, **options)

    name_of("::1", HOST)
    monkeypatch.setattr(listener.socket, "socket", WithoutIpv6)
    with bound(NAME, 0) as sock:
        assert sock.getsockname()[0] == HOST


def test_connections_of_clients_that_lost_their_power_are_found() -> None:
    with bound(HOST, 0) as sock:
        listen([sock], *sock.getsockname())
        with socket.create_connection(sock.getsockname()):
            sock.setblocking(True)
            connection, _ = sock.accept()
            with connection:
                assert connection.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE) == 1


@pytest.mark.parametrize(("host", "address"), [(HOST, "127.0.0.1:5000"), ("::1", "[::1]:5000"), ("node", "node:5000")])
def test_an_address_can_be_written_down(host: str, address: str) -> None:
    assert address_of(host, 5000) == address


def test_unix_socket_of_a_running_server_is_kept(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    with bound("socket", UNIX_PORT) as first:
        listen([first], "socket", UNIX_PORT)
        with pytest.raises(AddressInUse, match="can't listen on socket: the path is in use by another process or file"):
            bind("socket", UNIX_PORT)


def test_unix_socket_replaces_no_other_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    Path("file").write_text("kept")
    with pytest.raises(AddressInUse):
        bind("file", UNIX_PORT)
    assert Path("file").read_text() == "kept"
