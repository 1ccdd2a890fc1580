"""The cost of a request: the function calls of Python from the request to the response.

Times differ from machine to machine and from hour to hour; this does not. A change that raises it is to say why.
"""

import asyncio
import sys
from collections.abc import Callable
from pathlib import Path
from types import FrameType
from typing import Any
from unittest.mock import patch

import pytest
import uvloop

from meteora.config import NodeConfig
from meteora.features import LEVEL_OF_REVISIONS
from meteora.http2 import Endpoint, encode_headers
from meteora.http2.frames import (
    DATA,
    END_HEADERS,
    END_STREAM,
    HEADERS,
    MAX_WINDOW_BYTES,
    PREFACE,
    Setting,
    frame,
    settings_frame,
    window_update_frame,
)
from meteora.http2.server import ServerConnection
from meteora.pb import kv_pb2
from meteora.pb.etcd import rpc_pb2
from meteora.rpc.call import TRAILERS_OK
from meteora.rpc.host import frame as framed
from meteora.server.assembly import Server

MAX_CALLS_OF_A_PUT = 115
MAX_CALLS_OF_A_GET = 87
MAX_CALLS_OF_A_TRANSACTION = 360
"""Calls of functions, in Python and in C, on the loop's thread; with 256 requests at a time on one node. Eight in a
hundred above what was seen on Python 3.11."""

AT_A_TIME = 256
REQUESTS = 5_120


class Wire(asyncio.Transport):
    """Stands for the socket, and counts the answers that are written to it."""

    def __init__(self) -> None:
        super().__init__()
        self.unanswered = 0
        self.is_answered = asyncio.Event()

    def write(self, data: Any) -> None:
        self.unanswered -= data.count(TRAILERS_OK)
        if self.unanswered == 0:
            self.is_answered.set()

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        pass

    def is_closing(self) -> bool:
        return False

    def close(self) -> None:
        pass


class Caller:
    """One client, of which only the bytes are there that it sends."""

    def __init__(self, endpoint: Endpoint, path: str, message: bytes, *, has_ids: bool) -> None:
        self._wire = Wire()
        self._connection = ServerConnection(endpoint)
        self._connection.connection_made(self._wire)
        opening = settings_frame({Setting.INITIAL_WINDOW_SIZE: MAX_WINDOW_BYTES})
        self._connection.data_received(PREFACE + opening + window_update_frame(0, MAX_WINDOW_BYTES - 2**16))
        fields = {
            b":method": b"POST",
            b":scheme": b"http",
            b":path": path.encode(),
            b"content-type": b"application/grpc",
            b"te": b"trailers",
        }
        self._block = encode_headers(fields.items())
        self._body = framed(message)
        self._next_id = 1
        self._has_ids = has_ids

    def _headers(self, stream_id: int) -> bytes:
        if not self._has_ids:
            return self._block
        request_id = b"7-%d-%d-0" % (stream_id, max(1, stream_id - 2 * AT_A_TIME))
        return self._block + encode_headers([(b"meteora-request-id", request_id)])

    def requests(self, count: int) -> bytes:
        """So many, as they come in one read."""
        ids = range(self._next_id, self._next_id + 2 * count, 2)
        self._next_id = ids[-1] + 2
        return b"".join(
            [
                frame(HEADERS, END_HEADERS, each, self._headers(each)) + frame(DATA, END_STREAM, each, self._body)
                for each in ids
            ]
        )

    async def send(self, reads: list[bytes]) -> None:
        """Each of them, once all before are answered."""
        for read in reads:
            self._wire.unanswered = AT_A_TIME
            self._wire.is_answered.clear()
            self._connection.data_received(read)
            async with asyncio.timeout(20):
                await self._wire.is_answered.wait()

    def leave(self) -> None:
        """Ends the connection."""
        self._connection.connection_lost(None)


class Counter:
    """Counts calls on this thread."""

    def __init__(self) -> None:
        self.calls = 0

    def note(self, frame: FrameType, event: str, argument: object) -> None:
        self.calls += event in ("call", "c_call")

    def __enter__(self) -> "Counter":
        sys.setprofile(self.note)
        return self

    def __exit__(self, *_: object) -> None:
        sys.setprofile(None)


def calls_of_one(config: NodeConfig, path: str, message: bytes, *, has_ids: bool = False) -> float:
    """The calls that one of many such requests at a time takes."""
    endpoints: list[Endpoint] = []

    def remembered(*arguments: Any) -> Endpoint:
        endpoints.append(Endpoint(*arguments))
        return endpoints[-1]

    async def story() -> float:
        with patch("meteora.rpc.http2_host.Endpoint", remembered):
            server = Server(config)
            await server.start()
        try:
            async with asyncio.timeout(20):
                node = server.node
                while not node.leads or node.staleness.is_behind or node.feature_level.current < LEVEL_OF_REVISIONS:
                    await asyncio.sleep(0.01)
            # The Raft port's is the first.
            caller = Caller(endpoints[1], path, message, has_ids=has_ids)
            warm_up, counted = ([caller.requests(AT_A_TIME) for _ in range(REQUESTS // AT_A_TIME)] for _ in range(2))
            await caller.send(warm_up)
            with Counter() as counter:
                await caller.send(counted)
            caller.leave()
            return counter.calls / REQUESTS
        finally:
            await server.stop()

    return uvloop.run(story())


@pytest.fixture
def config(tmp_path: Path, free_port: Callable[[], int]) -> NodeConfig:
    # Work per tick would count for more on a slower machine.
    return NodeConfig(
        address="127.0.0.1",
        raft_port=free_port(),
        kv_port=free_port(),
        data_directory=tmp_path / "data",
        tick_seconds=1.0,
    )


def test_a_put_costs_no_more_than_it_did(config: NodeConfig) -> None:
    message = kv_pb2.PutReq(key=b"key", value=b"v" * 64).SerializeToString()
    assert calls_of_one(config, "/meteora.kv.KvService/Put", message) <= MAX_CALLS_OF_A_PUT


def test_a_get_costs_no_more_than_it_did(config: NodeConfig) -> None:
    message = kv_pb2.GetReq(key=b"key").SerializeToString()
    assert calls_of_one(config, "/meteora.kv.KvService/Get", message) <= MAX_CALLS_OF_A_GET


def test_transaction_with_request_id_costs_little(config: NodeConfig) -> None:
    put = rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=b"key", value=b"v" * 64))
    message = rpc_pb2.TxnRequest(success=[put]).SerializeToString()
    calls = calls_of_one(config, "/etcdserverpb.KV/Txn", message, has_ids=True)
    assert calls <= MAX_CALLS_OF_A_TRANSACTION
