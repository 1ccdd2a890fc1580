"""Members that run as etcd or as Meteora, on the same directories and with the same flags."""

import signal
import sys
from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path
from typing import Any

import grpc

from meteora.embedded.process import Process, neutral_environment
from meteora.pb.etcd import rpc_pb2 as pb
from meteora.pb.etcd import rpc_pb2_grpc as stubs
from tests.cluster.forks import ForkedCommand, have_same_modules
from tests.cluster.processes import CHANNEL_OPTIONS, NodeProcess
from tests.etcd.real_etcd import etcdutl, program
from tests.polling import wait_until

WAIT_SECONDS = 90.0
CALL_SECONDS = 10.0

ALL_KEYS = pb.RangeRequest(key=b"\x00", range_end=b"\x00")


class MeteoraEtcd(NodeProcess):
    """One `meteora etcd`."""

    def _spawn(self) -> Any:
        self.started.append(self)
        if not have_same_modules(self.environment):
            self.command = [sys.executable, "-m", "meteora", "etcd", *self.arguments]
            return Process._spawn(self)
        fork = ForkedCommand(["etcd", *self.arguments], self.log, self.log, self.environment)
        fork.start()
        return fork


class Member:
    """One member, whose `process` is the last one that was started."""

    scheme = "http"

    def __init__(self, folder: Path, name: str, free_port: Callable[[], int]) -> None:
        self.name = name
        self.directory = folder / name
        self.address = f"127.0.0.1:{free_port()}"
        self.peer_url = f"{self.scheme}://127.0.0.1:{free_port()}"
        self.options: list[str] = []
        self.metadata: tuple[tuple[str, str], ...] = ()
        self.process = Process((), None)
        self._starts = 0

    @property
    def store(self) -> Path:
        return self.directory / "member/store"

    def flags(self, members: Iterable["Member"]) -> list[str]:
        return [
            f"--name={self.name}",
            f"--data-dir={self.directory}",
            f"--initial-advertise-peer-urls={self.peer_url}",
            f"--initial-cluster={','.join(f'{each.name}={each.peer_url}' for each in members)}",
        ]

    def arguments(self, members: Iterable["Member"]) -> list[str]:
        urls = [f"--{kind}-client-urls={self.scheme}://{self.address}" for kind in ("listen", "advertise")]
        return [*self.flags(members), *urls, f"--listen-peer-urls={self.peer_url}", *self.options]

    def _new_log(self) -> Path:
        assert not self.process.is_running
        self._starts += 1
        return self.directory.with_name(f"{self.name}-{self._starts}.log")

    def start_etcd(self, members: Iterable["Member"] = (), *options: str) -> None:
        command = [program("etcd"), *self.arguments(members or [self]), *options]
        self.process = Process(command, self._new_log(), neutral_environment()).start()

    def start_meteora(self, members: Iterable["Member"] = (), *options: str, **variables: str) -> None:
        """Start Meteora; by default with a list of one, as kubeadm writes it."""
        self.process = MeteoraEtcd([*self.arguments(members or [self]), *options], self._new_log())
        self.process.environment = {**self.process.environment, **variables}
        self.process.start()

    def stop(self) -> None:
        self.process.stop(signal.SIGTERM, WAIT_SECONDS)

    def failure(self) -> str:
        """Wait until the process has failed, and return its output."""
        assert self.process.wait(WAIT_SECONDS) != 0
        return self.process.output

    def wait_for_line(self, text: str) -> None:
        wait_until(lambda: text in self.process.output or not self.process.is_running, text, WAIT_SECONDS)
        assert text in self.process.output

    def channel(self) -> grpc.Channel:
        return grpc.insecure_channel(self.address, CHANNEL_OPTIONS)

    def call(self, method: str, request: Any) -> Any:
        """Call a method such as KV.Put."""
        service, _, name = method.partition(".")
        with self.channel() as channel:
            stub = getattr(stubs, f"{service}Stub")(channel)
            return getattr(stub, name)(request, timeout=CALL_SECONDS, metadata=self.metadata)

    def insist(self, method: str, request: Any) -> Any:
        """Call a method until it succeeds."""
        answers = []

        def has_answered() -> bool:
            assert self.process.is_running, self.process.output
            with suppress(grpc.RpcError):
                answers.append(self.call(method, request))
            return bool(answers)

        wait_until(has_answered, f"{self.name} answers {method}", WAIT_SECONDS)
        return answers[0]

    def put(self, key: bytes, value: bytes = b"1", lease: int = 0) -> int:
        return int(self.insist("KV.Put", pb.PutRequest(key=key, value=value, lease=lease)).header.revision)

    def data(self) -> tuple[int, list[Any]]:
        """Return the revision and all fields of all keys, once the member serves."""
        response = self.insist("KV.Range", ALL_KEYS)
        return response.header.revision, list(response.kvs)

    def listed(self) -> dict[str, bool]:
        """Return the names of the members, and whether each is a learner."""
        members = self.insist("Cluster.MemberList", pb.MemberListRequest()).members
        return {member.name: member.isLearner for member in members}

    def files(self, folder: str = ".") -> dict[str, tuple[int, int]]:
        """Return the size and the modification time of each file."""
        root = self.directory / folder
        paths = (path for path in root.rglob("*") if path.is_file())
        return {str(path.relative_to(root)): (path.stat().st_size, path.stat().st_mtime_ns) for path in paths}

    def damage(self, right: bytes, wrong: bytes) -> None:
        """Change some bytes in the database of the stopped etcd."""
        database = self.directory / "member/snap/db"
        assert right in database.read_bytes()
        database.write_bytes(database.read_bytes().replace(right, wrong))

    def save_snapshot(self, path: Path) -> None:
        with self.channel() as channel:
            parts = stubs.MaintenanceStub(channel).Snapshot(pb.SnapshotRequest(), timeout=WAIT_SECONDS)
            path.write_bytes(b"".join(part.blob for part in parts))

    def restore(self, snapshot: Path, members: Iterable["Member"]) -> None:
        etcdutl("snapshot", "restore", str(snapshot), *self.flags(members))


Make = Callable[[str], list[Member]]
