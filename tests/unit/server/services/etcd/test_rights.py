"""Requests, while this node has yet to apply that auth was enabled."""

import asyncio
from functools import partial

import grpc
import pytest

from meteora.errors import OutcomeUnknown, Unauthenticated
from meteora.features import OWN_RELEASE, SUPPORTED_LEVEL
from meteora.pb.etcd import rpc_pb2, rpc_pb2_grpc
from meteora.server.leases import LeaseRequests
from meteora.server.requests.gate import digest_of
from meteora.server.services.etcd.kv import KvService
from meteora.server.services.etcd.lease import LeaseService
from meteora.state.users import Access, Change, Permission, Role, Token, User
from tests.polling import until
from tests.unit.node.nodes import Network, running, soon
from tests.unit.server.strangers import Served, Stranger, begin, code_of, out_of_touch

READ = rpc_pb2.RequestOp(request_range=rpc_pb2.RangeRequest(key=b"a"))
REQUEST = rpc_pb2.TxnRequest(success=[READ])
PUT = rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=b"a"))


async def read(node, request=REQUEST, **metadata):
    operation = getattr(KvService(node, 1, 1_024), type(request).__name__.removesuffix("Request"))
    return await begin(node, "etcdserverpb.KV", operation, request, **metadata)


def read_while_auth_is_enabled(folder, way, *, is_committed=True, **metadata):
    """`is_committed`: the request comes after the commit of the change. Else it comes just before."""

    async def run():
        async with running(folder, Network(), release=OWN_RELEASE) as one:
            node, database = one.node, one.state_machine.database
            await until(lambda: node.feature_level.current == SUPPORTED_LEVEL)
            await one.put(b"a", b"secret")
            await until(lambda: not node.staleness.is_behind)
            is_write_stalled, database.is_write_stalled = database.is_write_stalled, lambda: True
            role, tokens = Role((Permission(Access.READWRITE, b"a"),)), {digest_of("alice"): Token("alice", 1 << 50)}
            users = {"alice": User("hash", ("hers",))}
            change = Change(0, users, {"hers": role}, tokens, True, b"secret")
            if is_committed:
                enabling = node.change_users(change, soon())
                await until(lambda: node.status().commit_index > node.status().applied_index)
                reading = asyncio.ensure_future(way(node, **metadata))
            else:
                reading = asyncio.ensure_future(way(node, **metadata))
                # The handler is now scheduled, ahead of the node's turn that writes the change.
                await asyncio.sleep(0)
                enabling = node.change_users(change, soon())
            for _ in range(2):
                await asyncio.sleep(0)
            database.is_write_stalled = is_write_stalled
            await enabling
            return await reading

    return asyncio.run(run())


def test_transaction_that_reads_needs_a_login_by_then(tmp_path):
    with pytest.raises(Unauthenticated):
        read_while_auth_is_enabled(tmp_path, read)


def test_transaction_of_a_user_shows_what_may_read(tmp_path):
    assert b"secret" in read_while_auth_is_enabled(tmp_path, read, authorization="Bearer alice")


WRITES = [
    partial(read, request=rpc_pb2.TxnRequest(success=[READ, PUT])),
    partial(read, request=rpc_pb2.PutRequest(key=b"a", prev_kv=True)),
    partial(read, request=rpc_pb2.DeleteRangeRequest(key=b"a", prev_kv=True)),
]
COMPARE = partial(read, request=rpc_pb2.TxnRequest(compare=[rpc_pb2.Compare(key=b"a")], success=[PUT]))


@pytest.mark.parametrize("way", [*WRITES, COMPARE])
def test_waiting_write_shows_nothing_without_a_login(tmp_path, way):
    with pytest.raises(OutcomeUnknown, match="lost permission"):
        read_while_auth_is_enabled(tmp_path, way, is_committed=False)


@pytest.mark.parametrize("way", [*WRITES, COMPARE])
def test_leader_judges_no_write_before_it_has_applied_a_committed_change(tmp_path, way):
    with pytest.raises(Unauthenticated):
        read_while_auth_is_enabled(tmp_path, way)


@pytest.mark.parametrize("way", WRITES)
def test_waiting_write_shows_keys_to_their_user(tmp_path, way):
    assert b"secret" in read_while_auth_is_enabled(tmp_path, way, is_committed=False, authorization="Bearer alice")


def compact(node):
    served = Served(node, rpc_pb2_grpc.add_KVServicer_to_server, KvService(node, 1, 1_024))
    return served.Compact(rpc_pb2.CompactionRequest(revision=2), Stranger(token="unknown"))


def grant(node):
    served = Served(node, rpc_pb2_grpc.add_LeaseServicer_to_server, LeaseService(node, 1, LeaseRequests(node, None)))
    return served.LeaseGrant(rpc_pb2.LeaseGrantRequest(TTL=60), Stranger(token="unknown"))


@pytest.mark.parametrize("write", [compact, grant])
def test_write_without_keys_is_judged_after_catching_up(monkeypatch, tmp_path, write):
    async def story(trio, one):
        call = asyncio.create_task(code_of(write(one.node)))
        await asyncio.sleep(0)
        trio.network.cut_off.clear()
        assert await call is grpc.StatusCode.UNAUTHENTICATED

    out_of_touch(monkeypatch, tmp_path, story)
