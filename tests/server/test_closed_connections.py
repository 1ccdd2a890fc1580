"""A closed connection leaves no cycle of references: clients that come and go cost no memory until a collection."""

import asyncio
import gc
import http.client
import ssl
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

import grpc
import pytest

from meteora.http2.connection import Connection
from meteora.pb import kv_pb2
from meteora.pb.kv_pb2_grpc import KvServiceStub
from meteora.tls import Certificates, OutgoingTls
from meteora.transport.dialler import Dialler
from tests.certificates import SOON, Authority
from tests.polling import wait_until
from tests.server.served import CHANNEL_OPTIONS, PATIENCE_SECONDS, ServedNode, served_cluster


@pytest.fixture(scope="module")
def authority(tmp_path_factory: pytest.TempPathFactory) -> Authority:
    return Authority(tmp_path_factory.mktemp("authority"))


@pytest.fixture(scope="module", params=["plain", "tls"])
def node(
    request: pytest.FixtureRequest,
    tmp_path_factory: pytest.TempPathFactory,
    free_port: Callable[[], int],
    authority: Authority,
) -> Iterator[ServedNode]:
    kv = authority.issue("kv", not_after=SOON)
    settings = {"cert_file": kv.cert, "key_file": kv.key} if request.param == "tls" else {}
    with served_cluster(tmp_path_factory.mktemp("alone"), free_port, 1, **settings) as cluster:
        yield cluster.leader


def ask_by_http1(node: ServedNode, authority: Authority) -> None:
    address = node.config.kv_address
    if node.config.cert_file is None:
        connection = http.client.HTTPConnection(address, timeout=PATIENCE_SECONDS)
    else:
        context = ssl.create_default_context(cafile=authority.ca)
        connection = http.client.HTTPSConnection(address, timeout=PATIENCE_SECONDS, context=context)
    with closing(connection):
        connection.request("GET", "/version")
        assert connection.getresponse().read()


def ask_by_grpc(node: ServedNode, authority: Authority) -> None:
    address = node.config.kv_address
    if node.config.cert_file is None:
        channel = grpc.insecure_channel(address, CHANNEL_OPTIONS)
    else:
        credentials = grpc.ssl_channel_credentials(Path(authority.ca).read_bytes())
        channel = grpc.secure_channel(address, credentials, CHANNEL_OPTIONS)
    with channel:
        KvServiceStub(channel).Get(kv_pb2.GetReq(key=b"k"), timeout=PATIENCE_SECONDS)


def ask_as_a_peer(node: ServedNode, authority: Authority) -> None:
    tls = OutgoingTls(Certificates(authority.files("peer"))) if node.config.cert_file else None

    async def ask() -> None:
        async with Dialler(tls).open_channel(node.config.kv_address) as channel:
            await KvServiceStub(channel).Get(kv_pb2.GetReq(key=b"k"), timeout=PATIENCE_SECONDS)

    asyncio.run(ask())


@pytest.mark.parametrize("ask", [ask_by_grpc, ask_by_http1, ask_as_a_peer])
def test_closed_connection_is_freed_without_the_collector(
    node: ServedNode, authority: Authority, ask: Callable[[ServedNode, Authority], None]
) -> None:
    gc.collect()
    gc.disable()
    try:
        before = connections()
        ask(node, authority)
        wait_until(lambda: connections() <= before, "the connection is freed")
    finally:
        gc.enable()


def connections() -> int:
    return sum(isinstance(each, Connection) for each in gc.get_objects())
