"""Transactions on a node whose `--max-txn-ops` is raised."""

import pytest

from meteora.node.requests import keyspace_changes
from meteora.state.keyspace.changes import LONG_KEYS
from meteora.state.keyspace.store import ALONE
from meteora.state.keyspace.transaction import Put, Reach, Transaction
from tests.etcd.test_bounds import refused
from tests.etcd.test_kv import ALL, compare, op_delete, op_put, op_range, op_txn
from tests.server.served import served_cluster

LIMIT = 6_000
KEYS = [b"%04d" % number for number in range(LIMIT)]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory, free_port):
    with served_cluster(tmp_path_factory.mktemp("wide"), free_port, 2, max_txn_ops=LIMIT) as cluster:
        yield cluster


def test_widest_transaction_is_one_revision_on_all_members(store, stores):
    absent = [compare(key, "VERSION", "EQUAL", version=0) for key in KEYS]
    revision = stores[1].txn(absent, [op_put(key, key) for key in KEYS]).header.revision
    for each in stores:
        assert [(pair.value, pair.mod_revision) for pair in each.range(*ALL).kvs] == [(key, revision) for key in KEYS]


def test_wide_transaction_has_its_responses_and_leases(store):
    some, long_value, lease = KEYS[:1_200], bytes(2_000), store.grant(60).ID
    store.txn(success=[op_put(key, key) for key in some])
    puts = [op_put(key, long_value if key == some[1] else b"", lease=lease, prev_kv=True) for key in some[1:]]
    deleted, *replaced, read = store.txn(success=[op_delete(some[0]), *puts, op_range(some[1])]).responses
    assert deleted.response_delete_range.deleted == 1
    assert [each.response_put.prev_kv.value for each in replaced] == some[1:]
    assert read.response_range.kvs[0].value == long_value
    store.revoke(lease)
    assert store.range(*ALL, count_only=True).count == 0


@pytest.mark.parametrize(("keys", "is_alone"), [(LONG_KEYS, False), (LONG_KEYS + 1, True)])
def test_wide_transaction_has_an_entry_that_a_thread_can_apply(keys, is_alone):
    reach = Reach(Transaction((), tuple(map(Put, KEYS[:keys])), ()))
    assert (keyspace_changes._kind_of(reach) in ALONE) == is_alone


def test_one_more_operation_is_refused(store):
    assert "too many operations" in refused(store.txn, success=[op_delete(b"a")] * (LIMIT + 1))


def test_nested_operations_keep_their_limits(store):
    assert "too many operations" in refused(store.txn, success=[op_txn(success=[op_delete(b"a")] * 128)])
    assert "at most 5000" in refused(store.txn, success=[op_txn(success=[op_delete(b"a")] * 10)] * 600)


def test_ranges_keep_their_limit(store):
    assert "at most 384" in refused(store.txn, success=[op_delete(*ALL)] * 385)


def test_transaction_that_no_member_would_take_is_refused(store, monkeypatch):
    monkeypatch.setattr(keyspace_changes, "MAX_TRANSACTION_BYTES", 4_000)
    assert "bytes in the log" in refused(store.txn, success=[op_put(key) for key in KEYS[:200]])
