"""The operations of the fast path, without HTTP."""

import asyncio
import gc
import weakref

import pytest

from meteora.features import OWN_RELEASE, SUPPORTED_LEVEL
from meteora.pb.etcd import rpc_pb2
from meteora.rpc.host import finished
from meteora.server.services.etcd.kv import KvService
from tests.unit.node.nodes import Network, running, until
from tests.unit.server.strangers import begin

PUT = rpc_pb2.TxnRequest(success=[rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=b"a"))])


@pytest.fixture
def no_collector():
    gc.disable()
    yield
    gc.enable()


@pytest.mark.usefixtures("no_collector")
@pytest.mark.parametrize("metadata", [{}, {"meteora-request-id": "1-1-1-0"}])
def test_transaction_leaves_no_work_to_the_garbage_collector(tmp_path, metadata):
    async def run():
        async with running(tmp_path, Network(), release=OWN_RELEASE) as one:
            await until(lambda: one.node.feature_level.current == SUPPORTED_LEVEL)
            await until(lambda: not one.node.staleness.is_behind)
            step = begin(one.node, "etcdserverpb.KV", KvService(one.node, 1, 1_024).Txn, PUT, **metadata)
            assert isinstance(await finished(step), bytes)
            left = weakref.ref(step.future)
            del step
            await asyncio.sleep(0)
            assert left() is None

    asyncio.run(run())
