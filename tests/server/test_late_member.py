"""A follower that is late judges a call by the latest rights, and goes on renewing leases."""

import asyncio
import json
import math
import threading
from base64 import b64encode
from collections import Counter
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from itertools import count, islice

import grpc
import pytest

from meteora.client import Client, Permission
from meteora.node.lease.leases import GONE
from meteora.pb.etcd import rpc_pb2
from meteora.pb.etcd.rpc_pb2_grpc import AuthStub, KVStub, LeaseStub, WatchStub
from meteora.pb.peer_pb2_grpc import PeerServiceStub
from meteora.raft import MessageKind
from meteora.rpc.host.json.plain_call import THREAD_BYTES
from meteora.server.leases import USERS_CHANGED, LeaseRequests
from tests.polling import wait_until
from tests.server.served import CALL_SECONDS, CHANNEL_OPTIONS, served_cluster

KEY = b64encode(b"app").decode()
LONG_VALUE = b64encode(bytes(THREAD_BYTES)).decode()
LEASE = 7
"""It has no keys, so a login is enough for it."""

WRITES = {
    "put": ("/meteora.kv.KvService/Put", {"key": KEY}),
    "etcd's put": ("/etcdserverpb.KV/Put", {"key": KEY}),
    "long put by the gateway": ("/v3/kv/put", {"key": KEY, "value": LONG_VALUE}),
    "transaction by the gateway": ("/v3/kv/txn", {"success": [{"request_put": {"key": KEY}}]}),
}
READS = {
    "get": ("/meteora.kv.KvService/Get", {"key": KEY}),
    "batch": ("/meteora.kv.KvService/Batch", {"operations": [{"get": {"key": KEY}}]}),
    "history": ("/meteora.history.HistoryService/History", {"key": KEY}),
    "range": ("/v3/kv/range", {"key": KEY}),
    "transaction": ("/v3/kv/txn", {"success": [{"request_range": {"key": KEY}}]}),
    "leader": ("/v3/election/leader", {"name": KEY}),
}
WITH_LOGIN = {
    "grant": ("/v3/lease/grant", {"TTL": 600}),
    "renewal": ("/v3/lease/keepalive", {"ID": LEASE}),
    "revocation": ("/v3/lease/revoke", {"ID": LEASE}),
    "list of members": ("/v3/cluster/member/list", {"linearizable": True}),
    "list of alarms": ("/v3/maintenance/alarm", {"action": "GET"}),
}
REFUSALS = {
    "revoke role": ("permission denied", "may not write"),
    "delete user": ("invalid auth token", "the token is not valid"),
    "enable auth": ("user name is empty", "is not logged in"),
}

_numbers = count()


@pytest.fixture(scope="module")
def cluster(tmp_path_factory, free_port):
    with served_cluster(tmp_path_factory.mktemp("late"), free_port, 3) as cluster:
        with Client(cluster.leader.config.kv_address) as client:
            client.add_user("root", "secret")
            client.grant_role("root", "root")
            client.add_role("app")
            client.grant_permission("app", Permission("readwrite", b"app"))
        yield cluster


@pytest.fixture
def root(cluster):
    """Root's client. Auth is disabled on every member, and the lease exists."""
    for member in (cluster.leader, *cluster.followers):
        member.run(lambda server: server.node.catch_up(math.inf))
    leases = LeaseStub(cluster.leader.channel)
    if leases.LeaseTimeToLive(rpc_pb2.LeaseTimeToLiveRequest(ID=LEASE), timeout=CALL_SECONDS).TTL < 0:
        leases.LeaseGrant(rpc_pb2.LeaseGrantRequest(ID=LEASE, TTL=600), timeout=CALL_SECONDS)
    with Client(cluster.leader.config.kv_address, username="root", password="secret") as client:
        yield client
        client.disable_users()


@contextmanager
def late(member, held_kind=None):
    """Catch a member up, and then keep the messages of its peers back while a block runs: all, or one kind."""
    member.run(lambda server: server.node.catch_up(math.inf))
    main_loop, held = member.node._main_loop, []
    receive = main_loop.receive

    def hold(messages):
        held.extend(each for each in messages if held_kind in (None, each.kind))
        receive([each for each in messages if held_kind not in (None, each.kind)])

    main_loop.receive = hold

    async def deliver(_):
        del main_loop.receive
        main_loop.receive(held)

    try:
        yield
    finally:
        member.run(deliver)


def calls_at(member):
    async def begun(server):
        return sum(each.seen for each in server.ports.kv.call_counts.values())

    return member.run(begun)


def post(member, path, message, headers):
    with closing(HTTPConnection(member.config.kv_address, timeout=CALL_SECONDS)) as connection:
        connection.request("POST", path, json.dumps(message), {"content-type": "application/json", **headers})
        return connection.getresponse().read().decode()


@pytest.mark.parametrize(
    ("end", "call"),
    [(end, call) for end in REFUSALS for call in (WRITES if end == "revoke role" else WRITES | WITH_LOGIN)],
)
def test_late_follower_refuses_a_call_whose_right_has_ended(cluster, root, end, call):
    follower, name, headers = cluster.followers[0], f"user{next(_numbers)}", {}
    if end != "enable auth":
        root.add_user(name, "secret")
        root.grant_role(name, "app")
        root.enable_users()
        login = rpc_pb2.AuthenticateRequest(name=name, password="secret")
        headers["authorization"] = AuthStub(follower.channel).Authenticate(login, timeout=CALL_SECONDS).token
    ends = {
        "revoke role": lambda: root.revoke_role(name, "app"),
        "delete user": lambda: root.delete_user(name),
        "enable auth": root.enable_users,
    }
    with ThreadPoolExecutor(1) as pool:
        with late(follower):
            ends[end]()
            before = calls_at(follower)
            answer = pool.submit(post, follower, *(WRITES | WITH_LOGIN)[call], headers)
            wait_until(lambda: calls_at(follower) > before, "the call has arrived")
        assert any(words in answer.result() for words in REFUSALS[end]), answer.result()


@pytest.mark.parametrize("call", READS)
def test_late_follower_serves_a_read_whose_right_is_new(cluster, root, call):
    follower, name = cluster.followers[0], f"user{next(_numbers)}"
    root.put("app", "value")
    root.put("app/1", "value")
    root.add_user(name, "secret")
    root.enable_users()
    ((_, token),) = log_in(follower, name)
    with ThreadPoolExecutor(1) as pool:
        with late(follower):
            root.grant_role(name, "root")
            before = calls_at(follower)
            answer = pool.submit(post, follower, *READS[call], {"authorization": token})
            wait_until(lambda: calls_at(follower) > before, "the call has arrived")
        assert b64encode(b"value").decode() in answer.result()


def test_late_follower_creates_watches_whose_right_is_new_in_order(cluster, root):
    follower, name = cluster.followers[0], f"user{next(_numbers)}"
    root.add_user(name, "secret")
    root.enable_users()
    metadata = log_in(follower, name)
    creations = [rpc_pb2.WatchCreateRequest(key=key) for key in (b"app", b"forbidden", b"app")]
    requests = (rpc_pb2.WatchRequest(create_request=each) for each in creations)
    with late(follower):
        root.grant_role(name, "app")
        before = calls_at(follower)
        answers = WatchStub(follower.channel).Watch(requests, timeout=CALL_SECONDS, metadata=metadata)
        wait_until(lambda: calls_at(follower) > before, "the call has arrived")
        root.put("app", "which the follower lacks")

    refusals = list(islice((each.canceled for each in answers if each.created), len(creations)))
    answers.cancel()
    assert refusals == [False, True, False]


@pytest.mark.parametrize("has_auth", [False, True])
def test_follower_that_gets_no_entries_renews_leases(cluster, root, has_auth):
    follower, headers = cluster.followers[0], {}
    if has_auth:
        root.enable_users()
        login = rpc_pb2.AuthenticateRequest(name="root", password="secret")
        headers["authorization"] = AuthStub(follower.channel).Authenticate(login, timeout=CALL_SECONDS).token
    with late(follower, held_kind=MessageKind.APPEND):
        root.put("app", "which the follower lacks")
        assert '"TTL":"600"' in post(follower, *WITH_LOGIN["renewal"], headers).replace(" ", "")


def test_renewal_at_a_follower_waits_for_no_unapplied_write(cluster, root, monkeypatch):
    follower = cluster.followers[0]
    root.enable_users()
    metadata = log_in(follower, "root")
    log_in(cluster.leader, "root")
    with monkeypatch.context() as patch:
        patch.setattr(cluster.leader.node._state_machine.database, "is_write_stalled", lambda: True)
        KVStub(follower.channel).Put(rpc_pb2.PutRequest(key=b"app"), timeout=CALL_SECONDS, metadata=metadata)
        assert '"TTL":"600"' in post(follower, *WITH_LOGIN["renewal"], dict(metadata)).replace(" ", "")


@pytest.mark.parametrize("attaches", [False, True])
def test_users_renewal_waits_only_for_its_own_lease(cluster, root, monkeypatch, attaches):
    follower, leader, user = cluster.followers[0], cluster.leader.channel, f"user{next(_numbers)}"
    lease = LeaseStub(leader).LeaseGrant(rpc_pb2.LeaseGrantRequest(TTL=600), timeout=CALL_SECONDS).ID
    KVStub(leader).Put(rpc_pb2.PutRequest(key=b"app", lease=lease), timeout=CALL_SECONDS)
    root.add_user(user, "secret")
    root.grant_role(user, "app")
    root.enable_users()
    as_root, as_user = log_in(cluster.leader, "root"), dict(log_in(follower, user))
    with ThreadPoolExecutor(1) as pool, monkeypatch.context() as patch:
        patch.setattr(follower.node._state_machine.database, "is_write_stalled", lambda: True)
        put = rpc_pb2.PutRequest(key=b"foreign", lease=lease * attaches)
        KVStub(leader).Put(put, timeout=CALL_SECONDS, metadata=as_root)
        answer = pool.submit(post, follower, "/v3/lease/keepalive", {"ID": str(lease)}, as_user)
        wait([answer], timeout=0.5 if attaches else CALL_SECONDS)
        assert answer.done() != attaches
    assert ("permission denied" if attaches else '"600"') in answer.result()


def test_renewals_share_one_search_of_the_backlog(cluster, root, monkeypatch):
    """A search for each renewal would block the event loop for seconds."""
    node, searches = cluster.followers[0].node, []
    entries_from = node._raw.committed_entries

    async def confirm_all():
        await asyncio.gather(*(node.rights.confirm_lease(lease << 40 | 77, math.inf, None) for lease in range(100)))

    with monkeypatch.context() as patch:
        patch.setattr(node._state_machine.database, "is_write_stalled", lambda: True)
        KVStub(cluster.leader.channel).Put(rpc_pb2.PutRequest(key=b"other"), timeout=CALL_SECONDS)
        patch.setattr(node._raw, "committed_entries", lambda low: searches.append(found := entries_from(low)) or found)
        asyncio.run_coroutine_threadsafe(confirm_all(), node._loop).result(CALL_SECONDS)
    assert sum(map(bool, searches)) < 10


@pytest.mark.parametrize("users_change", [False, True])
def test_each_request_of_one_message_gets_its_own_answer(cluster, root, users_change):
    follower, grant = cluster.followers[0], LeaseStub(cluster.leader.channel).LeaseGrant
    short, long = (grant(rpc_pb2.LeaseGrantRequest(TTL=ttl), timeout=CALL_SECONDS).ID for ttl in (700, 800))
    asked = threading.Event()

    async def ask(address, request, timeout_seconds):
        async with grpc.aio.insecure_channel(address, CHANNEL_OPTIONS) as channel:
            reply = await PeerServiceStub(channel).Leases(request, timeout=CALL_SECONDS)
        asked.set()
        return reply

    async def answers(server):
        requests = LeaseRequests(server.node, ask)
        return await asyncio.gather(
            requests.remaining([LEASE + 1], math.inf),
            requests.renew_unchecked(short, math.inf, None),
            requests.renew(long, math.inf),
        )

    with ThreadPoolExecutor(1) as pool:
        with late(follower):
            if users_change:
                root.add_role(f"role{next(_numbers)}")
            answered = pool.submit(follower.run, answers)
            assert asked.wait(CALL_SECONDS)
        assert answered.result() == [[GONE], USERS_CHANGED if users_change else 700, 800]


@pytest.fixture
def calls(monkeypatch):
    """Counts of the unchecked renewals, and of the messages about leases."""
    counts = Counter()

    def count_calls(name):
        original = getattr(LeaseRequests, name)

        def counted(*arguments):
            counts[name] += 1
            return original(*arguments)

        monkeypatch.setattr(LeaseRequests, name, counted)

    count_calls("renew_unchecked")
    count_calls("_send_one")
    return counts


def log_in(member, name):
    login = rpc_pb2.AuthenticateRequest(name=name, password="secret")
    return [("token", AuthStub(member.channel).Authenticate(login, timeout=CALL_SECONDS).token)]


def begin_renewals(member, leases, metadata, calls):
    requests = [rpc_pb2.LeaseKeepAliveRequest(ID=lease) for lease in leases]
    answers = LeaseStub(member.channel).LeaseKeepAlive(iter(requests), timeout=CALL_SECONDS, metadata=metadata)
    wait_until(lambda: calls["renew_unchecked"] == len(leases), "all renewals have arrived")
    return answers


@pytest.mark.parametrize("has_auth", [False, True])
def test_renewals_that_meet_a_change_of_users_go_again_together(cluster, root, calls, has_auth):
    follower, renewals, metadata = cluster.followers[0], 200, None
    if has_auth:
        root.enable_users()
        metadata = log_in(follower, "root")
    with late(follower):
        root.add_role(f"role{next(_numbers)}")
        answers = begin_renewals(follower, [LEASE] * renewals, metadata, calls)

    assert [each.TTL for each in answers] == [600] * renewals
    assert calls["_send_one"] < renewals / 2


def test_each_repeated_renewal_needs_its_own_permission(cluster, root, calls):
    follower, name, leader = cluster.followers[0], f"user{next(_numbers)}", cluster.leader.channel
    with_key = LeaseStub(leader).LeaseGrant(rpc_pb2.LeaseGrantRequest(TTL=600), timeout=CALL_SECONDS).ID
    KVStub(leader).Put(rpc_pb2.PutRequest(key=b"leased", lease=with_key), timeout=CALL_SECONDS)
    root.add_user(name, "secret")
    root.grant_role(name, "root")
    root.enable_users()
    metadata = log_in(follower, name)
    with late(follower):
        root.revoke_role(name, "root")
        answers = begin_renewals(follower, [LEASE, LEASE, with_key, LEASE], metadata, calls)

    assert [next(answers).TTL, next(answers).TTL] == [600, 600]
    with pytest.raises(grpc.RpcError, match="permission denied"):
        next(answers)
