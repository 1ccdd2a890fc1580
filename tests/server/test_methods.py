"""Each row of the table of methods, called on a real node by each kind of caller, by gRPC and in JSON."""

import json
from collections.abc import Iterator
from contextlib import closing
from http.client import HTTPConnection

import grpc
import pytest
from google.protobuf import message_factory
from google.protobuf.json_format import MessageToJson

from meteora.raft.errors import InvariantViolation
from meteora.rpc.host.json.plain_call import described
from meteora.server.requests.methods import METHODS, Needs, Rpc, Trait
from meteora.server.services.etcd.routes import ROUTES
from tests.server.callers import LEASE, SPARE_LEASE, Callers, node_with_callers
from tests.server.served import CALL_SECONDS, CHANNEL_OPTIONS, served_cluster

NO_LOGIN, DENIED, ADMITTED = "needs a login", "is denied", "is admitted"

STRANGERS = ("nobody", "forger", "deleted")
USERS = ("guest", "neighbour", "reader", "owner", "root")

KEY, LEADER = {"key": b"app/key"}, {"leader": {"name": b"app", "key": b"app/key", "rev": 1}}

READS = {
    "KvService/Get": KEY,
    "HistoryService/History": KEY,
    "HistoryService/PlanUndo": {"prefix": b"app/none", "to_revision": 1},
    "InspectionService/Usage": {"prefix": b"app/"},
    "KV/Range": KEY,
    "KV/RangeStream": KEY,
    "Watch/Watch": {"create_request": KEY},
    "Lease/LeaseTimeToLive": {"ID": LEASE, "keys": True},
    "Election/Leader": {"name": b"app"},
    "Election/Observe": {"name": b"app"},
}
WRITES = {
    "KvService/Put": KEY,
    "KvService/Delete": KEY,
    "KvService/Batch": {"operations": [{"put": KEY}]},
    "HistoryService/Undo": {"revision": 4, "planned_at": 4},
    "HistoryService/Revert": {"changes": [KEY], "planned_at": 1},
    "RoundService/Enter": {"prefix": b"app/"},
    "RoundService/Commit": {"ticket": {"prefix": b"app/"}},
    "RoundService/Leave": {"prefix": b"app/"},
    "KV/Put": KEY,
    "KV/DeleteRange": KEY,
    "KV/Txn": {"failure": [{"request_txn": {"success": [{"request_put": KEY}]}}]},
    "Lease/LeaseRevoke": {"ID": SPARE_LEASE},
    "Lease/LeaseKeepAlive": {"ID": LEASE},
    "Lock/Lock": {"name": b"app/lock", "lease": LEASE},
    "Lock/Unlock": KEY,
    "Election/Campaign": {"name": b"app", "lease": LEASE},
    "Election/Proclaim": LEADER,
    "Election/Resign": LEADER,
}
"""A request about the keys of `owner` for each method that names keys. Other methods get an empty one."""

OF_ROOT = {
    "AuthService/UserGet": {"name": "root"},
    "AuthService/RoleGet": {"role": "deleted"},
    "Auth/UserGet": {"name": "root"},
    "Auth/RoleGet": {"role": "deleted"},
    "Maintenance/Alarm": {"action": "DEACTIVATE", "alarm": "NOSPACE"},
}
"""Requests that need root, to methods that have others for all users."""

NAMED = {
    "Auth/Authenticate": {"name": "guest", "password": "secret"},
    "AuthService/Authenticate": {"name": "guest", "password": "secret"},
    "Auth/UserAdd": {"name": "new", "password": "secret"},
}
"""Requests whose empty form has the same error as a missing login."""


def short_name(rpc: Rpc) -> str:
    return rpc.name.rpartition(".")[2]


def expected(rpc: Rpc, caller: str) -> str:
    name = short_name(rpc)
    if rpc.needs is Needs.NOTHING or caller == "root":
        return ADMITTED
    if caller in STRANGERS:
        return NO_LOGIN
    if rpc.needs is Needs.ROOT or name in OF_ROOT:
        return DENIED
    if name in READS or name in WRITES:
        return ADMITTED if caller == "owner" or (caller == "reader" and name in READS) else DENIED
    return ADMITTED


def request_to(rpc: Rpc):
    fields = (READS | WRITES | OF_ROOT | NAMED).get(short_name(rpc), {})
    return message_factory.GetMessageClass(described(rpc.name).input_type)(**fields)


def verdict(text: str) -> str:
    """Judge a status or a response. `Batch` and `Watch` put their refusals in the response."""
    if any(
        each in text for each in ("not logged in", "token is not valid", "user name is empty", "invalid auth token")
    ):
        return NO_LOGIN
    if any(each in text for each in ("permission denied", "may not ", "may view only its own account")):
        return DENIED
    return ADMITTED


def by_grpc(channel: grpc.Channel, rpc: Rpc, options) -> str:
    """Return the first response or the status."""
    method, request = described(rpc.name), request_to(rpc)
    output = message_factory.GetMessageClass(method.output_type)
    call = channel.stream_stream(f"/{rpc.name}", response_deserializer=output.FromString)
    responses = call(iter([request.SerializeToString()]), **options)
    try:
        return str(next(responses, ""))[:1000]
    except grpc.RpcError as error:
        return f"{error.code().name}: {error.details()}"
    finally:
        responses.cancel()


def in_json(callers: Callers, path: str, rpc: Rpc, caller: str) -> str:
    """Return the first line of the response."""
    with closing(HTTPConnection(callers.node.config.kv_address, timeout=CALL_SECONDS)) as connection:
        headers = {"content-type": "application/json", **dict(callers.metadata[caller])}
        connection.request("POST", path, MessageToJson(request_to(rpc)), headers)
        with connection.getresponse() as response:
            assert response.status not in (405, 415), path
            return json.dumps(json.loads(response.readline()))[:1000]


def rows(port: Trait, caller: str) -> Iterator[Rpc]:
    """Yield the rows of a port, without the call by which root would end the test."""
    for rpc in METHODS.values():
        if rpc.name == "grpc.health.v1.Health/List" and described(rpc.name) is None:
            continue  # Older releases of grpcio-health-checking lack it.
        if port in rpc.traits and (caller, rpc.method) != ("root", "AuthDisable"):
            yield rpc


@pytest.fixture
def callers(tmp_path, free_port):
    with node_with_callers(tmp_path, free_port) as callers:
        options = callers.by("root")
        # Revision 4, for the undo. `Observe` answers only while the name has a leader.
        by_grpc(callers.node.channel, METHODS["/etcdserverpb.KV/Put"], options)
        by_grpc(callers.node.channel, METHODS["/v3electionpb.Election/Campaign"], options)
        yield callers


def test_each_method_that_names_keys_has_a_request_here():
    assert {short_name(rpc) for rpc in METHODS.values() if rpc.needs is Needs.KEYS} <= {*READS, *WRITES}


@pytest.mark.parametrize("caller", [*STRANGERS, *USERS])
def test_each_method_admits_the_callers_of_its_row(callers, caller):
    config, wrong = callers.node.config, []
    for port, address in ((Trait.KV_PORT, config.kv_address), (Trait.RAFT_PORT, config.raft_address)):
        with grpc.insecure_channel(address, CHANNEL_OPTIONS) as channel:
            for rpc in rows(port, caller):
                answer = by_grpc(channel, rpc, callers.by(caller))
                is_missing = answer.startswith(("UNIMPLEMENTED: unknown", "DEADLINE_EXCEEDED"))
                if is_missing or verdict(answer) != expected(rpc, caller):
                    wrong.append((rpc.name, expected(rpc, caller), answer))
    assert wrong == []


@pytest.mark.parametrize("caller", [*STRANGERS, *USERS])
def test_each_http_route_admits_the_callers_of_its_row(callers, caller):
    wrong = []
    for rpc in rows(Trait.KV_PORT, caller):
        method = described(rpc.name)
        paths = [route for route, path in ROUTES.items() if path == f"/{rpc.name}"][:1]
        if not (method.client_streaming or method.server_streaming):
            paths.append(f"/{rpc.name}")
        for path in paths:
            answer = in_json(callers, path, rpc, caller)
            if verdict(answer) != expected(rpc, caller):
                wrong.append((path, expected(rpc, caller), answer))
    assert wrong == []


def test_no_port_serves_a_method_of_the_other(callers):
    config = callers.node.config
    for port, address in ((Trait.KV_PORT, config.kv_address), (Trait.RAFT_PORT, config.raft_address)):
        with grpc.insecure_channel(address, CHANNEL_OPTIONS) as channel:
            for rpc in METHODS.values():
                if port not in rpc.traits:
                    assert by_grpc(channel, rpc, callers.by("root")).startswith("UNIMPLEMENTED"), rpc.name


def test_node_does_not_start_with_a_method_without_a_row(tmp_path, free_port, monkeypatch):
    monkeypatch.delitem(METHODS, "/etcdserverpb.KV/Compact")
    with pytest.raises(InvariantViolation, match="KV/Compact"), served_cluster(tmp_path, free_port, 1):
        pass
