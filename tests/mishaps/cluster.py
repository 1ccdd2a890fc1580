"""Three hosts with auth and under load, and the checks that follow each mishap."""

from pathlib import Path
from subprocess import CompletedProcess
from typing import Self

from meteora.client import Client, Permission, end_of_prefix
from tests.certificates import Authority
from tests.cluster.processes import meteora
from tests.mishaps.hosts import FOLDER, PATIENCE_SECONDS, USER, Host, system
from tests.mishaps.model import LOGIN, PREFIX, Load, Model
from tests.polling import wait_until

NUMBERS = (1, 2, 3)
ROOT_PASSWORD = "password of root"

SETTINGS = ("--heartbeat-seconds", "0.05", "--snapshot-catchup-entries", "100")
"""Quick elections. A new member soon needs a snapshot."""


def _peer_tls() -> list[str]:
    authority = Authority(FOLDER / "certificates")
    pair = authority.issue("peer")
    system("chown", str(USER), pair.cert, pair.key)
    return [f"--peer-cert-file={pair.cert}", f"--peer-key-file={pair.key}", f"--peer-trusted-ca-file={authority.ca}"]


class Cluster:
    """A cluster from `with` to its end."""

    new_host = Host

    def __init__(self, logs: Path, *, auto_replace: bool, has_peer_tls: bool) -> None:
        options = [*SETTINGS, "--initial-cluster", ",".join(f"127.0.0.1:{7000 + number}" for number in NUMBERS)]
        options += ["--auto-replace"] if auto_replace else []
        options += _peer_tls() if has_peer_tls else []
        self.has_peer_tls = has_peer_tls
        self.hosts = [self.new_host(number, logs, options) for number in NUMBERS]
        self.endpoints = [host.endpoint for host in self.hosts]
        self.model = Model()
        self.load = Load(self.model, self.endpoints)
        self.has_old_majority = False
        """Whether the operator has restored all volumes, and has not recovered a node since."""
        self.steps: list[str] = []
        """The story of the present mishap."""

    def __enter__(self) -> Self:
        self.found()
        self.load.start()
        self.load.wait_for_each_node()
        return self

    def found(self) -> None:
        """Start all members, and enable auth."""
        for host in self.hosts:
            host.node.start()
        wait_until(self.is_whole, "the cluster forms", PATIENCE_SECONDS)
        with Client(self.endpoints, timeout_seconds=PATIENCE_SECONDS) as client:
            client.add_user("root", ROOT_PASSWORD)
            client.grant_role("root", "root")
            client.add_user(LOGIN["username"], LOGIN["password"])
            client.add_role("app")
            client.grant_permission("app", Permission("readwrite", PREFIX.encode(), end_of_prefix(PREFIX.encode())))
            client.grant_role(LOGIN["username"], "app")
            client.enable_users()

    def __exit__(self, *error: object) -> None:
        for host in self.hosts:
            host.node.kill()
        self.load.stop()

    def note(self, step: str) -> None:
        if step not in self.steps[-1:]:
            self.steps.append(step)

    def command(self, *arguments: str | Path | int) -> CompletedProcess[str]:
        """Run a command of `meteora` as the root of the host and of the cluster."""
        login = {"METEORA_USER": "root", "METEORA_PASSWORD": ROOT_PASSWORD}
        return meteora(*map(str, arguments), METEORA_ENDPOINTS=",".join(self.endpoints), **login)

    def has_leader(self) -> bool:
        return any(host.status().get("has_majority") for host in self.hosts)

    def is_whole(self) -> bool:
        """Return whether all nodes follow one leader of one cluster, and vote."""
        statuses = [host.status() for host in self.hosts]
        if not all(each.get("has_majority") for each in statuses):
            return False
        views = {(each["cluster_id"], each["leader_id"]) for each in statuses}
        voters = {sum(member["role"] != "learner" for member in each["members"]) for each in statuses}
        return len(views) == 1 and voters == {len(NUMBERS)}

    def check(self) -> None:
        """Fail unless each node takes writes, and holds what the model says."""
        self.model.may_lose = self.has_old_majority = False
        self.load.wait_for_each_node()
        for host in self.hosts:
            with Client(host.endpoint, timeout_seconds=PATIENCE_SECONDS, **LOGIN) as client:
                self.model.check(client, str(host))
            assert "Traceback" not in host.node.output, f"{host} has logged a traceback"

    def stop_and_verify(self) -> None:
        """Fail if a directory has damage that its node has not noticed."""
        for host in self.hosts:
            host.stop()
            verified = self.command("verify", "-d", host.data)
            assert verified.returncode == 0, f"{host}: {verified.stdout}{verified.stderr}"
