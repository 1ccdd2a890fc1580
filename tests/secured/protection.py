"""TLS and auth for served clusters, and the logins of the programs that use etcd's API on them."""

import http.client
import queue
import ssl
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import grpc

from meteora.client import Client, Permission, TlsConfig
from meteora.features import SUPPORTED_LEVEL
from meteora.pb.etcd import rpc_pb2 as pb
from meteora.pb.etcd.rpc_pb2_grpc import AuthStub, LeaseStub
from tests.certificates import Authority
from tests.polling import wait_until
from tests.server.served import CHANNEL_OPTIONS, PATIENCE_SECONDS, Protection, ServedCluster

TOKEN_SECONDS = 3.0

USER, ROOT, PASSWORD = "app", "root", "of the tests"
"""`USER` may read and write all keys. Unlike root, it goes through every check of permissions."""


class TlsAndAuth(Protection):
    """Clients check the nodes' certificates and log in; peers check each other's."""

    def __init__(self, folder: Path) -> None:
        authority = Authority(folder)
        cert, key = authority.issue("node")
        self.ca = authority.ca
        self.user = USER
        """The user of the current test."""
        self.scheme = "https"
        self.tls, self.root = TlsConfig(ca_file=self.ca), (ROOT, PASSWORD)
        self.settings = {
            "cert_file": cert,
            "key_file": key,
            "peer_cert_file": cert,
            "peer_key_file": key,
            "peer_trusted_ca_file": self.ca,
            "auth_token_ttl_seconds": TOKEN_SECONDS,
        }
        self._credentials = grpc.ssl_channel_credentials(self.ca.read_bytes(), key.read_bytes(), cert.read_bytes())
        self._tokens: dict[int, dict[str, str]] = {}
        """By a node's port, and by user."""

    def headers(self, address: str) -> dict[str, str]:
        tokens = self._tokens.get(int(address.rpartition(":")[2]))
        return {"authorization": tokens[self.user]} if tokens else {}

    def channel(self, address: str, *options: tuple[str, int]) -> grpc.Channel:
        login = grpc.metadata_call_credentials(lambda _, send: send(tuple(self.headers(address).items()), None))
        return grpc.secure_channel(
            address, grpc.composite_channel_credentials(self._credentials, login), (*CHANNEL_OPTIONS, *options)
        )

    def http(self, address: str, timeout_seconds: float) -> http.client.HTTPConnection:
        context = ssl.create_default_context(cafile=self.ca)
        return http.client.HTTPSConnection(address, timeout=timeout_seconds, context=context)

    @contextmanager
    def applied(self, cluster: ServedCluster) -> Iterator[None]:
        """Enable auth, and log each user in once, as python-etcd3 does. Idle streams keep those tokens alive."""
        self._enable_auth(cluster)
        log_in = AuthStub(cluster.nodes[0].channel).Authenticate
        with ExitStack() as parts:
            tokens = {}
            for name in (USER, ROOT):
                request = pb.AuthenticateRequest(name=name, password=PASSWORD)
                tokens[name] = log_in(request, timeout=PATIENCE_SECONDS).token
                for node in cluster.nodes:
                    parts.enter_context(_idle_stream(node.channel, tokens[name]))
            for node in cluster.nodes:
                for port in filter(None, (node.config.kv_port, node.config.raft_port, node.config.etcd_port)):
                    self._tokens[port] = tokens
                    parts.callback(self._tokens.pop, port)
            yield

    def _enable_auth(self, cluster: ServedCluster) -> None:
        nodes = [each.node for each in cluster.nodes]
        wait_until(lambda: all(each.feature_level.current == SUPPORTED_LEVEL for each in nodes), "all know of users")
        address = cluster.nodes[0].config.kv_address
        with Client(address, timeout_seconds=PATIENCE_SECONDS, tls=self.tls) as anybody:
            anybody.add_role(USER)
            anybody.grant_permission(USER, Permission("readwrite", b"", b"\x00"))
            for name in (USER, ROOT):
                anybody.add_user(name, PASSWORD)
                anybody.grant_role(name, name)
            anybody.enable_users()
        wait_until(lambda: all(each.users.is_enabled for each in nodes), "all know that auth is enabled")


@contextmanager
def _idle_stream(channel: grpc.Channel, token: str) -> Iterator[None]:
    requests: queue.SimpleQueue[None] = queue.SimpleQueue()
    stream = LeaseStub(channel).LeaseKeepAlive(iter(requests.get, None), metadata=(("token", token),))
    try:
        yield
    finally:
        requests.put(None)
        stream.cancel()
