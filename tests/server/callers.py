"""A node with auth enabled, and one user of each kind."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from meteora.client import Client, Permission
from meteora.pb.etcd import rpc_pb2
from meteora.pb.etcd.rpc_pb2_grpc import AuthStub, KVStub, LeaseStub
from tests.server.served import CALL_SECONDS, ServedNode, served_cluster

LEASE, SPARE_LEASE = 7, 8
"""Each has a key that begins with `app/`."""

PERMISSIONS = {
    "guest": None,
    "neighbour": Permission("readwrite", b"other", b"othes"),
    "reader": Permission("read", b"app", b"apq"),
    "owner": Permission("readwrite", b"app", b"apq"),
    "deleted": Permission("readwrite", b"app", b"apq"),
}
"""The users beside root. Each has a role of its own name."""


class Callers:
    """The node, and the metadata of each caller."""

    def __init__(self, node: ServedNode) -> None:
        self.node = node
        for lease in (LEASE, SPARE_LEASE):
            LeaseStub(node.channel).LeaseGrant(rpc_pb2.LeaseGrantRequest(ID=lease, TTL=600), timeout=CALL_SECONDS)
            KVStub(node.channel).Put(rpc_pb2.PutRequest(key=b"app/%d" % lease, lease=lease), timeout=CALL_SECONDS)
        with Client(node.config.kv_address) as client:
            client.add_user("root", "secret")
            client.grant_role("root", "root")
            for name, permission in PERMISSIONS.items():
                client.add_user(name, "secret")
                client.add_role(name)
                client.grant_role(name, name)
                if permission is not None:
                    client.grant_permission(name, permission)
            client.enable_users()
        auth = AuthStub(node.channel)
        self.metadata: dict[str, tuple[tuple[str, str], ...]] = {"nobody": (), "forger": (("authorization", "x" * 43),)}
        for name in ("root", *PERMISSIONS):
            login = auth.Authenticate(rpc_pb2.AuthenticateRequest(name=name, password="secret"), timeout=CALL_SECONDS)
            self.metadata[name] = (("authorization", login.token),)
        auth.UserDelete(rpc_pb2.AuthUserDeleteRequest(name="deleted"), **self.by("root"))

    def by(self, name: str) -> dict[str, Any]:
        """Return the options of a call by this caller."""
        return {"metadata": self.metadata[name], "timeout": CALL_SECONDS}


@contextmanager
def node_with_callers(folder: Path, free_port: Callable[[], int], **settings: Any) -> Iterator[Callers]:
    with served_cluster(folder, free_port, 1, **settings) as cluster:
        yield Callers(cluster.nodes[0])
