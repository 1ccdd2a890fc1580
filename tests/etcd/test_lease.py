"""etcd's Lease service by what its clients rely on. Each test has the number of its statement.

L: leases. H: headers and revisions. P: puts.
"""

from itertools import cycle
from time import monotonic, sleep

import pytest

from meteora.pb.etcd.kv_pb2 import Event
from meteora.pb.raft_pb2 import TransferReq
from tests.etcd.conftest import Store
from tests.etcd.test_kv import keys, refusal
from tests.polling import wait_until
from tests.server.served import CALL_SECONDS, served_cluster

NO_LEASE = 99
ALL = (b"\x00", b"\x00")


@pytest.fixture(autouse=True)
def no_leases_are_left(store):
    yield
    for lease in store.all_leases():
        store.revoke(lease)


def test_ttl_is_raised_to_the_minimum_and_refused_above_the_maximum(store, cluster):
    minimum = cluster.nodes[0].node.min_lease_seconds
    assert [store.grant(ttl).TTL for ttl in (-1, 0, minimum, 100)] == [minimum, minimum, minimum, 100]
    assert store.grant(9_000_000_000).TTL == 9_000_000_000
    assert refusal(store.grant, 9_000_000_001) == ("OUT_OF_RANGE", "etcdserver: too large lease TTL")


def test_lease_has_the_id_that_was_given_or_a_positive_one(store):
    assert store.grant(10, -5).ID == -5
    assert store.grant(10).ID > 0
    assert refusal(store.grant, 10, -5) == ("FAILED_PRECONDITION", "etcdserver: lease already exists")


@pytest.mark.parametrize("way", ["revoke", "expire"])
def test_all_keys_of_a_lease_go_in_one_revision(store, way):
    lease = store.grant(1).ID
    for key in (b"c", b"a", b"b"):
        store.put(key, lease=lease)
    store.put(b"d")
    before = store.revision
    if way == "revoke":
        store.revoke(lease)
    wait_until(lambda: store.all_leases() == [], "the lease is gone")
    assert keys(store.range(*ALL)) == [b"d"]
    assert store.revision == before + 1
    assert keys(store.range(*ALL, revision=before)) == [b"a", b"b", b"c", b"d"]


def test_watchers_get_the_end_of_a_lease_in_one_response(store, watcher):
    lease = store.grant(1).ID
    for key in (b"c", b"a", b"b"):
        store.put(key, lease=lease)
    watcher.create(*ALL)
    events = watcher.next().events
    assert [(event.type, event.kv.key) for event in events] == [(Event.DELETE, key) for key in (b"a", b"b", b"c")]
    assert len({event.kv.mod_revision for event in events}) == 1


def test_revoking_an_unknown_lease_is_refused(store):
    assert refusal(store.revoke, NO_LEASE) == ("NOT_FOUND", "etcdserver: requested lease not found")


def test_keepalives_are_answered_in_order_on_any_member(stores):
    short, long = stores[0].grant(10).ID, stores[1].grant(20).ID
    for store in stores:
        answers = [(each.ID, each.TTL) for each in store.keep_alive(long, NO_LEASE, short, long)]
        assert answers == [(long, 20), (NO_LEASE, 0), (short, 10), (long, 20)]


def test_lease_lives_while_it_is_kept_alive_and_is_not_revived(stores):
    store = stores[0]
    granted = store.grant(1)
    lease, ttl = granted.ID, granted.TTL
    store.put(b"a", lease=lease)
    began_at = last_sign = monotonic()
    for store in cycle(stores):
        before, last_sign = last_sign, monotonic()
        if not store.keep_alive(lease)[0].TTL:
            # This test itself was held up for too long.
            assert monotonic() - before > ttl
            break
        if monotonic() > began_at + 1.5 * ttl:
            break
        sleep(0.05)  # For time to pass: the lease ends if it is not kept alive.
    wait_until(lambda: not store.range(b"a").kvs, "the lease is over")
    assert store.keep_alive(lease)[0].TTL == 0


def test_time_to_live_tells_whole_seconds_and_keys_if_asked(stores):
    lease = stores[0].grant(100).ID
    stores[0].put(b"b", lease=lease)
    stores[0].put(b"a", lease=lease)
    for store in stores:
        answer = store.time_to_live(lease)
        assert (answer.ID, answer.grantedTTL, list(answer.keys)) == (lease, 100, [])
        assert 80 <= answer.TTL <= 99
        assert list(store.time_to_live(lease, keys=True).keys) == [b"a", b"b"]
        gone = store.time_to_live(NO_LEASE, keys=True)
        assert (gone.ID, gone.TTL, gone.grantedTTL) == (NO_LEASE, -1, 0)


def test_all_leases_are_listed_by_their_end(stores, monkeypatch):
    monkeypatch.setattr("meteora.server.services.etcd.lease.MAX_IN_MESSAGE", 3)
    for lease, ttl_seconds in (1, 900), (3, 500), (2, 500), (4, 100):
        stores[0].grant(ttl_seconds, lease)
    assert [store.all_leases() for store in stores] == [[4, 3, 2, 1]] * 3


def test_new_leader_gives_leases_their_whole_time(store, cluster):
    lease = store.grant(100).ID
    wait_until(lambda: store.time_to_live(lease).TTL < 99, "a second has passed")
    successor = cluster.followers[0].config.node_id
    cluster.nodes[0].raft.TransferLeadership(TransferReq(node_id=successor), timeout=CALL_SECONDS)
    assert store.time_to_live(lease).TTL >= 99
    assert store.keep_alive(lease)[0].TTL == 100


def test_keepalives_fail_without_a_leader(tmp_path, free_port):
    with served_cluster(tmp_path, free_port, 2, request_timeout_seconds=1.0) as two:
        alone = Store(two.nodes[0].channel)
        lease = alone.grant(100).ID
        two.nodes[1].end()
        wait_until(lambda: not two.nodes[0].node.leader_id, "there is no leader")
        assert refusal(alone.keep_alive, lease) == ("UNAVAILABLE", "etcdserver: no leader")
        assert refusal(alone.time_to_live, lease) == ("UNAVAILABLE", "etcdserver: no leader")


def test_only_a_lease_with_keys_makes_a_revision(store):
    before = store.revision
    empty, full = store.grant(10).ID, store.grant(10).ID
    store.keep_alive(empty)
    store.revoke(empty)
    assert store.revision == before
    store.put(b"a", lease=full)
    store.put(b"b", lease=full)
    store.revoke(full)
    assert store.revision == before + 3


def test_headers_have_the_current_revision(store):
    revision = store.put(b"a").header.revision
    granted = store.grant(10)
    lease = granted.ID
    responses = [granted, store.keep_alive(lease)[0], store.time_to_live(lease)]
    assert [each.header.revision for each in responses] == [revision] * 3
    store.put(b"b", lease=lease)
    assert store.revoke(lease).header.revision == revision + 2


def test_each_put_sets_the_lease(store):
    first, second = store.grant(10).ID, store.grant(10).ID
    for key in (b"detached", b"kept", b"moved"):
        store.put(key, lease=first)
    store.put(b"detached")
    store.put(b"moved", lease=second)
    store.put(b"kept", ignore_lease=True)
    assert [pair.lease for pair in store.range(*ALL).kvs] == [0, first, second]
    store.revoke(first)
    assert keys(store.range(*ALL)) == [b"detached", b"moved"]
    store.revoke(second)
    assert keys(store.range(*ALL)) == [b"detached"]


def test_unknown_lease_writes_nothing(store):
    assert refusal(store.put, b"a", lease=NO_LEASE) == ("NOT_FOUND", "etcdserver: requested lease not found")
    assert keys(store.range(b"a")) == []
