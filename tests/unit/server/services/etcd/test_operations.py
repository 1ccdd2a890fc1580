"""The operations of the fast path, without HTTP."""

import asyncio
import gc
from contextlib import asynccontextmanager
from functools import partial

import pytest

from meteora.errors import OutcomeUnknown
from meteora.features import OWN_RELEASE, SUPPORTED_LEVEL
from meteora.pb.etcd import rpc_pb2
from meteora.rpc.host import Driver
from meteora.server.requests.request import Request
from meteora.server.services.etcd.kv import KvService
from meteora.state.command import Command, CommandKind
from meteora.state.keyspace.transaction import Put, alone, encode
from tests.polling import until
from tests.unit.node.nodes import Network, running, soon, three
from tests.unit.server.strangers import Paused, begin

PUT = rpc_pb2.TxnRequest(success=[rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=b"a"))])


@pytest.fixture
def no_collector():
    gc.disable()
    yield
    gc.enable()


@pytest.mark.usefixtures("no_collector")
@pytest.mark.parametrize("metadata", [{}, {"meteora-request-id": "1-1-1-0"}])
def test_transaction_leaves_no_work_to_the_garbage_collector(tmp_path, metadata):
    def count():
        return sum(isinstance(each, Request | Driver) for each in gc.get_objects())

    async def run():
        async with transactions(tmp_path) as (_, transact):
            before = count()
            assert isinstance(await transact(PUT, **metadata), bytes)
            await asyncio.sleep(0)
            assert count() == before

    asyncio.run(run())


@asynccontextmanager
async def transactions(folder):
    """Yield a node, and a function that begins a transaction on it."""
    async with running(folder, Network(), release=OWN_RELEASE) as one:
        await until(lambda: one.node.feature_level.current == SUPPORTED_LEVEL)
        await until(lambda: not one.node.staleness.is_behind)
        yield one, partial(begin, one.node, "etcdserverpb.KV", KvService(one.node, 1, 1_024).Txn)


NAMED = {"meteora-request-id": "1-1-1-0"}
READ_AND_PUT = rpc_pb2.TxnRequest(
    success=[
        rpc_pb2.RequestOp(request_range=rpc_pb2.RangeRequest(key=b"never read")),
        rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=b"b", prev_kv=True)),
    ]
)


def test_id_of_another_pending_write_is_refused(tmp_path):
    async def run():
        async with transactions(tmp_path) as (_, transact):
            first = transact(PUT, **NAMED)
            with pytest.raises(OutcomeUnknown, match="a different write"):
                await transact(READ_AND_PUT, **NAMED)
            await first

    asyncio.run(run())


def test_id_of_a_write_to_another_node_is_refused(tmp_path):
    async def run():
        async with three(tmp_path, release=OWN_RELEASE) as trio:
            for each in trio.followers:
                trio.leader.node.inbox.introduced(each.node.node_id, 10 * each.node.node_id, "", OWN_RELEASE)
            await until(lambda: all(each.node.feature_level.current == SUPPORTED_LEVEL for each in trio.nodes))
            node = trio.followers[0].node
            await until(lambda: not node.staleness.is_behind)
            value = encode(alone(Put(b"a")))
            first = trio.leader.node.write(Command(CommandKind.TRANSACTION, 1, 1, 1, False, b"", value, True), soon())
            second = begin(node, "etcdserverpb.KV", KvService(node, 1, 1_024).Txn, READ_AND_PUT, **NAMED)
            with pytest.raises(OutcomeUnknown, match="a different write"):
                await second
            await first

    asyncio.run(run())


@pytest.mark.parametrize(("keys", "waits"), [(10, False), (100, True)])
def test_write_reads_only_a_short_range_at_once(tmp_path, keys, waits):
    """All writes of an entry are answered in one step of the event loop."""
    read = rpc_pb2.RequestOp(request_range=rpc_pb2.RangeRequest(key=b"k", range_end=b"l"))

    async def run():
        async with transactions(tmp_path) as (one, transact):
            await asyncio.gather(*(one.put(b"k%d" % number, b"value") for number in range(keys)))
            await transact(rpc_pb2.TxnRequest(success=[read]))
            write = rpc_pb2.TxnRequest(success=[read], failure=PUT.success)
            handler = Paused(KvService(one.node, 1, 1_024).Txn)
            response = await begin(one.node, "etcdserverpb.KV", handler, write)
            assert rpc_pb2.TxnResponse.FromString(response).responses[0].response_range.count == keys
            assert handler.awaits == 1 + waits

    asyncio.run(run())
