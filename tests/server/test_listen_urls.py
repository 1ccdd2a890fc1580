"""Unix sockets, port 0 and IPv6 on the listeners of a node."""

import socket
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import grpc
import pytest

from meteora.pb.etcd import rpc_pb2 as pb
from meteora.pb.etcd.rpc_pb2_grpc import ClusterStub, KVStub
from meteora.rpc.host import slots
from meteora.server.assembly import Server
from tests.etcd.conftest import Watcher
from tests.ipv6 import needs_ipv6
from tests.server.served import CALL_SECONDS, CHANNEL_OPTIONS, LoopThread, config_of


@pytest.fixture(autouse=True)
def short_paths(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


@contextmanager
def serving(free_port: Callable[[], int], *urls: str, has_etcd_flags: bool = True) -> Iterator[Server]:
    server = Server(config_of(Path.cwd(), free_port, 1, listen_client_urls=urls, has_etcd_flags=has_etcd_flags))
    with LoopThread() as thread:
        thread.run(server.start())
        try:
            yield server
        finally:
            thread.run(server.stop())


def client_urls(target: str) -> list[str]:
    """Write a key, and return the URLs that the only member advertises."""
    with grpc.insecure_channel(target, CHANNEL_OPTIONS) as channel:
        KVStub(channel).Put(pb.PutRequest(key=b"a"), timeout=CALL_SECONDS)
        return list(ClusterStub(channel).MemberList(pb.MemberListRequest(), timeout=CALL_SECONDS).members[0].clientURLs)


def test_unix_socket_serves_also_after_a_restart(free_port: Callable[[], int]) -> None:
    for _ in range(2):
        with serving(free_port, "unix://clients:0"):
            assert client_urls("unix:clients:0") == ["unix://clients:0"]


def test_each_unix_connection_has_its_own_limit(free_port: Callable[[], int], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(slots, "MAX_STREAMS", 2)
    with serving(free_port, "unix://clients:0"), ExitStack() as stack:
        for _ in range(2):
            channel = stack.enter_context(grpc.insecure_channel("unix:clients:0", CHANNEL_OPTIONS))
            assert all(stack.enter_context(Watcher(channel)).create(b"a").created for _ in range(2))
        with pytest.raises(grpc.RpcError, match="on the connection from unix:"):
            stack.enter_context(Watcher(channel)).next()


def test_port_0_is_advertised_as_the_real_one(free_port: Callable[[], int]) -> None:
    with serving(free_port, "http://127.0.0.1:0") as server:
        address = f"127.0.0.1:{server.ports.kv.port}"
        assert client_urls(address) == [f"http://{address}"]


@needs_ipv6
@pytest.mark.parametrize("has_etcd_flags", [True, False])
def test_wildcard_takes_ipv6_only_with_etcds_flags(free_port: Callable[[], int], has_etcd_flags: bool) -> None:
    port = free_port()
    url = f"http://0.0.0.0:{port}"
    with serving(free_port, url, has_etcd_flags=has_etcd_flags), socket.socket(socket.AF_INET6) as client:
        assert (client.connect_ex(("::1", port)) == 0) == has_etcd_flags
        assert client_urls(f"127.0.0.1:{port}")
