"""Watches on a node that knows users, and on one that stops."""

from contextlib import ExitStack

import grpc
import pytest

from meteora.client import Client, Permission
from meteora.pb.auth_pb2 import AuthenticateReq
from meteora.pb.auth_pb2_grpc import AuthServiceStub
from tests.etcd.conftest import Store, Watcher
from tests.server.served import served_cluster

DENIED = "rpc error: code = PermissionDenied desc = etcdserver: permission denied"
NO_USER = "rpc error: code = InvalidArgument desc = etcdserver: user name is empty"
BAD_TOKEN = "rpc error: code = Unauthenticated desc = etcdserver: invalid auth token"


@pytest.fixture
def parts():
    with ExitStack() as parts:
        yield parts


@pytest.fixture
def node(tmp_path, free_port, parts):
    """A node of its own."""
    (node,) = parts.enter_context(served_cluster(tmp_path, free_port, 1)).nodes
    return node


@pytest.fixture
def root(node, parts):
    """Root's client. Alice may read what begins with a."""
    client = parts.enter_context(Client(node.config.kv_address, username="root", password="root's"))
    with Client(node.config.kv_address) as anybody:
        for name in ("root", "alice"):
            anybody.add_user(name, f"{name}'s")
        anybody.grant_role("root", "root")
        anybody.add_role("hers")
        anybody.grant_permission("hers", Permission("read", b"a", b"b"))
        anybody.grant_role("alice", "hers")
        anybody.enable_users()
    return client


def token_of(node, name):
    request = AuthenticateReq(name=name, password=f"{name}'s")
    return "Bearer " + AuthServiceStub(node.channel).Authenticate(request, timeout=10).token


def test_watch_of_keys_that_the_caller_may_not_read_is_refused(node, root, parts):
    alice = parts.enter_context(Watcher(node.channel, authorization=token_of(node, "alice")))
    answers = [alice.create(b"a"), alice.create(b"b"), alice.create(b"a", b"c")]
    assert [(each.created, each.canceled, each.cancel_reason) for each in answers] == [
        (True, False, ""),
        (True, True, DENIED),
        (True, True, DENIED),
    ]
    nobody = parts.enter_context(Watcher(node.channel))
    assert nobody.create(b"a").cancel_reason == NO_USER
    unknown = parts.enter_context(Watcher(node.channel, authorization="Bearer unknown"))
    assert unknown.create(b"a").cancel_reason == BAD_TOKEN


def test_watch_ends_when_its_caller_may_no_longer_read_the_keys(node, root, parts):
    alice = parts.enter_context(Watcher(node.channel, authorization=token_of(node, "alice")))
    alice.create(b"a")
    root.put("a", b"seen")
    assert alice.next().events[0].kv.value == b"seen"
    root.revoke_role("alice", "hers")
    root.put("a", b"secret")
    end = alice.next()
    assert (end.canceled, end.cancel_reason, list(end.events)) == (True, DENIED, [])


def test_stop_ends_streams_with_the_status_that_clients_open_them_again_after(node):
    with Watcher(node.channel) as watcher:
        watcher.create(b"a")
        Store(node.channel).put(b"a", b"1")
        watcher.next()
        node.stop()
        with pytest.raises(grpc.RpcError) as error:
            watcher.next()
    assert (error.value.code(), error.value.details()) == (grpc.StatusCode.UNAVAILABLE, "etcdserver: server stopped")
