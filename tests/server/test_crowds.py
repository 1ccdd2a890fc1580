"""The cost of a fleet's streams, and the answers that let etcd's Go client keep its watches."""

import gc
from contextlib import ExitStack

import pytest

from meteora import Client
from meteora.pb.etcd import rpc_pb2 as pb
from meteora.server.requests.gate import TokenUse
from meteora.server.requests.request import Request
from tests.etcd.conftest import Watcher
from tests.polling import until, wait_until
from tests.rpc.http2_client import framed, http2_client
from tests.rpc.probe import run
from tests.server.served import refusal_of, served_cluster

GO_CLIENT = {"client-api-version": "3.7"}
WATCH, LOGIN, PUT = (f"/etcdserverpb.{each}" for each in ("Watch/Watch", "Auth/Authenticate", "KV/Put"))
STREAMS = {
    WATCH: pb.WatchRequest(create_request={"key": b"a"}),
    "/etcdserverpb.Lease/LeaseKeepAlive": pb.LeaseKeepAliveRequest(ID=1),
}
EXHAUSTED, UNAVAILABLE = 8, 14


def live_objects():
    return sum(type(each) in (Request, TokenUse) for each in gc.get_objects())


@pytest.mark.parametrize("path", STREAMS)
def test_streams_take_no_task_and_leave_no_cycle(tmp_path, free_port, path):
    async def story():
        async with http2_client(node.config.kv_address) as client:
            for _ in range(90):
                client.send(framed(STREAMS[path].SerializeToString()), path=path, is_whole=False, token="t.60000")
            await until(lambda: node.pressure.requests == 90)
            assert node.thread.task_count() < 45

    with served_cluster(tmp_path, free_port, 1) as cluster, ExitStack() as stack:
        node = cluster.leader
        gc.collect()
        gc.disable()
        stack.callback(gc.enable)
        before = live_objects()
        run(story())
        wait_until(lambda: live_objects() <= before, "the streams are freed")


def test_go_client_can_repeat_a_watch_at_a_full_node(tmp_path, free_port):
    async def story():
        async with http2_client(cluster.leader.config.kv_address) as client:
            for _ in range(8):
                client.send(path=PUT, is_whole=False)
            asked = (WATCH, GO_CLIENT), (LOGIN, GO_CLIENT), (PUT, GO_CLIENT), (WATCH, {})
            codes = [(await client.request(framed(b""), path=path, **more)).grpc_status for path, more in asked]
            assert codes == [UNAVAILABLE, UNAVAILABLE, EXHAUSTED, EXHAUSTED]

    with served_cluster(tmp_path, free_port, 1, max_concurrent_requests=8) as cluster:
        run(story())


def test_go_client_can_repeat_a_watch_without_a_leader(tmp_path, free_port):
    with served_cluster(tmp_path, free_port, 2, request_timeout_seconds=2) as cluster:
        (left,) = cluster.followers
        with Client(left.config.kv_address) as client:
            client.add_user("root", "secret")
            client.grant_role("root", "root")
            client.enable_users()
        wait_until(lambda: left.node.users.is_enabled, "the follower asks for logins")
        cluster.leader.end()
        wait_until(lambda: not left.node.leader_id, "the leader is missed")
        with Watcher(left.channel, token="from-another-node", **GO_CLIENT) as watcher:
            code, text, _ = refusal_of(watcher.next)
        assert (code.name, text.split(": ")[:2]) == ("UNAVAILABLE", ["can't watch now", "no leader"])
