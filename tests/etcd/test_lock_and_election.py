"""etcd's Lock and Election services by what their clients rely on. K: locks and elections."""

import asyncio
from contextlib import contextmanager
from threading import Event

import grpc
import pytest

from meteora.pb.etcd import election_pb2, lock_pb2, rpc_pb2
from meteora.pb.etcd.election_pb2_grpc import ElectionStub
from meteora.pb.etcd.lock_pb2_grpc import LockStub
from meteora.server.services.etcd.claims import Claims
from tests.etcd.test_kv import compare, keys, op_put, refusal
from tests.polling import wait_until
from tests.server.served import CALL_SECONDS

BELOW_N = (b"n/", b"n0")


class Recipes:
    """Both services at one node."""

    def __init__(self, node):
        self.locks = LockStub(node.channel)
        self.elections = ElectionStub(node.channel)

    def lock(self, lease, name=b"n"):
        """The future answer to a request for a lock."""
        return self.locks.Lock.future(lock_pb2.LockRequest(name=name, lease=lease), timeout=CALL_SECONDS)

    def unlock(self, key):
        return self.locks.Unlock(lock_pb2.UnlockRequest(key=key), timeout=CALL_SECONDS)

    def campaign(self, lease, value=b""):
        request = election_pb2.CampaignRequest(name=b"n", lease=lease, value=value)
        return self.elections.Campaign.future(request, timeout=CALL_SECONDS)

    def proclaim(self, value, **leader):
        return self.elections.Proclaim(election_pb2.ProclaimRequest(value=value, **leader), timeout=CALL_SECONDS)

    def resign(self, **leader):
        return self.elections.Resign(election_pb2.ResignRequest(**leader), timeout=CALL_SECONDS)

    def leader(self):
        return self.elections.Leader(election_pb2.LeaderRequest(name=b"n"), timeout=CALL_SECONDS)

    def observe(self):
        return self.elections.Observe(election_pb2.LeaderRequest(name=b"n"), timeout=CALL_SECONDS)


@pytest.fixture
def recipes(cluster):
    """By the node that `store` asks."""
    return Recipes(cluster.nodes[0])


@pytest.fixture
def other(cluster):
    """By another node."""
    return Recipes(cluster.nodes[1])


@pytest.fixture
def leases(store):
    leases = [store.grant(60).ID for _ in range(2)]
    yield leases
    for each in leases:
        if each in store.all_leases():
            store.revoke(each)


def code_of(future):
    return future.exception().code().name, future.exception().details()


def test_lock_is_a_key_of_its_lease(recipes, store, leases):
    key = recipes.lock(leases[0]).result().key
    assert key == b"n/%x" % leases[0]
    ((pair),) = store.range(key).kvs
    assert (pair.value, pair.lease) == (b"", leases[0])
    assert recipes.lock(leases[0]).result().key == key


def test_lock_waits_until_the_one_before_is_released(recipes, other, store, leases):
    first = recipes.lock(leases[0]).result().key
    second = other.lock(leases[1])
    wait_until(lambda: store.range(*BELOW_N).count == 2, "the second waits")
    assert not second.done()
    recipes.unlock(first)
    assert second.result().key == b"n/%x" % leases[1]


def test_lock_without_a_lease_gets_one_of_a_minute(recipes, store):
    key = recipes.lock(0).result().key
    lease = store.range(key).kvs[0].lease
    assert store.time_to_live(lease).grantedTTL == 60
    store.revoke(lease)


def test_lock_with_an_unknown_lease_is_refused(recipes, store):
    assert code_of(recipes.lock(99)) == ("UNKNOWN", "etcdserver: requested lease not found")


def test_cancelled_lock_removes_its_key(recipes, store, leases):
    recipes.lock(leases[0]).result()
    waiting = recipes.lock(leases[1])
    wait_until(lambda: store.range(*BELOW_N).count == 2, "the second waits")
    waiting.cancel()
    wait_until(lambda: keys(store.range(*BELOW_N)) == [b"n/%x" % leases[0]], "its key is gone")


@pytest.fixture
def cancelled(monkeypatch):
    """Cancels a call. Its node withdraws the claim late: at the end of the block."""
    withdraw, is_due, may_begin, has_ended = Claims._withdraw, Event(), Event(), Event()

    async def withdraw_late(*arguments):
        is_due.set()
        await asyncio.to_thread(may_begin.wait, CALL_SECONDS)
        await withdraw(*arguments)
        has_ended.set()

    @contextmanager
    def cancel(call):
        call.cancel()
        assert is_due.wait(CALL_SECONDS)
        yield
        may_begin.set()
        assert has_ended.wait(CALL_SECONDS)

    monkeypatch.setattr(Claims, "_withdraw", withdraw_late)
    return cancel


def test_cancelled_lock_leaves_its_key_to_a_retry(recipes, other, store, leases, cancelled):
    first = recipes.lock(leases[0]).result().key
    given_up = other.lock(leases[1])
    wait_until(lambda: store.range(*BELOW_N).count == 2, "the second waits")
    with cancelled(given_up):
        recipes.unlock(first)
        key = recipes.lock(leases[1]).result().key
    assert keys(store.range(*BELOW_N)) == [key]


def test_cancelled_lock_removes_a_key_whose_turn_has_come(recipes, other, store, leases, cancelled):
    first = recipes.lock(leases[0]).result().key
    given_up = other.lock(leases[1])
    wait_until(lambda: store.range(*BELOW_N).count == 2, "the second waits")
    with cancelled(given_up):
        recipes.unlock(first)
    assert store.range(*BELOW_N).count == 0


def test_cancelled_retry_removes_the_key_while_it_waits(recipes, other, store, leases):
    first = recipes.lock(leases[0]).result().key
    calls = [other.lock(leases[1]), recipes.lock(leases[1])]
    wait_until(lambda: sum(each.version for each in store.range(*BELOW_N).kvs) == 3, "both calls wait")
    for call in calls:
        call.cancel()
    wait_until(lambda: keys(store.range(*BELOW_N)) == [first], "their key is gone")


def test_cancelled_call_leaves_a_lock_that_an_earlier_call_has_got(recipes, other, store, leases, cancelled):
    first = recipes.lock(leases[0]).result().key
    earlier = recipes.campaign(leases[1], b"1")
    wait_until(lambda: store.range(*BELOW_N).count == 2, "the second waits")
    later = other.campaign(leases[1], b"2")
    wait_until(lambda: store.range(b"n/%x" % leases[1]).kvs[0].value == b"2", "the later call waits")
    with cancelled(later):
        recipes.unlock(first)
        key = earlier.result().leader.key
    assert keys(store.range(*BELOW_N)) == [key]


def test_lock_whose_lease_ends_while_it_waits_is_refused(recipes, store, leases):
    recipes.lock(leases[0]).result()
    waiting = recipes.lock(leases[1])
    wait_until(lambda: store.range(*BELOW_N).count == 2, "the second waits")
    store.revoke(leases[1])
    assert code_of(waiting) == ("UNKNOWN", "mutex: session is expired")


def test_lock_can_be_released_twice(recipes, store, leases):
    key = recipes.lock(leases[0]).result().key
    recipes.unlock(key)
    assert recipes.unlock(key).header.revision == store.revision
    assert store.range(*BELOW_N).count == 0


def test_leader_proclaims_values_until_it_resigns(recipes, other, store, leases):
    leader = recipes.campaign(leases[0], b"1").result().leader
    created = store.range(leader.key).kvs[0].create_revision
    assert (leader.name, leader.rev, leader.lease) == (b"n", created, leases[0])
    recipes.proclaim(b"2", leader=leader)
    assert other.leader().kv.value == b"2"
    assert store.range(leader.key).kvs[0].lease == leases[0]
    recipes.resign(leader=leader)
    assert refusal(recipes.proclaim, b"3", leader=leader) == ("UNKNOWN", "election: not leader")
    recipes.resign(leader=leader)


def test_next_campaign_succeeds_when_the_leader_resigns(recipes, other, store, leases):
    leader = recipes.campaign(leases[0], b"1").result().leader
    second = other.campaign(leases[1], b"2")
    wait_until(lambda: store.range(*BELOW_N).count == 2, "the second waits")
    assert recipes.leader().kv.value == b"1"
    recipes.resign(leader=leader)
    assert second.result().leader.lease == leases[1]


def test_repeated_campaign_gives_the_leader_its_value(recipes, store, leases):
    first = recipes.campaign(leases[0], b"1").result().leader
    assert recipes.campaign(leases[0], b"2").result().leader == first
    assert recipes.leader().kv.value == b"2"


def test_request_without_a_leader_is_refused(recipes):
    missing = ("UNKNOWN", '"leader" field must be provided')
    assert refusal(recipes.proclaim, b"1") == missing
    assert refusal(recipes.resign) == missing


def test_leader_of_nobody_is_refused(recipes, store):
    assert refusal(recipes.leader) == ("UNKNOWN", "election: no leader")


def test_observer_gets_each_value_and_each_leader(recipes, other, store, leases):
    observer = other.observe()
    leader = recipes.campaign(leases[0], b"1").result().leader
    assert next(observer).kv.value == b"1"
    for value in (b"2", b"3"):
        recipes.proclaim(value, leader=leader)
    assert [next(observer).kv.value for _ in range(2)] == [b"2", b"3"]
    second = recipes.campaign(leases[1], b"4")
    wait_until(lambda: store.range(*BELOW_N).count == 2, "the second waits")
    recipes.resign(leader=leader)
    assert next(observer).kv.key == second.result().leader.key
    observer.cancel()


def test_keys_of_a_go_client_keep_the_service_out(recipes, store, leases):
    key = b"n/%x" % leases[0]
    store.txn([compare(key, "CREATE", create_revision=0)], [op_put(key, lease=leases[0])])
    waiting = recipes.lock(leases[1])
    wait_until(lambda: store.range(*BELOW_N).count == 2, "the service waits")
    assert not waiting.done()
    store.delete(key)
    assert waiting.result().key


def put_with_grant(store, seconds, lease):
    request = rpc_pb2.PutRequest(key=b"granted", lease=lease)
    return store.kv.Put(request, timeout=CALL_SECONDS, metadata=[("meteora-grant", seconds)])


def test_write_grants_its_lease_unless_it_exists(store):
    for seconds in ("60", "90"):
        put_with_grant(store, seconds, 77)
        found = store.leases.LeaseTimeToLive(rpc_pb2.LeaseTimeToLiveRequest(ID=77, keys=True), timeout=CALL_SECONDS)
        assert (found.grantedTTL, found.keys) == (60, [b"granted"])
    store.revoke(77)


@pytest.mark.parametrize(
    ("seconds", "code"),
    [("-1", "INVALID_ARGUMENT"), ("", "INVALID_ARGUMENT"), ("9" * 5_000, "OUT_OF_RANGE")],
    ids=["negative", "empty", "too long"],
)
def test_malformed_grant_is_refused(store, seconds, code):
    with pytest.raises(grpc.RpcError, match=code):
        put_with_grant(store, seconds, 78)
    assert 78 not in store.all_leases()
