"""Large deletes and slow requests in the ordinary log, with their callers."""

import re
from functools import partial

import grpc
import pytest

from meteora.pb import kv_pb2
from meteora.pb.etcd import rpc_pb2 as pb
from meteora.server.activity.record import LARGE_DELETE_KEYS, SLOW_SECONDS
from tests.etcd.conftest import Store
from tests.polling import wait_until
from tests.server.served import CALL_SECONDS, config_of, make_member_of_three, served_node

ADDRESS = r"address=127\.0\.0\.1:\d+"


def puts(count, **fields):
    return [pb.RequestOp(request_put=pb.PutRequest(key=b"many/%d" % each, **fields)) for each in range(count)]


def batch_of_deletes(count, client_id):
    ids = [kv_pb2.RequestId(client_id=client_id, sequence=each + 1, first_outstanding=1) for each in range(count)]
    deletes = [kv_pb2.DeleteReq(key=b"many/%d" % each, request_id=ids[each]) for each in range(count)]
    return kv_pb2.BatchReq(operations=[kv_pb2.Operation(delete=each) for each in deletes])


def lines(caplog, event):
    return [line for line in caplog.messages if line.startswith(event)]


@pytest.fixture
def store(alone):
    wait_until(lambda: alone.node.revision, "there are revisions")
    store = Store(alone.channel)
    store.delete(b"many/", b"many0")
    return store


@pytest.fixture
def leaderless(tmp_path, free_port, loop_thread):
    """A member of three without its peers. Its requests fail slowly."""
    config = config_of(tmp_path, free_port, 1, request_timeout_seconds=SLOW_SECONDS * 1.2)
    make_member_of_three(config, {each: f"127.0.0.1:{free_port()}" for each in (2, 3)}, b"key", b"value")
    with served_node(loop_thread, config) as node:
        yield node


def test_large_delete_is_logged_with_caller_and_revision(store, caplog):
    store.txn(success=puts(LARGE_DELETE_KEYS))
    revision = store.delete(b"many/", b"many0").header.revision
    (line,) = lines(caplog, "many keys")
    expected = rf"deleted=100 revision={revision} {ADDRESS} call=etcdserverpb.KV/DeleteRange key=many/ end=many0"
    assert re.fullmatch(f"many keys were deleted {expected}", line)


def test_puts_of_a_transaction_are_no_deletes(store, caplog):
    store.txn(success=puts(LARGE_DELETE_KEYS - 1))
    delete = pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=b"many/", range_end=b"many0"))
    store.txn(success=[delete, pb.RequestOp(request_put=pb.PutRequest(key=b"other"))])
    assert not lines(caplog, "many keys")


def test_revoking_a_lease_with_many_keys_is_logged(store, caplog):
    lease = store.grant(600).ID
    store.txn(success=puts(LARGE_DELETE_KEYS, lease=lease))
    store.revoke(lease)
    (line,) = lines(caplog, "many keys")
    assert re.search(rf"deleted=100 .* {ADDRESS} call=etcdserverpb.Lease/LeaseRevoke", line)


def test_batch_of_many_deletes_is_logged_with_its_revisions(alone, store, caplog):
    before = store.txn(success=puts(LARGE_DELETE_KEYS)).header.revision
    alone.kv.Batch(batch_of_deletes(LARGE_DELETE_KEYS + 1, client_id=1), timeout=CALL_SECONDS)
    (line,) = lines(caplog, "many keys")
    counts = f"deleted=100 revision={before + 1} last_revision={before + 100}"
    assert re.fullmatch(rf"many keys were deleted {counts} {ADDRESS} call=meteora.kv.KvService/Batch key=many/0", line)


def test_deletes_of_absent_keys_in_a_batch_do_not_count(alone, store, caplog):
    store.txn(success=puts(LARGE_DELETE_KEYS - 1))
    alone.kv.Batch(batch_of_deletes(LARGE_DELETE_KEYS, client_id=2), timeout=CALL_SECONDS)
    assert not lines(caplog, "many keys")


def test_batch_of_deletes_with_unseen_results_is_logged(alone, store, caplog):
    for _ in range(2):
        alone.kv.Batch(batch_of_deletes(LARGE_DELETE_KEYS, client_id=3), timeout=CALL_SECONDS)
    (line,) = lines(caplog, "many keys")
    expected = rf"deletes=100 {ADDRESS} call=meteora.kv.KvService/Batch key=many/0"
    assert re.fullmatch(f"many keys may have been deleted {expected}", line)


def test_range_delete_with_an_unknown_outcome_is_logged(leaderless, caplog):
    retry = (("meteora-request-id", "1-1-1-1"),)
    delete = partial(Store(leaderless.channel).kv.DeleteRange, timeout=CALL_SECONDS, metadata=retry)
    with pytest.raises(grpc.RpcError):
        delete(pb.DeleteRangeRequest(key=b"a", range_end=b"b"))
    (line,) = lines(caplog, "a range may have been deleted")
    assert re.search(rf"{ADDRESS} call=etcdserverpb.KV/DeleteRange key=a end=b", line)


def test_slow_requests_of_one_caller_are_logged_once(leaderless, caplog):
    for _ in range(2):
        with pytest.raises(grpc.RpcError):
            leaderless.put(b"slow", b"secret")
    (line,) = lines(caplog, "slow request")
    assert re.search(rf"took_seconds=\S+ {ADDRESS} call=meteora.kv.KvService/Put key=slow outcome=", line)
