"""Three nodes of Meteora, or three of etcd, with mutual TLS and users, and what the stories do to them."""

from abc import ABC, abstractmethod
from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path

import grpc

from meteora.pb.etcd import rpc_pb2 as pb
from meteora.pb.etcd.rpc_pb2_grpc import KVStub, MaintenanceStub
from tests.certificates import Authority
from tests.cluster.processes import CHANNEL_OPTIONS
from tests.cluster.secure import SecureCluster
from tests.etcd.real_etcd import Etcds
from tests.on_etcd.test_tls_and_users import add_users
from tests.polling import wait_until

PATIENCE_SECONDS = 120.0


class Store(ABC):
    """The members are numbered from 0. The test itself is root, by its certificate."""

    def __init__(self, authority: Authority, addresses: list[str]) -> None:
        self.authority = authority
        self.addresses = addresses
        self._running = list(range(len(addresses)))
        root = authority.issue("root", common_name="root")
        self._credentials = grpc.ssl_channel_credentials(*map(Path.read_bytes, (authority.ca, root.key, root.cert)))
        with self.channel() as channel:
            add_users(channel)

    @abstractmethod
    def _kill(self, member: int) -> None: ...

    @abstractmethod
    def _start(self, member: int) -> None: ...

    def channel(self, member: int | None = None) -> grpc.Channel:
        address = self.addresses[self._running[0] if member is None else member]
        return grpc.secure_channel(address, self._credentials, CHANNEL_OPTIONS)

    def call(self, stub: type, method: str, request, member: int | None = None, **options):
        with self.channel(member) as channel:
            return getattr(stub(channel), method)(request, timeout=PATIENCE_SECONDS, **options)

    def put(self, key: str, value: str) -> int:
        """Return the revision."""
        return self.call(KVStub, "Put", pb.PutRequest(key=key.encode(), value=value.encode())).header.revision

    def kill_leader(self) -> None:
        """Return once the others serve."""
        leader = self._leader()
        self._kill(leader)
        self._running.remove(leader)
        self._leader()

    def restart_all(self) -> None:
        """Kill those that run, and start all. Return once they serve."""
        for member in self._running:
            self._kill(member)
        self._running = list(range(len(self.addresses)))
        for member in self._running:
            self._start(member)
        self._leader()

    def _leader(self) -> int:
        leaders = []

        def all_serve() -> bool:
            with suppress(grpc.RpcError):
                for member in self._running:
                    self.call(KVStub, "Range", pb.RangeRequest(key=b"a"), member)
                    status = self.call(MaintenanceStub, "Status", pb.StatusRequest(), member)
                    if status.leader == status.header.member_id:
                        leaders.append(member)
                return bool(leaders)
            return False

        wait_until(all_serve, "all members that run serve", PATIENCE_SECONDS)
        return leaders[-1]


class Meteora(Store):
    def __init__(self, stack: ExitStack, folder: Path, free_port: Callable[[], int], token_seconds: int | None) -> None:
        self._cluster = SecureCluster(folder, [free_port() for _ in range(6)])
        for node in self._cluster.nodes:
            node.arguments += ["--cert-users", f"--auth-token-ttl-seconds={token_seconds or 3600}"]
        stack.callback(self._check_logs)
        stack.callback(self._cluster.end)
        super().__init__(self._cluster.start().authority, self._cluster.endpoints)

    def _kill(self, member: int) -> None:
        self._cluster.nodes[member].kill()

    def _start(self, member: int) -> None:
        self._cluster.nodes[member].start()

    def _check_logs(self) -> None:
        for node in self._cluster.nodes:
            assert " ERROR " not in node.output, node.log
            assert "Traceback" not in node.output, node.log


class Etcd(Store):
    def __init__(self, stack: ExitStack, folder: Path, free_port: Callable[[], int], token_seconds: int | None) -> None:
        authority = Authority(folder / "certificates")
        pair = authority.issue("etcd")
        options = [f"--cert-file={pair.cert}", f"--key-file={pair.key}", f"--trusted-ca-file={authority.ca}"]
        # etcd's default tokens expire after their last use, as Meteora's do. Only its signed ones outlast a restart.
        signed = f"--auth-token=jwt,priv-key={pair.key},sign-method=ES256,ttl=1h"
        options += ["--client-cert-auth", f"--auth-token-ttl={token_seconds}" if token_seconds else signed]
        self._etcds = Etcds(folder, free_port, 3, options)
        addresses = [f"127.0.0.1:{free_port()}" for _ in self._etcds.addresses]
        for plain, secure in zip(self._etcds.addresses, addresses, strict=True):
            self._etcds.commands[plain].append(f"--listen-client-urls=http://{plain},https://{secure}")
        stack.enter_context(self._etcds)
        super().__init__(authority, addresses)

    def _kill(self, member: int) -> None:
        self._etcds.kill(self._etcds.addresses[member])

    def _start(self, member: int) -> None:
        self._etcds.start(self._etcds.addresses[member])
