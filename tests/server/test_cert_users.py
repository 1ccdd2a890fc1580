"""`--cert-users`: the common name of a client's certificate is its user."""

import http.client
import json
import queue
import ssl
from base64 import b64encode
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

import grpc
import pytest

from meteora.client import Client, Permission, TlsConfig
from meteora.errors import PermissionDenied, Unauthenticated
from meteora.features import SUPPORTED_LEVEL
from meteora.pb import common_pb2, kv_pb2
from meteora.pb.etcd import rpc_pb2 as pb
from meteora.pb.etcd.rpc_pb2_grpc import KVStub, WatchStub
from meteora.pb.kv_pb2_grpc import KvServiceStub
from meteora.pb.raft_pb2_grpc import RaftServiceStub
from tests.certificates import Authority
from tests.polling import wait_until
from tests.server.served import (
    CALL_SECONDS,
    CHANNEL_OPTIONS,
    PATIENCE_SECONDS,
    ServedCluster,
    refusal_of,
    served_cluster,
)
from tests.server.test_tls import settings

DENIED, UNAUTHENTICATED = grpc.StatusCode.PERMISSION_DENIED, grpc.StatusCode.UNAUTHENTICATED


class Secured:
    """A cluster with auth, whose last node is asked. The user app may use app/."""

    def __init__(self, cluster: ServedCluster, authority: Authority) -> None:
        self.cluster = cluster
        self.authority = authority
        self.config = cluster.nodes[-1].config
        wait_until(lambda: cluster.leader.node.feature_level.current == SUPPORTED_LEVEL, "users are known")

    def enable_auth(self, root_password: str = "") -> None:
        with self.client("root") as root:
            root.add_user("root", root_password)
            root.grant_role("root", "root")
            root.add_role("app")
            root.grant_permission("app", Permission("readwrite", b"app/", b"app0"))
            root.add_user("app", "secret")
            root.grant_role("app", "app")
            root.enable_users()

    def client(self, name: str, **login: Any) -> Client:
        cert, key = self.authority.issue("client", "node", common_name=name)
        tls = TlsConfig(ca_file=self.authority.ca, cert_file=cert, key_file=key)
        return Client(self.config.kv_address, tls=tls, timeout_seconds=PATIENCE_SECONDS, **login)

    def channel(self, name: str | None, address: str = "") -> grpc.Channel:
        cert, key = self.authority.issue("client", "node", common_name=name)
        credentials = grpc.ssl_channel_credentials(self.authority.ca.read_bytes(), key.read_bytes(), cert.read_bytes())
        return grpc.secure_channel(address or self.config.kv_address, credentials, CHANNEL_OPTIONS)

    def post(self, name: str, path: str, key: bytes, headers: dict[str, str]) -> int:
        context = ssl.create_default_context(cafile=self.authority.ca)
        context.load_cert_chain(*self.authority.issue("client", common_name=name))
        connection = http.client.HTTPSConnection(self.config.kv_address, timeout=CALL_SECONDS, context=context)
        with closing(connection):
            body = json.dumps({"key": b64encode(key).decode()})
            connection.request("POST", path, body, {"content-type": "application/json", **headers})
            with connection.getresponse() as response:
                return response.status

    @contextmanager
    def watch(self, name: str, key: bytes) -> Iterator[Any]:
        requests: queue.SimpleQueue[pb.WatchRequest | None] = queue.SimpleQueue()
        requests.put(pb.WatchRequest(create_request=pb.WatchCreateRequest(key=key)))
        with self.channel(name) as channel:
            try:
                yield WatchStub(channel).Watch(iter(requests.get, None), timeout=PATIENCE_SECONDS)
            finally:
                requests.put(None)


@pytest.fixture(scope="module")
def secured(tmp_path_factory: pytest.TempPathFactory, free_port: Callable[[], int]) -> Iterator[Secured]:
    authority = Authority(tmp_path_factory.mktemp("authority"))
    options = settings(authority) | {"cert_users": True, "cors": ("*",)}
    with served_cluster(tmp_path_factory.mktemp("two"), free_port, 2, **options) as cluster:
        secured = Secured(cluster, authority)
        secured.enable_auth()
        yield secured


def put(channel: grpc.Channel, key: bytes, *metadata: tuple[str, str]) -> object:
    return KVStub(channel).Put(pb.PutRequest(key=key), timeout=CALL_SECONDS, metadata=metadata)


def test_certificate_has_the_rights_of_its_user(secured: Secured) -> None:
    with secured.channel("app") as channel:
        put(channel, b"app/a")
        assert refusal_of(lambda: put(channel, b"other"))[:2] == (DENIED, "etcdserver: permission denied")
        own = KvServiceStub(channel)
        assert own.Get(kv_pb2.GetReq(key=b"app/a"), timeout=CALL_SECONDS).state == common_pb2.OK
        assert refusal_of(lambda: own.Get(kv_pb2.GetReq(key=b"other"), timeout=CALL_SECONDS))[0] == DENIED


def test_lease_is_looked_up_through_a_follower(secured: Secured) -> None:
    with secured.client("app") as client, client.lease(ttl_seconds=60) as lease:
        client.put("app/leased", "1", lease=lease)
        assert len(client.leases()) == 1


def test_only_root_changes_the_cluster(secured: Secured) -> None:
    leader = secured.cluster.leader.config.node_id
    with secured.client("app") as client, pytest.raises(PermissionDenied):
        client.transfer(leader)
    with secured.client("root") as client:
        client.transfer(leader)


def test_certificate_of_no_user_is_denied_with_its_name(secured: Secured) -> None:
    with secured.client("stranger") as client, pytest.raises(PermissionDenied, match="'stranger' matches no user"):
        client.put("app/a", "1")


def test_certificate_without_a_name_needs_a_login(secured: Secured) -> None:
    with secured.channel(None) as channel:
        assert refusal_of(lambda: put(channel, b"app/a"))[1] == "etcdserver: user name is empty"


def test_wrong_token_never_falls_back_to_the_certificate(secured: Secured) -> None:
    with secured.channel("root") as channel:
        assert refusal_of(lambda: put(channel, b"app/a", ("token", "wrong")))[0] == UNAUTHENTICATED


def test_client_with_a_password_is_that_user(secured: Secured) -> None:
    with secured.client("root", username="app", password="secret") as client, pytest.raises(PermissionDenied):
        client.put("other", "1")


def test_client_with_a_wrong_password_stays_out(secured: Secured) -> None:
    with secured.client("root", username="nobody", password="wrong") as client:
        for _ in range(2):
            with pytest.raises(Unauthenticated):
                client.put("other", "1")


def test_watch_outlasts_a_password_but_not_its_user(secured: Secured) -> None:
    with secured.client("root") as root:
        root.add_user("brief")
        root.grant_role("brief", "app")
        with secured.watch("brief", b"app/watched") as responses:
            assert not next(responses).canceled
            root.change_password("brief", "new")
            root.put("app/watched", "1")
            assert next(responses).events
            root.delete_user("brief")
            root.put("app/watched", "2")
            assert "permission denied" in next(responses).cancel_reason


def test_certificate_names_nobody_on_the_raft_port(secured: Secured) -> None:
    with secured.channel("root", secured.config.raft_address) as channel:
        status = RaftServiceStub(channel).Status
        assert refusal_of(lambda: status(common_pb2.Null(), timeout=CALL_SECONDS))[0] == UNAUTHENTICATED


@pytest.mark.parametrize("path", ["/v3/kv/put", "/meteora.kv.KvService/Put"])
def test_json_has_the_user_but_not_for_other_pages(secured: Secured, path: str) -> None:
    own_page = {"origin": f"https://{secured.config.kv_address}", "sec-fetch-site": "same-origin"}
    page = {
        "origin": "https://a.example",
        "sec-fetch-site": "cross-site",
        "grpc-metadata-sec-fetch-site": "same-origin",
    }
    assert secured.post("app", path, b"app/a", {}) == secured.post("app", path, b"app/a", own_page) == 200
    assert secured.post("app", path, b"other", {}) == 403
    assert secured.post("app", path, b"app/a", page) in {400, 401}


def test_certificate_names_nobody_by_default(tmp_path: Path, free_port: Callable[[], int]) -> None:
    authority = Authority(tmp_path)
    with served_cluster(tmp_path, free_port, 1, **settings(authority)) as cluster:
        secured = Secured(cluster, authority)
        secured.enable_auth("secret")
        with secured.client("root") as client, pytest.raises(Unauthenticated):
            client.put("a", "1")
