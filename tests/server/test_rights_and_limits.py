"""Rights and limits in the methods that store or show keys by a way of their own."""

import json
import queue
from contextlib import ExitStack, closing
from http.client import HTTPConnection

import grpc
import pytest

from meteora.config import HIGHEST_MAX_REQUEST_BYTES, MAX_KEY_BYTES
from meteora.pb import history_pb2
from meteora.pb.etcd import copy_pb2, election_pb2, round_pb2, rpc_pb2
from meteora.pb.etcd.copy_pb2_grpc import CopyServiceStub
from meteora.pb.etcd.election_pb2_grpc import ElectionStub
from meteora.pb.etcd.round_pb2_grpc import RoundServiceStub
from meteora.pb.etcd.rpc_pb2_grpc import KVStub, WatchStub
from meteora.pb.history_pb2_grpc import HistoryServiceStub
from meteora.rpc.host.json.plain_call import THREAD_BYTES
from meteora.server.services.meteora import rounds
from tests.polling import wait_until
from tests.server.callers import LEASE, node_with_callers
from tests.server.served import CALL_SECONDS, refusal_of, served_cluster

MAX_BYTES = 10_000
TOO_LONG = bytes(MAX_BYTES + 1)


@pytest.fixture(scope="module")
def callers(tmp_path_factory, free_port):
    with node_with_callers(tmp_path_factory.mktemp("callers"), free_port, max_request_bytes=MAX_BYTES) as callers:
        yield callers


def put(key, value=b""):
    return {"request_put": {"key": key, "value": value}}


def earlier_in_round(callers, monkeypatch, prefix, transaction, caller):
    """Return the transactions that a caller sees after root has committed one in its round."""
    monkeypatch.setattr(rounds, "TICKET_SECONDS", CALL_SECONDS)
    stub, entering = RoundServiceStub(callers.node.channel), round_pb2.EnterReq(prefix=prefix)
    ticket = stub.Enter(entering, **callers.by("root")).ticket
    waiting = stub.Enter.future(entering, **callers.by(caller))
    # The node takes the calls of one connection in their order.
    stub.Leave(round_pb2.Ticket(prefix=prefix), **callers.by(caller))
    committed = stub.Commit.future(round_pb2.CommitReq(ticket=ticket, transaction=transaction), **callers.by("root"))
    reply = waiting.result()
    stub.Leave(reply.ticket, **callers.by(caller))
    committed.exception()
    return list(reply.earlier)


BEYOND = {
    "put": {"success": [put(b"vault")]},
    "compare": {"compare": [{"key": b"vault", "target": "VALUE", "value": b"secret"}]},
    "nested": {"failure": [{"request_txn": {"success": [put(b"vault")]}}]},
    "delete": {"success": [{"request_delete_range": {"key": b"app/z", "range_end": b"vault"}}]},
    "range": {"success": [{"request_range": {"key": b"vault"}}]},
}


@pytest.mark.parametrize("part", BEYOND)
def test_round_hides_keys_that_the_caller_may_not_read(callers, monkeypatch, part):
    assert earlier_in_round(callers, monkeypatch, b"app/", BEYOND[part], "owner") == []


@pytest.mark.parametrize(("caller", "key"), [("owner", b"app/a"), ("owner", b"apple"), ("root", b"vault")])
def test_round_shows_keys_that_the_caller_may_read(callers, monkeypatch, caller, key):
    transaction = rpc_pb2.TxnRequest(success=[put(key)])
    assert earlier_in_round(callers, monkeypatch, b"app/", transaction, caller) == [transaction]


def test_round_holds_no_transaction_beyond_a_limit(callers, monkeypatch):
    assert earlier_in_round(callers, monkeypatch, b"app/", {"success": [put(b"app/a", TOO_LONG)]}, "owner") == []


def plan(key, value=b"", planned_at=1):
    return history_pb2.RevertReq(changes=[{"key": key, "value": value}], planned_at=planned_at)


def revert(callers, caller, part):
    return HistoryServiceStub(callers.node.channel).Revert(iter([part]), **callers.by(caller))


def stalled_revert(callers, caller, parts, stack):
    """Begin a call that sends these parts, and then nothing."""
    requests = queue.SimpleQueue()
    for part in parts:
        requests.put(part)
    call = HistoryServiceStub(callers.node.channel).Revert.future(iter(requests.get, None), **callers.by(caller))
    stack.callback(requests.put, None)
    stack.callback(call.cancel)
    return call


def test_stalled_undo_keeps_out_only_its_own_user(callers):
    with ExitStack() as stack:
        stalled_revert(callers, "guest", [], stack)
        calls = [stalled_revert(callers, "neighbour", [plan(b"other", planned_at=0)], stack) for _ in range(2)]
        wait_until(lambda: any(each.done() for each in calls), "one of the user's two calls is refused")
        assert [each.code() for each in calls if each.done()] == [grpc.StatusCode.RESOURCE_EXHAUSTED]
        assert revert(callers, "root", plan(b"app/of root")).revision > 0
        assert revert(callers, "owner", plan(b"app/of owner")).revision > 0


def too_long_calls(callers):
    channel, options = callers.node.channel, callers.by("root")
    election, leader = ElectionStub(channel), {"name": b"e", "key": b"e/7", "rev": 1}
    branches = {
        "compare": [{"key": b"k", "version": 9}],
        "success": [put(b"k", b"v")],
        "failure": [put(b"k", TOO_LONG)],
    }
    return {
        "campaign": lambda: election.Campaign(
            election_pb2.CampaignRequest(name=b"e", lease=LEASE, value=TOO_LONG), **options
        ),
        "proclaim": lambda: election.Proclaim(election_pb2.ProclaimRequest(leader=leader, value=TOO_LONG), **options),
        "failure branch": lambda: KVStub(channel).Txn(rpc_pb2.TxnRequest(**branches), **options),
    }


@pytest.mark.parametrize("way", ["campaign", "proclaim", "failure branch"])
def test_no_method_stores_too_long_a_new_value(callers, way):
    code, details, _ = refusal_of(too_long_calls(callers)[way])
    assert code is grpc.StatusCode.INVALID_ARGUMENT
    assert "--max-request-bytes" in details or "request is too large" in details


def test_undo_from_an_archive_restores_a_value_from_a_higher_limit(callers):
    assert revert(callers, "owner", plan(b"app/long", TOO_LONG)).revision > 0


@pytest.mark.parametrize("way", ["key", "event"])
def test_copy_takes_a_value_from_a_higher_limit(tmp_path, free_port, way):
    pair = {"key": b"k", "value": TOO_LONG, "version": 1, "create_revision": 2, "mod_revision": 2}
    request = copy_pb2.CopyReq(revision=2, keys=[pair]) if way == "key" else copy_pb2.CopyReq(events=[{"kv": pair}])
    with served_cluster(tmp_path, free_port, 1, max_request_bytes=MAX_BYTES) as cluster:
        wait_until(lambda: cluster.leader.node.revision, "the keys have revisions")
        CopyServiceStub(cluster.leader.channel).Copy(request, timeout=CALL_SECONDS)
        assert cluster.leader.get(b"k").value == TOO_LONG


def test_follower_refuses_a_copy_that_it_could_not_hand_on(tmp_path, free_port):
    value = bytes(HIGHEST_MAX_REQUEST_BYTES + 2 * MAX_KEY_BYTES)
    pair = {"key": b"k", "value": value, "version": 1, "create_revision": 2, "mod_revision": 2}
    with served_cluster(tmp_path, free_port, 2, max_request_bytes=HIGHEST_MAX_REQUEST_BYTES) as cluster:
        (follower,) = cluster.followers
        wait_until(lambda: follower.node.revision, "the keys have revisions")
        copy = CopyServiceStub(follower.channel).Copy
        code, details, _ = refusal_of(lambda: copy(copy_pb2.CopyReq(revision=2, keys=[pair]), timeout=CALL_SECONDS))
    assert code is grpc.StatusCode.INVALID_ARGUMENT, details


def watched(callers, caller, **request):
    responses = WatchStub(callers.node.channel).Watch(iter([rpc_pb2.WatchRequest(**request)]), **callers.by(caller))
    try:
        return next(responses)
    finally:
        responses.cancel()


@pytest.mark.parametrize(("caller", "reason"), [("nobody", "user name is empty"), ("deleted", "invalid auth token")])
def test_progress_needs_a_login(callers, caller, reason):
    assert reason in refusal_of(lambda: watched(callers, caller, progress_request={}))[1]


def test_progress_needs_no_permission(callers):
    assert watched(callers, "guest", progress_request={}).header.revision > 0


def test_refused_watch_shows_no_revision_without_a_login(callers):
    assert watched(callers, "nobody", create_request={"key": b"app/a"}).header.revision == 0


@pytest.mark.parametrize("path", ["/etcdserverpb.KV/Put", "/v3/kv/put"])
@pytest.mark.parametrize(("caller", "reason"), [("nobody", "user name is empty"), ("root", "not a valid")])
def test_long_json_is_read_only_after_the_login(callers, path, caller, reason):
    with closing(HTTPConnection(callers.node.config.kv_address, timeout=CALL_SECONDS)) as connection:
        headers = {"content-type": "application/json", **dict(callers.metadata[caller])}
        connection.request("POST", path, "{" + "?" * THREAD_BYTES, headers)
        assert reason in json.load(connection.getresponse())["message"]
