"""The findings of `meteora check-etcd` for data that are hard to get from a real etcd."""

import asyncio
from collections.abc import Callable, Sequence
from io import BytesIO
from pathlib import Path

import pytest

from meteora.config import NodeConfig
from meteora.pb.etcd import rpc_pb2 as pb
from meteora.pb.etcd.auth_pb2 import Permission, Role, User
from meteora.server.swap.forecast import Forecast, check_cluster
from meteora.server.swap.host_forecast import check_host
from tests.unit.offline.etcd import logs
from tests.unit.offline.etcd.files import database_of, put, revision_key
from tests.unit.offline.etcd.logs import database_at

KEYS = [put(2, b"a", b"old"), put(3, b"a", b"new")]
GOOD = database_at(5, key=KEYS)
COMPACTED = [(b"consistent_index", (9).to_bytes(8)), (b"finishedCompactRev", revision_key(4))]


def forecast_of(databases: Sequence[bytes], port: int, schemes: Sequence[str] = ("http",) * 3) -> Forecast:
    members = [pb.Member(ID=each, peerURLs=[f"{scheme}://127.0.0.1:{port}"]) for each, scheme in enumerate(schemes, 1)]
    statuses = (pb.StatusResponse(header={"cluster_id": 9, "member_id": each.ID}) for each in members)
    asyncio.run(
        check_cluster(forecast := Forecast(), members, list(zip(statuses, map(BytesIO, databases), strict=False)))
    )
    return forecast


def with_user(name: bytes) -> bytes:
    return database_at(5, key=KEYS, authUsers=[(name, User(name=name).SerializeToString())])


DATABASES = {
    "no version has a quorum": [GOOD, database_at(6, key=[put(3, b"a", b"bad"), put(4, b"b")])],
    "member 3 has different users or roles": [GOOD, GOOD, with_user(b"u")],
    "different data: revision 3 at entry 5 and revision 2": [GOOD, database_at(6, key=KEYS[:1])],
    "different data: revision 3 at entry 5 and revision 3": [
        GOOD,
        database_at(6, key=[put(2, b"a"), KEYS[1], put(4, b"b")]),
    ],
    "too few voters could be compared": [GOOD, database_of(meta=COMPACTED, key=[KEYS[1], put(4, b"b")])],
    "is not UTF-8": [with_user(b"\xff")],
    "written by etcd 3.99": [database_of(meta=[(b"storageVersion", b"3.99.0")])],
    "it is corrupt": [GOOD, GOOD, database_at(5, key=[(revision_key(2), b"\xff")])],
}


@pytest.mark.parametrize("words", DATABASES)
def test_obstacle_in_the_databases_is_named(free_port: Callable[[], int], words: str) -> None:
    (obstacle,) = forecast_of(DATABASES[words], free_port()).obstacles
    assert words in obstacle


@pytest.mark.parametrize("scheme", ["unix", "https"])
def test_peer_url_with_another_scheme_is_named(free_port: Callable[[], int], scheme: str) -> None:
    (obstacle,) = forecast_of([GOOD] * 2, free_port(), ("http", scheme)).obstacles
    assert "etcdctl member update" in obstacle


def test_firewall_and_full_role_are_reported_and_pass(free_port: Callable[[], int]) -> None:
    role = Role(name=b"r", keyPermission=[Permission(key=b"%d" % each) for each in range(1001)])
    forecast = forecast_of([database_at(5, authRoles=[(b"r", role.SerializeToString())])] * 3, free_port())
    assert forecast.obstacles == []
    assert "the peer URLs" in forecast.unseen[0]
    assert any("role 'r' keeps its permissions" in each for each in forecast.facts)


def test_lack_of_space_is_named(tmp_path: Path) -> None:
    logs.write_files(tmp_path, logs.sample("3.7.1"))
    check_host(forecast := Forecast(space_bytes=1 << 60), NodeConfig(data_directory=tmp_path))
    (obstacle,) = forecast.obstacles
    assert "has only" in obstacle
