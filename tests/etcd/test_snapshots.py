"""A snapshot of a running etcd, restored: the cluster answers as that etcd does."""

import random

import grpc
import pytest

from meteora.cli import run
from meteora.pb.etcd import rpc_pb2 as pb
from meteora.pb.etcd.rpc_pb2_grpc import MaintenanceStub
from tests.etcd.conftest import Store
from tests.etcd.real_etcd import running_etcd
from tests.etcd.test_auth import DENIED, Caller
from tests.server.served import CALL_SECONDS, CHANNEL_OPTIONS, served_cluster

LEASES = {7: 3600, -7: 7200, 1 << 40: 9_000_000_000}
PASSWORDS = {"root": "secret", "alice": "pässword"}
PERMISSIONS = (
    {"permType": "READ", "key": b"a", "range_end": b"b"},
    {"permType": "WRITE", "key": b"w"},
    {"permType": "READWRITE", "key": b"x", "range_end": b"\x00"},
)
EVERYTHING = {"key": b"\x00", "range_end": b"\x00"}


def fill(store: Store) -> None:
    chance = random.Random(1)
    keys = [b"%c%d\x00\xff" % (letter, number) for letter in b"abc" for number in range(60)]
    for lease, ttl_seconds in LEASES.items():
        store.grant(ttl_seconds, lease)
    store.grant(100, 8)
    for step in range(600):
        key = chance.choice(keys)
        if step == 300:
            store.compact(store.revision)
        elif chance.random() < 0.1:
            store.delete(key, chance.choice([b"", key[:2] + b"9"]))
        else:
            value = chance.randbytes(chance.choice([0, 10, 1024, 1025, 9000]))
            store.put(key, value, lease=chance.choice([0, 0, 8, *LEASES]))
    store.put(b"long", chance.randbytes(1_000_000))
    store.revoke(8)


def add_users(anybody: Caller) -> None:
    for role in ("root", "app"):
        anybody.ask("RoleAdd", name=role)
    for permission in PERMISSIONS:
        anybody.ask("RoleGrantPermission", name="app", perm=permission)
    for name, password in PASSWORDS.items():
        anybody.ask("UserAdd", name=name, password=password)
        anybody.ask("UserGrantRole", user=name, role="root" if name == "root" else "app")
    anybody.ask("UserAdd", name="nobody", options={"no_password": True})
    anybody.ask("AuthEnable")


class Etcd:
    def __init__(self, channel: grpc.Channel) -> None:
        self.channel = channel


@pytest.fixture(scope="module")
def etcd(tmp_path_factory, free_port):
    with (
        running_etcd(tmp_path_factory.mktemp("etcd"), free_port, "--bcrypt-cost=4") as address,
        grpc.insecure_channel(address, CHANNEL_OPTIONS) as channel,
    ):
        fill(Store(channel))
        add_users(Caller(Etcd(channel)))
        yield Etcd(channel)


@pytest.fixture(scope="module")
def restored(etcd, tmp_path_factory, free_port):
    folder = tmp_path_factory.mktemp("restored")
    login = root_of(etcd).metadata
    parts = MaintenanceStub(etcd.channel).Snapshot(pb.SnapshotRequest(), timeout=CALL_SECONDS, metadata=login)
    (folder / "etcd.db").write_bytes(b"".join(part.blob for part in parts))
    assert run(["restore", str(folder / "etcd.db"), "-d", str(folder / "1")]) == 0
    with served_cluster(folder, free_port, 1) as cluster:
        yield cluster.nodes[0]


def root_of(node) -> Caller:
    return Caller(node, "root", PASSWORDS["root"])


def test_keys_are_equal_in_all_fields(etcd, restored):
    expected, found = (root_of(each).ask("Range", **EVERYTHING) for each in (etcd, restored))
    assert len(expected.kvs) > 50
    assert list(found.kvs) == list(expected.kvs)
    assert found.header.revision > expected.header.revision


def test_leases_keep_their_times_and_keys(etcd, restored):
    def leases_of(root: Caller) -> dict[int, tuple[int, list[bytes]]]:
        found = (root.ask("LeaseTimeToLive", ID=each.ID, keys=True) for each in root.ask("LeaseLeases").leases)
        return {each.ID: (each.grantedTTL, sorted(each.keys)) for each in found}

    expected = leases_of(root_of(etcd))
    assert expected.keys() == LEASES.keys()
    assert leases_of(root_of(restored)) == expected


def test_users_and_roles_are_equal(etcd, restored):
    def users_of(root: Caller) -> tuple[dict, dict]:
        users = {name: list(root.ask("UserGet", name=name).roles) for name in root.ask("UserList").users}
        roles = root.ask("RoleList").roles
        # Since 3.6, etcd makes up a permission for the role root.
        return users, {role: [] if role == "root" else list(root.ask("RoleGet", role=role).perm) for role in roles}

    assert users_of(root_of(restored)) == users_of(root_of(etcd))


def test_old_password_logs_in_with_the_old_rights(restored):
    alice = Caller(restored, "alice", PASSWORDS["alice"])
    assert alice.ask("Range", key=b"a", range_end=b"b").kvs
    assert alice.refusal("Put", key=b"a") == DENIED


@pytest.mark.parametrize(("name", "password"), [("alice", "password"), ("nobody", "")])
def test_wrong_password_is_refused(restored, name, password):
    assert "authentication failed" in Caller(restored).refusal("Authenticate", name=name, password=password)[1]
