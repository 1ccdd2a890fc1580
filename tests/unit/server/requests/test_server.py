"""Requirements of methods for their callers: all services of a node, and methods that no rule names."""

import asyncio
from importlib import import_module
from pathlib import Path
from typing import Any

import grpc
import pytest

from meteora.errors import NotApplied, Unauthenticated
from meteora.features import OWN_RELEASE, SUPPORTED_LEVEL
from meteora.raft.errors import InvariantViolation
from meteora.rpc.host import RpcServer
from meteora.rpc.wire.status import CallFailed, StatusCode
from meteora.server.requests.methods import METHODS, Needs, Trait
from meteora.server.requests.request import Request
from meteora.server.requests.server import PolicyServer
from meteora.state.users import Access, Change
from tests.house.source import PACKAGE
from tests.polling import until
from tests.unit.node.nodes import Network, Running, running, soon
from tests.unit.server.strangers import Stranger, policy_of, request_of

PROTOS = [import_module(f"meteora.pb.{path.stem}") for path in sorted((PACKAGE / "pb").glob("*_pb2.py"))]

AUTH = ("meteora.auth.AuthService", "etcdserverpb.Auth")

OPEN = {
    *(f"/{service}/{name}" for service in AUTH for name in ("Authenticate", "AuthStatus")),
    *(f"/meteora.peer.PeerService/{name}" for name in ("Exchange", "SendSnapshot", "Join", "Meet")),
    "/grpc.health.v1.Health/Check",
    "/grpc.health.v1.Health/List",
    "/grpc.health.v1.Health/Watch",
}
KEYS = {
    *(f"/meteora.kv.KvService/{name}" for name in ("Get", "Put", "Delete", "Batch")),
    *(f"/etcdserverpb.KV/{name}" for name in ("Range", "RangeStream", "Put", "DeleteRange", "Txn")),
    *(f"/etcdserverpb.Lease/{name}" for name in ("LeaseRevoke", "LeaseTimeToLive")),
    "/etcdserverpb.Watch/Watch",
    "/meteora.inspection.InspectionService/Usage",
    *(f"/meteora.history.HistoryService/{name}" for name in ("History", "PlanUndo", "Undo", "Revert")),
    *(f"/meteora.round.RoundService/{name}" for name in ("Enter", "Commit", "Leave")),
    *(f"/v3lockpb.Lock/{name}" for name in ("Lock", "Unlock")),
    *(f"/v3electionpb.Election/{name}" for name in ("Campaign", "Proclaim", "Leader", "Observe", "Resign")),
}
LOGIN = {
    "/meteora.maintenance.MaintenanceService/RevisionTimes",
    *(f"/{service}/{name}" for service in AUTH for name in ("UserGet", "RoleGet")),
    "/meteora.raft.RaftService/Status",
    "/meteora.raft.RaftService/NodeStatus",
    *(f"/etcdserverpb.Lease/{name}" for name in ("LeaseGrant", "LeaseKeepAlive", "LeaseLeases")),
    "/etcdserverpb.Cluster/MemberList",
    *(f"/etcdserverpb.Maintenance/{name}" for name in ("Alarm", "Status")),
    "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo",
}


def test_every_method_needs_what_is_documented() -> None:
    needs: dict[Needs, set[str]] = {each: set() for each in Needs}
    for path, rpc in METHODS.items():
        needs[rpc.needs].add(path)
    assert needs[Needs.NOTHING] == OPEN
    assert needs[Needs.KEYS] == KEYS
    assert needs[Needs.LOGIN] == LOGIN
    assert "/meteora.raft.RaftService/ChangeConfig" in needs[Needs.ROOT]


def test_every_method_of_our_protos_has_a_rule() -> None:
    services = [each for file in PROTOS for each in file.DESCRIPTOR.services_by_name.values()]
    assert len(services) >= 5
    for service in services:
        rows = {rpc.method: rpc for rpc in METHODS.values() if rpc.service == service.full_name}
        assert rows.keys() == {each.name for each in service.methods}
        streams = [each.name for each in service.methods if each.client_streaming or each.server_streaming]
        assert all(Trait.LASTS in rows[name].traits for name in streams)


async def refuse_to_serve(request: object, call: object) -> bytes:
    raise AssertionError("it is served")


async def answer(request: object, call: object) -> bytes:
    return b""


class Port:
    """One that is never opened: what is registered is called by its path."""

    def __init__(self, one: Running) -> None:
        self.server = RpcServer("127.0.0.1", 0, 1_000)
        self.policed = PolicyServer(self.server, policy_of(one.node), accepts_members=False)

    def register(self, service: str, method: str, behaviour: Any) -> Any:
        """Return the function that the server calls for a request."""
        self.policed.add_registered_method_handlers(service, {method: grpc.unary_unary_rpc_method_handler(behaviour)})
        return self.server._application.methods[f"/{service}/{method}"].behaviour


@pytest.mark.parametrize(
    "service", ["meteora.maintenance.MaintenanceService", "", "meteora.kv.KvService2", "meteora.kv.KvService"]
)
def test_a_method_that_no_rule_names_is_served_to_nobody(tmp_path: Path, service: str) -> None:
    async def run() -> None:
        async with running(tmp_path, Network()) as one:
            port = Port(one)
            with pytest.raises(InvariantViolation, match="has no row in the method table"):
                port.register(service, "Anything", refuse_to_serve)
            assert port.server._application.methods == {}

    asyncio.run(run())


@pytest.mark.parametrize("method", ["Batch", "Get"])
def test_no_answer_about_keys_without_asking_who_calls(tmp_path: Path, method: str) -> None:
    async def run() -> None:
        async with running(tmp_path, Network()) as one:
            behaviour = Port(one).register("meteora.kv.KvService", method, answer)
            with pytest.raises(InvariantViolation, match="without identifying its caller"):
                await behaviour(b"", Stranger())

    asyncio.run(run())


def test_users_are_changed_by_nobody_who_asks_where_it_is_not_known_yet_that_they_were_enabled(tmp_path: Path) -> None:
    async def run() -> None:
        async with running(tmp_path, Network(), release=OWN_RELEASE) as one:
            node = one.node
            await until(lambda: node.feature_level.current == SUPPORTED_LEVEL)
            behaviour = Port(one).register("meteora.auth.AuthService", "AuthDisable", refuse_to_serve)
            # It is acknowledged elsewhere, and this node has yet to apply it.
            is_write_stalled, one.state_machine.database.is_write_stalled = (
                one.state_machine.database.is_write_stalled,
                lambda: True,
            )
            enabling = node.change_users(Change(0, enabled=True, secret=b"secret"), soon())
            await until(lambda: node.status().commit_index > node.status().applied_index)
            asked = asyncio.ensure_future(behaviour(b"", Stranger()))
            await asyncio.sleep(0)
            one.state_machine.database.is_write_stalled = is_write_stalled
            with pytest.raises(CallFailed) as failure:
                await asked
            assert failure.value.code is StatusCode.UNAUTHENTICATED
            await enabling

    asyncio.run(run())


def test_a_call_that_stays_is_judged_again_once_auth_is_enabled(tmp_path: Path) -> None:
    async def run() -> None:
        async with running(tmp_path, Network(), release=OWN_RELEASE) as one:
            node = one.node
            await until(lambda: node.feature_level.current == SUPPORTED_LEVEL)
            call = request_of(node, "meteora.kv.KvService", "Batch")
            call.ensure_may(Access.READ, b"a", b"b")
            await node.change_users(Change(0, enabled=True, secret=b"secret"), soon())
            with pytest.raises(Unauthenticated):
                call.ensure_may(Access.READ, b"a", b"b")

    asyncio.run(run())


def asking_for_a_leader(one: Running) -> Request:
    return request_of(one.node, "etcdserverpb.Watch", "Watch", hasleader="true")


def test_call_that_needs_a_leader_outlasts_an_election(tmp_path: Path) -> None:
    async def run() -> None:
        async with running(tmp_path, Network()) as one:
            assert not one.node.leader_id
            await asking_for_a_leader(one).admit()
            assert one.node.leads

    asyncio.run(run())


def test_call_that_needs_a_leader_fails_if_none_is_elected(tmp_path: Path) -> None:
    async def run() -> None:
        async with running(tmp_path, Network(), voters=(1, 2)) as one:
            with pytest.raises(NotApplied, match="no leader"):
                await asking_for_a_leader(one).admit()

    asyncio.run(run())
