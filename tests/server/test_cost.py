"""The cost of a request: the function calls of Python from the request to the response.

Times differ from machine to machine and from hour to hour; this does not. A change that raises it is to say why.
"""

import asyncio
import sys
from collections.abc import Callable, Sequence
from pathlib import Path
from types import FrameType
from typing import Any, NamedTuple
from unittest.mock import patch

import hpack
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
from meteora.rpc.host import frame as framed
from meteora.rpc.host.call import TRAILERS_OK
from meteora.server.assembly import Server
from meteora.server.requests.gate import digest_of
from meteora.state.users import Access, Change, Permission, Role, Token, User
from tests.unit.node.nodes import soon

OPTION_FACTOR = 1.5
"""An ordinary option multiplies the cost of a request by this at most."""

AT_A_TIME = 256
"""Requests in one read. They take two turns, and so up to two entries."""
REQUESTS = 2_048

LEASE, VALUE = 7, b"v" * 64
ALICE = Change(
    0,
    {"alice": User("hash", ("hers",))},
    {"hers": Role((Permission(Access.READWRITE, b"k", b"l"),))},
    {digest_of("alice"): Token("alice", 1 << 50)},
    True,
    b"secret",
)


class Wire(asyncio.Transport):
    """Stands for the socket, and counts the answers that are written to it."""

    def __init__(self) -> None:
        super().__init__()
        self.unanswered = 0
        self.succeeded = 0
        self.is_answered = asyncio.Event()

    def write(self, data: Any) -> None:
        self.unanswered -= data.count(b"grpc-status")
        self.succeeded += data.count(TRAILERS_OK)
        if self.unanswered == 0:
            self.is_answered.set()

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        pass

    def pause_reading(self) -> None:
        pass

    def resume_reading(self) -> None:
        pass

    def is_closing(self) -> bool:
        return False

    def close(self) -> None:
        pass


class Shape(NamedTuple):
    """A kind of request."""

    path: str
    message: Any
    timeout: bytes = b""
    """The value of `grpc-timeout`. With `%d` in it, each call has another one, which changes the header table."""
    has_token: bool = False
    has_ids: bool = False


class Caller:
    """One client, of which only the bytes are there that it sends."""

    def __init__(self, endpoint: Endpoint, shape: Shape) -> None:
        self._wire = Wire()
        self._connection = ServerConnection(endpoint)
        self._connection.connection_made(self._wire)
        opening = settings_frame({Setting.INITIAL_WINDOW_SIZE: MAX_WINDOW_BYTES})
        self._connection.data_received(PREFACE + opening + window_update_frame(0, MAX_WINDOW_BYTES - 2**16))
        fields = {
            b":method": b"POST",
            b":scheme": b"http",
            b":path": shape.path.encode(),
            b"content-type": b"application/grpc",
            b"te": b"trailers",
        }
        if shape.has_token:
            fields[b"authorization"] = b"alice"
        self._fields = fields
        self._shape = shape
        self._encoder = hpack.Encoder()
        self._body = framed(shape.message.SerializeToString())
        self._next_id = 1

    def _headers(self, stream_id: int) -> bytes:
        headers, timeout = list(self._fields.items()), self._shape.timeout
        if timeout:
            headers.append((b"grpc-timeout", timeout.replace(b"%d", b"%04d" % (stream_id % 10_000))))
        if self._shape.has_ids:
            headers.append((b"meteora-request-id", b"7-%d-%d-0" % (stream_id, max(1, stream_id - 2 * AT_A_TIME))))
            return encode_headers(headers)
        return self._encoder.encode(headers)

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

    async def send(self, read: bytes) -> bool:
        """Send requests, wait for all responses, and return whether all succeeded."""
        self._wire.unanswered, self._wire.succeeded = AT_A_TIME, 0
        self._wire.is_answered.clear()
        self._connection.data_received(read)
        async with asyncio.timeout(20):
            await self._wire.is_answered.wait()
        has_succeeded = self._wire.succeeded == AT_A_TIME
        assert has_succeeded or self._shape.timeout, "requests without a timeout have failed"
        return has_succeeded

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


async def calls_of_one(caller: Caller) -> float:
    """Return the calls per request of the cheapest read. Timers add to the others, and more on a slow machine."""
    counts = []
    try:
        async with asyncio.timeout(120):
            while len(counts) < REQUESTS // AT_A_TIME:
                read = caller.requests(AT_A_TIME)
                with Counter() as counter:
                    has_succeeded = await caller.send(read)
                # Requests time out while the machine stalls. They cost less, so that read is repeated.
                if has_succeeded:
                    counts.append(counter.calls)
    finally:
        caller.leave()
    return min(counts) / AT_A_TIME


def calls_of_each(config: NodeConfig, shapes: Sequence[Shape]) -> list[float]:
    """The calls that one of many such requests at a time takes. Shapes with a token come last."""
    endpoints: list[Endpoint] = []

    def remembered(*arguments: Any) -> Endpoint:
        endpoints.append(Endpoint(*arguments))
        return endpoints[-1]

    async def story() -> list[float]:
        with patch("meteora.rpc.host.server.Endpoint", remembered):
            server = Server(config)
            await server.start()
        try:
            async with asyncio.timeout(20):
                node = server.node
                while not node.leads or node.staleness.is_behind or node.feature_level.current < LEVEL_OF_REVISIONS:
                    await asyncio.sleep(0.01)
            await node.keyspace.grant_lease(LEASE, 600, soon())
            await node.put(b"key", VALUE, soon())
            counts = []
            for shape in shapes:
                if shape.has_token and not node.users.is_enabled:
                    await node.change_users(ALICE, soon())
                # The Raft port's is the first.
                counts.append(await calls_of_one(Caller(endpoints[1], shape)))
            return counts
        finally:
            await server.stop()

    # On a slow machine, the requests would be logged, and reads would be left over for the next pass.
    with (
        patch("meteora.server.activity.record.SLOW_SECONDS", float("inf")),
        patch("meteora.state.keyspace.reader.CACHED_READ_SLICE_SECONDS", float("inf")),
    ):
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


def transaction(**put: Any) -> rpc_pb2.TxnRequest:
    """Return an update as Kubernetes and `Client.update` send it."""
    return rpc_pb2.TxnRequest(
        compare=[{"key": b"key", "target": "MOD", "result": "GREATER", "mod_revision": 0}],
        success=[{"request_put": {"key": b"key", "value": VALUE, **put}}],
        failure=[{"request_range": {"key": b"key"}}],
    )


PUT = Shape("/meteora.kv.KvService/Put", kv_pb2.PutReq(key=b"key", value=VALUE))
GET = Shape("/meteora.kv.KvService/Get", kv_pb2.GetReq(key=b"key"))
ETCD_PUT = Shape("/etcdserverpb.KV/Put", rpc_pb2.PutRequest(key=b"key", value=VALUE))
ETCD_GET = Shape("/etcdserverpb.KV/Range", rpc_pb2.RangeRequest(key=b"key"))
UPDATE = Shape("/etcdserverpb.KV/Txn", transaction())


@pytest.mark.parametrize(
    ("shape", "max_calls"), [(PUT, 192), (GET, 126), (ETCD_PUT, 205), (ETCD_GET, 178), (UPDATE, 470)]
)
def test_plain_request_costs_no_more_than_it_did(config: NodeConfig, shape: Shape, max_calls: int) -> None:
    """The limits are a little above the calls, in Python and in C, on Python 3.11. Compiled, most are native."""
    assert calls_of_each(config, [shape])[0] <= max_calls


@pytest.mark.parametrize(
    ("plain", "others"),
    [
        (GET, [GET._replace(message=kv_pb2.GetReq(key=b"key", serializable=True))]),
        (ETCD_GET, [ETCD_GET._replace(message=rpc_pb2.RangeRequest(key=b"key", serializable=True))]),
        (ETCD_PUT, [ETCD_PUT._replace(message=rpc_pb2.PutRequest(key=b"key", value=VALUE, lease=LEASE))]),
        (UPDATE, [UPDATE._replace(message=transaction(lease=LEASE)), UPDATE._replace(has_ids=True)]),
    ],
    ids=["serializable get", "serializable range", "put with a lease", "transaction with a lease or an id"],
)
def test_option_costs_little(config: NodeConfig, plain: Shape, others: list[Shape]) -> None:
    of_plain, *of_others = calls_of_each(config, [plain, *others, plain._replace(has_token=True)])
    assert max(of_others) <= OPTION_FACTOR * of_plain


@pytest.mark.parametrize("timeout", [b"1S", b"499%du"])
def test_deadline_costs_little(config: NodeConfig, timeout: bytes) -> None:
    of_plain, of_other = calls_of_each(config, [UPDATE, UPDATE._replace(timeout=timeout)])
    assert of_other <= OPTION_FACTOR * of_plain
