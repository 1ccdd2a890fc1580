"""Three hosts that run etcd with auth and under load, and then `meteora etcd` with the same flags."""

import subprocess
import sys
from collections.abc import Sequence
from typing import Any

from meteora.embedded.process import Process
from tests.cluster.processes import NodeProcess
from tests.mishaps.cluster import NUMBERS, ROOT_PASSWORD, Cluster
from tests.mishaps.hosts import AS_USER, PATIENCE_SECONDS, VOLUME_BYTES, Host
from tests.mishaps.model import LOGIN, PREFIX
from tests.polling import wait_until
from tools.find_etcd import find_etcd


class EitherProgram(NodeProcess):
    """A service whose program the operator can change."""

    is_etcd = False

    def _spawn(self) -> Any:
        self._seen = len(self.output)
        program = [str(find_etcd())] if self.is_etcd else [sys.executable, "-m", "meteora", "etcd"]
        self.command = [*self._wrapper, *program, *self.arguments]
        return Process._spawn(self)


class SwapHost(Host):
    """The host of one member of etcd."""

    volume_bytes = 3 * VOLUME_BYTES
    node: EitherProgram

    def process(self, name: str, *options: str, port_offset: int = 0, user: Sequence[str] = AS_USER) -> EitherProgram:
        """Return a process with etcd's flags. Of the options, the directory, TLS and --auto-replace count."""
        flags = [each for each in options if each.startswith("--peer-")]
        scheme = "https" if flags else "http"
        self.peer_url = f"{scheme}://{self.raft_address}"
        peers = f"{scheme}://127.0.0.1:{7000 + self.number + port_offset}"
        clients = f"http://127.0.0.1:{5000 + self.number + port_offset}"
        members = ",".join(f"m{each}={scheme}://127.0.0.1:{7000 + each}" for each in NUMBERS)
        flags += [f"--name=m{self.number}", f"--data-dir={options[options.index('-d') + 1]}", "--bcrypt-cost=4"]
        flags += [
            f"--listen-peer-urls={peers}",
            f"--initial-advertise-peer-urls={peers}",
            f"--initial-cluster={members}",
        ]
        flags += [f"--listen-client-urls={clients}", f"--advertise-client-urls={clients}"]
        log, replaces = self._logs / f"{name}{self.number}.log", str("--auto-replace" in options)
        return EitherProgram(flags, log, wrapper=user, METEORA_AUTO_REPLACE=replaces, METEORA_LOG_FORMAT="text")

    def run(self, *, is_etcd: bool) -> None:
        """Stop the service by SIGTERM, and start it with one of the programs."""
        self.stop()
        self.node.is_etcd = is_etcd
        self.node.start()


class SwapCluster(Cluster):
    """A cluster that begins as etcd."""

    new_host = SwapHost
    hosts: list[SwapHost]
    lost: SwapHost | None = None
    """The host whose data the mishap has destroyed."""

    def found(self) -> None:
        for host in self.hosts:
            host.run(is_etcd=True)
        wait_until(lambda: self.etcdctl("put", "first", "1"), "etcd serves", PATIENCE_SECONDS)
        for command in (
            ("user", "add", f"root:{ROOT_PASSWORD}"),
            ("user", "add", f"{LOGIN['username']}:{LOGIN['password']}"),
            ("role", "add", "app"),
            ("role", "grant-permission", "app", "--prefix", "readwrite", PREFIX),
            ("user", "grant-role", LOGIN["username"], "app"),
            ("auth", "enable"),
        ):
            assert self.etcdctl(*command), command

    def etcdctl(self, *arguments: str) -> str:
        """Run a command as root, and return its output; nothing if it fails."""
        options = [f"--endpoints={','.join(self.endpoints)}", f"--user=root:{ROOT_PASSWORD}", "--dial-timeout=5s"]
        done = subprocess.run([find_etcd("etcdctl"), *options, *arguments], capture_output=True, text=True, check=False)
        return "" if done.returncode else done.stdout

    def swap_the_rest(self) -> None:
        for host in self.hosts:
            if host.node.is_etcd:
                host.run(is_etcd=False)
