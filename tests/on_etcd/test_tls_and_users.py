"""An etcd that requires certificates and logins."""

from contextlib import suppress
from functools import partial

import grpc
import pytest

from meteora.client import Client, TlsConfig
from meteora.errors import NotApplied, PermissionDenied, Unauthenticated
from meteora.pb.etcd import rpc_pb2 as pb
from meteora.pb.etcd.rpc_pb2_grpc import AuthStub
from tests.certificates import Authority
from tests.client.conftest import PATIENT_SECONDS
from tests.polling import wait_until
from tests.server.served import CALL_SECONDS, CHANNEL_OPTIONS


def enable_auth(address: str) -> None:
    with grpc.insecure_channel(address, CHANNEL_OPTIONS) as channel:
        add_users(channel)


def add_users(channel: grpc.Channel) -> None:
    """Add ann and bob, who may use the keys under their names, and enable auth. Each password is the name."""
    auth = AuthStub(channel)
    for name in ("root", "ann", "bob"):
        permission = {"permType": "READWRITE", "key": f"{name}/".encode(), "range_end": f"{name}0".encode()}
        auth.UserAdd(pb.AuthUserAddRequest(name=name, password=name), timeout=CALL_SECONDS)
        auth.RoleAdd(pb.AuthRoleAddRequest(name=name), timeout=CALL_SECONDS)
        auth.RoleGrantPermission(pb.AuthRoleGrantPermissionRequest(name=name, perm=permission), timeout=CALL_SECONDS)
        auth.UserGrantRole(pb.AuthUserGrantRoleRequest(user=name, role=name), timeout=CALL_SECONDS)
    auth.AuthEnable(pb.AuthEnableRequest(), timeout=CALL_SECONDS)


@pytest.fixture
def secured(new_etcd, tmp_path, free_port):
    """An etcd with a plain port for the test, and a function that makes a client with bob's certificate."""
    authority = Authority(tmp_path / "certificates")
    server, own = authority.issue("etcd"), authority.issue("bob", common_name="bob")
    plain, peer, secure = free_port(), free_port(), f"https://127.0.0.1:{free_port()}"
    etcd = new_etcd(
        f"--listen-client-urls=http://127.0.0.1:{plain},{secure}",
        f"--cert-file={server.cert}",
        f"--key-file={server.key}",
        f"--trusted-ca-file={authority.ca}",
        "--client-cert-auth",
        "--bcrypt-cost=4",
        ports=iter((plain, peer)).__next__,
    )
    tls = TlsConfig(ca_file=authority.ca, cert_file=own.cert, key_file=own.key)
    return etcd, partial(Client, secure, tls=tls, timeout_seconds=PATIENT_SECONDS)


@pytest.mark.parametrize("user", ["ann", None], ids=["password", "certificate"])
def test_user_has_its_own_keys_and_recipes(secured, user):
    etcd, connect = secured
    enable_auth(etcd.endpoints)
    name, other = ("ann", "bob") if user else ("bob", "ann")
    with connect(username=user, password=user) as client, client.shared(f"{name}/state/") as shared:
        with client.lock(f"{name}/lock") as lock, client.mirror(f"{name}/keys/") as mirror:
            assert mirror.reach(lock.put(f"{name}/keys/a", "1"))["a"].text == "1"
        shared.run(lambda state: state.update(keys=len(state)))
        assert shared.run(dict) == {"keys": 0}
        with pytest.raises(PermissionDenied):
            client.put(f"{other}/a", "")
        with client.watch(prefix=name, after=1) as changes, pytest.raises(PermissionDenied):
            next(changes)


def test_login_is_not_needed_without_auth(secured):
    with secured[1](username="ann", password="ann") as client, client.watch("a") as changes:
        assert client.put("a", "1") == next(changes).revision


@pytest.mark.parametrize("login", [{}, {"username": "ann", "password": "wrong"}], ids=["none", "wrong"])
def test_login_is_required(etcd, login):
    enable_auth(etcd)
    with Client(etcd, **login) as client, pytest.raises(Unauthenticated):
        client.put("ann/a", "")


def test_client_logs_in_again_when_its_token_ends(etcd):
    enable_auth(etcd)
    with Client(etcd, username="ann", password="ann") as client, client.watch("ann/a") as changes:
        client._login.token = "expired"
        revision = client.put("ann/a", "1")
        client._login.token = "expired"
        assert next(changes).revision == revision


def test_token_from_before_a_restore_is_replaced(etcd):
    enable_auth(etcd)
    with Client(etcd, username="ann", password="ann", timeout_seconds=1) as client:
        client._login.token = "old.1000000"

        def reads():
            with suppress(NotApplied):
                return client.get("ann/a") is None

        wait_until(reads, "the client has another token")
