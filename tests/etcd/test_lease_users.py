"""Leases while auth is enabled, on a node that asks another one about them."""

import queue

import grpc
import pytest

from meteora.client import Client, Permission
from meteora.pb.etcd import rpc_pb2 as pb
from meteora.pb.etcd.rpc_pb2_grpc import KVStub, LeaseStub
from meteora.pb.peer_pb2 import LeasesReq
from tests.etcd.test_kv import refusal
from tests.etcd.test_watch_users import token_of
from tests.polling import wait_until
from tests.server.served import CALL_SECONDS, served_cluster

DENIED = ("PERMISSION_DENIED", "etcdserver: permission denied")
NO_USER = ("INVALID_ARGUMENT", "etcdserver: user name is empty")


@pytest.fixture(scope="module")
def follower(tmp_path_factory, free_port):
    """A node that does not lead. Alice may read and write what begins with a."""
    with served_cluster(tmp_path_factory.mktemp("users"), free_port, 2) as cluster:
        with Client(cluster.leader.config.kv_address) as anybody:
            for name in ("root", "alice"):
                anybody.add_user(name, f"{name}'s")
            anybody.grant_role("root", "root")
            anybody.add_role("hers")
            anybody.grant_permission("hers", Permission("readwrite", b"a", b"b"))
            anybody.grant_role("alice", "hers")
            anybody.enable_users()
        (follower,) = cluster.followers
        wait_until(lambda: follower.node.users.is_enabled, "the follower knows")
        yield follower


class Caller:
    """A user, or nobody."""

    def __init__(self, node, name=""):
        self._stubs = LeaseStub(node.channel), KVStub(node.channel)
        self._options = {"timeout": CALL_SECONDS}
        if name:
            self._options["metadata"] = (("authorization", token_of(node, name)),)

    def grant(self):
        return self._stubs[0].LeaseGrant(pb.LeaseGrantRequest(TTL=60), **self._options).ID

    def revoke(self, lease):
        self._stubs[0].LeaseRevoke(pb.LeaseRevokeRequest(ID=lease), **self._options)

    def keep_alive(self, lease):
        (answer,) = self.stream([lease])
        return answer.TTL

    def keys(self, lease, *, keys=True):
        request = pb.LeaseTimeToLiveRequest(ID=lease, keys=keys)
        return list(self._stubs[0].LeaseTimeToLive(request, **self._options).keys)

    def leases(self):
        return {each.ID for each in self._stubs[0].LeaseLeases(pb.LeaseLeasesRequest(), **self._options).leases}

    def stream(self, leases):
        return self._stubs[0].LeaseKeepAlive((pb.LeaseKeepAliveRequest(ID=each) for each in leases), **self._options)

    def put(self, key, lease):
        self._stubs[1].Put(pb.PutRequest(key=key, lease=lease), **self._options)

    def put_in_transaction(self, key, lease):
        put = pb.RequestOp(request_put=pb.PutRequest(key=key, lease=lease))
        self._stubs[1].Txn(pb.TxnRequest(success=[put]), **self._options)


@pytest.mark.parametrize("key", ["token", "authorization"])
def test_token_is_taken_as_clients_of_etcd_send_it(follower, key):
    metadata = ((key, token_of(follower, "alice").removeprefix("Bearer ")),)
    kv = KVStub(follower.channel)
    kv.Put(pb.PutRequest(key=b"a"), metadata=metadata, timeout=CALL_SECONDS)
    assert refusal(kv.Put, pb.PutRequest(key=b"secret"), metadata=metadata, timeout=CALL_SECONDS) == DENIED


def test_leases_need_a_login(follower):
    nobody = Caller(follower)
    assert refusal(nobody.grant) == NO_USER
    assert refusal(nobody.keep_alive, 1) == NO_USER
    assert refusal(nobody.revoke, 1) == NO_USER


def test_user_keeps_a_lease_alive_through_a_follower(follower):
    alice = Caller(follower, "alice")
    lease = alice.grant()
    alice.put(b"a", lease)
    assert alice.keep_alive(lease) == 60
    assert alice.keys(lease) == [b"a"]
    alice.revoke(lease)
    assert alice.keep_alive(lease) == 0


def test_user_decides_only_about_leases_whose_keys_it_may_write(follower):
    alice, root = Caller(follower, "alice"), Caller(follower, "root")
    lease = root.grant()
    root.put(b"secret", lease)
    assert refusal(alice.put, b"a", lease) == DENIED
    assert refusal(alice.put_in_transaction, b"a", lease) == DENIED
    assert refusal(alice.keys, lease) == DENIED
    assert refusal(alice.keep_alive, lease) == DENIED
    assert refusal(alice.revoke, lease) == DENIED
    root.revoke(lease)


def test_raft_port_answers_no_user_about_leases_without_a_login(follower):
    with pytest.raises(grpc.RpcError) as error:
        follower.peer.Leases(LeasesReq(), timeout=CALL_SECONDS)
    assert error.value.code() is grpc.StatusCode.UNAUTHENTICATED


def test_raft_port_renews_no_lease_for_a_user(follower):
    metadata = (("authorization", token_of(follower, "alice")),)
    assert refusal(follower.peer.Leases, LeasesReq(), timeout=CALL_SECONDS, metadata=metadata)[0] == DENIED[0]


def test_user_sees_no_lease_with_a_foreign_key(follower):
    alice, root = Caller(follower, "alice"), Caller(follower, "root")
    hers, mixed = root.grant(), root.grant()
    for key, lease in ((b"a1", hers), (b"a2", mixed), (b"secret", mixed)):
        root.put(key, lease)
    assert alice.leases() & {hers, mixed} == {hers}
    assert root.leases() >= {hers, mixed}
    assert refusal(alice.keys, mixed, keys=False) == DENIED


def test_keepalives_before_a_denied_one_are_answered(follower):
    alice, root = Caller(follower, "alice"), Caller(follower, "root")
    hers, foreign = alice.grant(), root.grant()
    root.put(b"secret", foreign)
    stream = alice.stream([hers, 1, *[foreign] * 50])
    assert [next(stream).TTL for _ in range(2)] == [60, 0]
    assert refusal(next, stream) == DENIED


def test_open_stream_renews_nothing_once_the_role_is_gone(follower):
    with Client(follower.config.kv_address, username="root", password="root's") as root:
        root.add_user("bob", "bob's")
        root.grant_role("bob", "root")
        bob, leases = Caller(follower, "bob"), queue.SimpleQueue()
        lease = bob.grant()
        bob.put(b"his", lease)
        stream = bob.stream(iter(leases.get, None))
        leases.put(lease)
        assert next(stream).TTL == 60
        root.revoke_role("bob", "root")
    wait_until(lambda: not follower.node.users.users["bob"].roles, "the follower knows")
    leases.put(lease)
    leases.put(None)
    assert refusal(next, stream) == DENIED
