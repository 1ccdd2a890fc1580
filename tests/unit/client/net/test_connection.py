"""A connection of the clients, with gRPC's own server at its other end."""

import asyncio
import gc
import socket
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress

import grpc
import pytest
import uvloop

from meteora.client import AsyncClient, Client
from meteora.client.net import blocking_connection
from meteora.client.net.connection import CachingDecoder
from meteora.errors import NotApplied, OutcomeUnknown
from meteora.http2.frames import MAX_STREAM_ID
from meteora.pb import common_pb2, kv_pb2, maintenance_pb2
from tests.unit.client.remote import Cable, Remote, hangs, remotes
from tests.unit.client.test_async_client import run

PATIENCE_SECONDS = 30.0

LONG = b"v" * (12 << 20)
"""Longer than what may be sent to a stream that nobody reads."""


@pytest.fixture
def node() -> Iterator[Remote]:
    with remotes(1) as (node,):
        yield node


def test_blocking_client_gets_a_long_value(node: Remote) -> None:
    node.store[b"key"] = LONG
    with Client(node.endpoint, timeout_seconds=PATIENCE_SECONDS) as client:
        assert client.get("key") == LONG


def test_asyncio_client_gets_a_long_value(node: Remote) -> None:
    async def scenario(client: AsyncClient) -> None:
        assert await client.get("key") == LONG

    node.store[b"key"] = LONG
    run(node.endpoint, scenario)


def test_blocking_client_outlives_its_stream_ids(node: Remote) -> None:
    with Client(node.endpoint, timeout_seconds=PATIENCE_SECONDS) as client:
        client.get("key")
        (used,) = client._calls.pool._links.get().open[node.endpoint]
        used._http2._next_id = MAX_STREAM_ID
        assert [client.get("key") for _ in range(3)] == [None] * 3
        assert used._socket.fileno() == -1


def test_asyncio_client_outlives_its_stream_ids(node: Remote) -> None:
    async def scenario(client: AsyncClient) -> None:
        await client.get("key")
        (used,) = client._calls.pool._links().open[node.endpoint]
        used._next_id = MAX_STREAM_ID
        assert [await client.get("key") for _ in range(3)] == [None] * 3
        assert used.is_closing

    run(node.endpoint, scenario)


def test_threads_put_and_get_long_values_side_by_side(node: Remote) -> None:
    values = {f"key{number}": bytes([number]) * 3_000_000 for number in range(8)}
    with Client(node.endpoint, timeout_seconds=PATIENCE_SECONDS) as client, ThreadPoolExecutor(8) as threads:
        list(threads.map(client.put, values.keys(), values.values()))
        assert list(threads.map(client.get, values)) == list(values.values())


def test_calls_beyond_what_a_connection_takes_are_made_on_another() -> None:
    node = Remote(max_streams=2)
    try:
        with Client(node.endpoint, timeout_seconds=PATIENCE_SECONDS) as client:
            client.put("key", "value")
            node.always = hangs
            threads = [threading.Thread(target=_ignore_end, args=(client,)) for _ in range(5)]
            node.requests.clear()
            for thread in threads:
                thread.start()
            while len(node.requests) < len(threads):
                assert node.arrived.wait(PATIENCE_SECONDS)
                node.arrived.clear()
            client.close()
            for thread in threads:
                thread.join()
    finally:
        node.stop()


def _ignore_end(client: Client) -> None:
    with pytest.raises(Exception, match="closed"):
        client.get("key")


def test_connection_that_died_while_nobody_used_it_is_replaced(node: Remote, monkeypatch: pytest.MonkeyPatch) -> None:
    with Cable(node.port) as cable, Client(cable.endpoint, timeout_seconds=PATIENCE_SECONDS) as client:
        node.knows({1: cable.endpoint}, 1)
        client.put("key", "before")
        cable.cut()
        # As if so much time had passed.
        monkeypatch.setattr(blocking_connection, "TRUSTED_SECONDS", 0.0)
        client.put("key", "after")
        # No attempt was made on the dead one, so no write was in doubt.
        assert [retry for *_, retry in node.names] == [False, False]


def test_silent_connection_is_checked_at_once_while_another_thread_reads(
    node: Remote, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(blocking_connection, "TRUSTED_SECONDS", 0.0)
    # Nothing but the node's answer ends the check in time.
    monkeypatch.setattr(blocking_connection, "KEEPALIVE_SECONDS", 1000.0)
    monkeypatch.setattr(blocking_connection, "READER_TIMEOUT_SECONDS", 1000.0)
    with Client(node.endpoint, timeout_seconds=4 * PATIENCE_SECONDS) as client, ThreadPoolExecutor(2) as threads:
        client.put("key", "value")
        node.arrived.clear()
        node.script.append(hangs)
        threads.submit(client.get, "key")
        assert node.arrived.wait(PATIENCE_SECONDS)
        try:
            # The other thread may not read yet at the first one.
            for _ in range(20):
                assert threads.submit(client.get, "key").result(PATIENCE_SECONDS) == b"value"
        finally:
            client.close()


def test_blocking_client_works_within_an_event_loop(node: Remote) -> None:
    async def story() -> None:
        with Client(node.endpoint, timeout_seconds=PATIENCE_SECONDS) as client:
            client.put("key", "value")

    asyncio.run(story())
    assert node.store == {b"key": b"value"}


def test_asyncio_client_works_on_uvloop(node: Remote) -> None:
    async def story() -> None:
        async with AsyncClient(node.endpoint, timeout_seconds=PATIENCE_SECONDS) as client:
            await client.put("key", LONG[:3_000_000])
            assert len((await client.status()).members) == 1

    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        runner.run(story())


def test_client_that_is_forgotten_leaves_nothing_behind(no_leaks: None, node: Remote) -> None:
    async def story() -> None:
        await AsyncClient(node.endpoint, timeout_seconds=PATIENCE_SECONDS).put("key", "value")
        gc.collect()

    Client(node.endpoint, timeout_seconds=PATIENCE_SECONDS).put("key", "value")
    asyncio.run(story())


def test_decoder_knows_a_block_again_until_the_table_changes() -> None:
    decoder = CachingDecoder()
    plain, indexed, added = b"\x00\x01a\x01b", b"\xbe", b"\x40\x01c\x01d"
    assert decoder.decode(plain) is decoder.decode(plain)
    assert decoder.decode(added) == [(b"c", b"d")]
    assert decoder.decode(indexed) == [(b"c", b"d")]
    assert decoder.decode(b"\x40\x01e\x01f") == [(b"e", b"f")]
    assert decoder.decode(indexed) == [(b"e", b"f")]


def test_server_that_speaks_no_http2_is_named() -> None:
    def answer_all(listener: socket.socket) -> None:
        # The listener's shutdown ends it.
        with suppress(OSError):
            while True:
                connection, _ = listener.accept()
                with connection:
                    connection.recv(1000)
                    connection.sendall(b"HTTP/1.1 400 Bad Request\r\n\r\n")

    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor(1) as threads:
        threads.submit(answer_all, listener)
        try:
            with (
                Client(f"127.0.0.1:{listener.getsockname()[1]}", timeout_seconds=0.3) as client,
                pytest.raises(NotApplied, match="does not speak HTTP/2"),
            ):
                client.get("key")
        finally:
            listener.shutdown(socket.SHUT_RDWR)


@contextmanager
def server_of(answers: dict[str, grpc.RpcMethodHandler]) -> Iterator[str]:
    """Serve methods, by their whole names, in place of a node. Yield the endpoint."""
    server = grpc.server(ThreadPoolExecutor(16))
    for name, handler in answers.items():
        service, _, method = name.rpartition("/")
        server.add_registered_method_handlers(service, {method: handler})
    port = server.add_insecure_port("127.0.0.1:0")
    server.start()
    try:
        yield f"127.0.0.1:{port}"
    finally:
        server.stop(None).wait()


def test_streams_that_nobody_reads_hold_up_no_other_call() -> None:
    pair = maintenance_pb2.KeyValue(key=b"key", value=LONG[: 1 << 20])
    part = maintenance_pb2.ExportPart(pairs=[pair]).SerializeToString()
    answers = {
        "meteora.raft.RaftService/NodeStatus": grpc.unary_unary_rpc_method_handler(lambda *_: b""),
        "meteora.maintenance.MaintenanceService/Export": grpc.unary_stream_rpc_method_handler(
            lambda *_: iter([part] * 8)
        ),
        "meteora.kv.KvService/Get": grpc.unary_unary_rpc_method_handler(
            lambda *_: kv_pb2.GetReply(value=b"value", state=common_pb2.OK).SerializeToString()
        ),
    }
    with (
        server_of(answers) as endpoint,
        Client(endpoint, timeout_seconds=PATIENCE_SECONDS) as client,
        ExitStack() as streams,
    ):
        for _ in range(6):
            next(streams.enter_context(closing(client.export())))
        assert client.get("key") == b"value"


def test_answer_that_can_not_be_read_leaves_a_write_in_doubt() -> None:
    answers = {
        "meteora.kv.KvService/Put": grpc.unary_unary_rpc_method_handler(lambda *_: b"\xff\xff"),
        "meteora.raft.RaftService/NodeStatus": grpc.unary_unary_rpc_method_handler(lambda *_: b""),
    }
    with (
        server_of(answers) as endpoint,
        Client(endpoint, timeout_seconds=0.3) as client,
        pytest.raises(OutcomeUnknown, match="the response can't be decoded"),
    ):
        client.put("key", "value")
