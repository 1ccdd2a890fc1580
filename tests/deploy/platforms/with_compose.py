"""The runbooks of docs/deployment/docker.md on a real Docker Engine. The tests share one cluster, and run in order."""

import json
import re
import shlex
import time
from collections.abc import Callable, Iterator
from itertools import accumulate
from typing import Any

import pytest

from tests.cluster.processes import get, node_status, put
from tests.deploy.platforms.engine import PAGE, TAG, Engine, docker_engine
from tests.deploy.platforms.machine import PATIENCE_SECONDS, POLL_SECONDS
from tests.deploy.platforms.runbook import steps
from tests.house.source import ROOT

_IS_READY = (
    r"exec <> /dev/tcp/127.0.0.1/5080 && printf 'GET /readyz HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n' >&0"
    " && read -r _ status _ && ((status == 200))"
)
_SLOW_NODE = {
    "environment": {"METEORA_HEARTBEAT_SECONDS": "0.5", "METEORA_REQUEST_TIMEOUT_SECONDS": "25"},
    "healthcheck": {
        "test": ["CMD", "bash", "-c", _IS_READY],
        "interval": "5m",
        "timeout": "1m",
        "start_period": "10m",
        "start_interval": "3s",
    },
}
OVERRIDE = {
    **{f"meteora-{node}": _SLOW_NODE for node in range(1, 6)},
    "cli": {"entrypoint": ["sh", "-c", 'exec meteora "$$@" --timeout 1m', "sh"]},
}
"""The override for the virtual machine. There the image's check in Python starves the nodes, so Bash asks."""

NEXT_RELEASE = "99.0.0"
NEXT_IMAGE = f"""
USER root
RUN sed -i 's/^__version__ = .*/__version__ = "{NEXT_RELEASE}"/' /opt/meteora/lib/*/site-packages/meteora/__init__.py
USER 10001:10001
"""


class Cluster:
    """The Compose project, as its operator and its clients see it."""

    def __init__(self, engine: Engine) -> None:
        self.engine = engine

    def run(self, commands: str) -> str:
        return self.engine.run(f"cd deploy/compose\n{commands}")

    def wait_for(self, commands: str) -> str:
        return self.engine.shell.wait_for(self.engine.adapt(f"cd deploy/compose\n{commands}"))

    def fails(self, commands: str) -> str:
        return self.run(f"! (\n{commands}\n) 2>&1")

    def statuses(self, size: int) -> list[Any]:
        """Wait until nodes 1 to `size` are the only members and all voters, and return the status of each."""
        nodes, deadline = range(1, size + 1), time.monotonic() + PATIENCE_SECONDS
        while True:
            found = [node_status(self.engine.ports[5000 + node]) or {} for node in nodes]
            views = [{int(member["id"]): "learner" in member for member in each.get("members", ())} for each in found]
            if views == [dict.fromkeys(nodes, False)] * size and all("leaderId" in each for each in found):
                return found
            assert time.monotonic() < deadline, found
            time.sleep(POLL_SECONDS)

    def identity(self, size: int) -> str:
        (cluster_id,) = {each["clusterId"] for each in self.statuses(size)}
        return str(cluster_id)

    def put(self, key: bytes, node: int = 1) -> None:
        assert put(self.engine.ports[5000 + node], key, b"value")["state"] == "OK"

    def has(self, key: bytes, node: int = 1) -> bool:
        return {"OK": True, "NOT_FOUND": False}[get(self.engine.ports[5000 + node], key)["state"]]

    def lose_disks(self, *nodes: int) -> None:
        self.run("docker rm --force " + " ".join(f"{self.engine.name}-meteora-{node}-1" for node in nodes))
        self.run("docker volume rm " + " ".join(f"{self.engine.name}_data-{node}" for node in nodes))

    def old_copies(self, node: int) -> int:
        files = self.run(f"docker compose exec -T meteora-{node} find /var/lib/meteora -path '*/.before-*/identity'")
        return len(files.split())


def runbook(heading: str, part: slice = slice(None), **choices: str) -> str:
    """Return a runbook with the operator's choices, for a shell without `set -e`. A failed step ends it."""
    printed = [step.commands for step in steps(PAGE, heading)[part] if step.commands]
    script = "set +e +o pipefail\n" + "".join(f"{{\n{each}\n}} || exit\n" for each in printed)
    for name, value in choices.items():
        script, count = re.subn(rf"(?m)^{name}=.*", f"{name}={shlex.quote(value)}", script)
        assert count == 1
    return script


@pytest.fixture(scope="module")
def cluster(free_port: Callable[[], int]) -> Iterator[Cluster]:
    with docker_engine(free_port) as engine:
        if engine.is_virtual:
            engine.write("deploy/compose/compose.override.yaml", json.dumps({"services": OVERRIDE}))
        yield Cluster(engine)


@pytest.fixture(autouse=True)
def logs_of_a_failure(cluster: Cluster, request: pytest.FixtureRequest) -> Iterator[None]:
    failures = request.session.testsfailed
    yield
    if request.session.testsfailed > failures:
        cluster.run("docker compose ps --all; docker compose logs --tail 40")


def test_no_service_pulls_a_missing_image(cluster: Cluster) -> None:
    assert "Pulling" not in cluster.run("docker compose --profile '*' pull 2>&1")
    assert "No such image" in cluster.fails("docker compose run --rm cli")


def test_install_builds_once_and_forms_a_cluster(cluster: Cluster) -> None:
    output = cluster.engine.run(f"exec 2>&1\n{runbook('Install')}")
    assert len(set(re.findall(r"(#\d+) naming to", output))) == 1
    cluster.identity(3)
    cluster.put(b"first")
    assert cluster.has(b"first", node=3)


def test_backups_hold_the_data(cluster: Cluster) -> None:
    cluster.run(runbook("Backups", slice(-1)))
    cluster.wait_for("docker compose logs archiver | grep 'took a base'")
    assert "All needed files are intact" in cluster.run(runbook("Backups", slice(-1, None)))
    assert cluster.run("docker compose run --rm cli get --from-archive archive first") == "value"


def test_status_outside_tells_down_from_unreachable(cluster: Cluster) -> None:
    cluster.run("docker compose stop meteora-1")
    # The command gives each node one second, which a slow node can miss.
    output = cluster.wait_for(
        f"docker run --rm --pull never --network host {TAG} status -a 127.0.0.1:5002 --timeout 1m | grep '^Node . is'"
    )
    assert "Node 1 is down" in output
    assert "Node 3 is up, but not reachable from here" in output


def test_node_replaces_its_lost_disk(cluster: Cluster) -> None:
    cluster.lose_disks(1)
    cluster.run(runbook("Replace a failed disk", node="meteora-1"))
    cluster.identity(3)
    assert cluster.has(b"first")


def test_bad_release_stops_only_one_node(cluster: Cluster) -> None:
    others = "docker compose ps --quiet meteora-2 meteora-3 | sort"
    before = cluster.run(others)
    cluster.engine.run("echo 'CMD [\"--no-such-option\"]' >> Dockerfile")
    cluster.fails(runbook("Upgrade"))
    cluster.engine.run("sed -i /^CMD/d Dockerfile")
    assert "--no-such-option" in cluster.run("docker compose logs meteora-1")
    assert cluster.run(others) == before
    assert cluster.has(b"first", node=2)
    cluster.run(runbook("Upgrade"))
    cluster.identity(3)


def test_cluster_grows_to_five_voters(cluster: Cluster) -> None:
    cluster.run(runbook("Grow to five nodes"))
    cluster.identity(5)
    assert cluster.has(b"first", node=5)


def test_scripts_refuse_a_clone_that_lacks_nodes(cluster: Cluster) -> None:
    running = cluster.run("docker compose ps --quiet | sort")
    cluster.run("mkdir ../clone; cp *.sh *.yaml ../clone")
    for script in ("upgrade.sh", "volumes.sh restore --from-archive archive"):
        assert "meteora-4 has data, but .env lacks" in cluster.fails(f"../clone/{script}")
    assert cluster.run("docker compose ps --quiet | sort") == running


def test_upgrade_keeps_five_nodes_and_stops_one_at_a_time(cluster: Cluster) -> None:
    before = cluster.identity(5)
    cluster.engine.shell.run("cat >> Dockerfile", NEXT_IMAGE.encode())
    cluster.run(f"""
        docker events --filter label=com.docker.compose.project={cluster.engine.name} \
            --format '{{{{.Actor.Attributes.name}}}} {{{{.Action}}}}' > events &
        trap "kill $!" EXIT
        {runbook("Upgrade")}
    """)
    events = re.findall(r"-meteora-\d-1 (die|health_status: healthy)", cluster.run("grep -v exec_ events"))
    assert list(accumulate(1 if each == "die" else -1 for each in events)) == [1, 0] * 5
    assert {(each["clusterId"], each["version"]) for each in cluster.statuses(5)} == {(before, NEXT_RELEASE)}
    assert NEXT_RELEASE in cluster.run("docker compose exec -T archiver meteora --version")
    assert cluster.has(b"first")


def test_help_is_no_recovery(cluster: Cluster) -> None:
    assert "usage:" in cluster.fails("./volumes.sh recover meteora-1 --help")
    assert cluster.has(b"first")


def test_node_5_recovers_a_lost_majority(cluster: Cluster) -> None:
    before = cluster.identity(5)
    cluster.lose_disks(1, 2, 3)
    for mistake, error in (("", "not one of the nodes"), ("meteora-1", "meteora: ")):
        assert error in cluster.fails(runbook("Recover from quorum loss", slice(1, None), survivor=mistake))
    output = cluster.run(runbook("Recover from quorum loss", survivor="meteora-5"))
    assert re.findall(r"meteora-(\d):\n- Its log ends", output) == ["4", "5"]
    assert cluster.identity(5) != before
    assert cluster.has(b"first")
    assert [cluster.old_copies(node) for node in (4, 5)] == [1, 1]


def test_cluster_shrinks_to_three_voters(cluster: Cluster) -> None:
    cluster.run(runbook("Shrink to three nodes"))
    cluster.identity(3)
    assert cluster.has(b"first")
    for command in ("ps --all", "config"):
        services = cluster.run(f"docker compose {command} --services").split()
        assert set(services) == {"archiver", "meteora-1", "meteora-2", "meteora-3"}


def test_failed_restore_leaves_the_old_cluster(cluster: Cluster) -> None:
    before = cluster.identity(3)
    assert "is not a time" in cluster.fails(runbook("Point-in-time recovery", at="teatime"))
    assert cluster.run("docker compose ps --quiet") == ""
    cluster.run("docker compose up --wait")
    assert cluster.identity(3) == before
    assert cluster.old_copies(1) == 0


def test_restore_drops_the_writes_after_its_time(cluster: Cluster) -> None:
    before = cluster.identity(3)
    cluster.put(b"early")
    cluster.wait_for("docker compose run --rm cli get --from-archive archive early")
    at = cluster.run("sleep 3; date -u +%FT%TZ; sleep 3")
    cluster.put(b"late")
    cluster.wait_for("docker compose run --rm cli get --from-archive archive late")
    cluster.run(runbook("Point-in-time recovery", at=at))
    assert cluster.identity(3) != before
    assert [cluster.has(key, node=3) for key in (b"first", b"early", b"late")] == [True, True, False]
    assert cluster.old_copies(2) == 1


def test_no_empty_cluster_forms_after_a_failed_restore(cluster: Cluster) -> None:
    cluster.run("docker compose down --volumes")
    cluster.fails("./volumes.sh restore missing.backup")
    cluster.run("docker compose up --detach")
    cluster.wait_for("docker compose logs meteora-1 | grep 'will not bootstrap an empty cluster'")


def test_backup_file_restores_after_all_volumes_are_lost(cluster: Cluster) -> None:
    (line,) = re.findall(r"`([^`]* < Monday.backup)`", (ROOT / PAGE).read_text())
    cluster.run(line.replace("Monday.backup", cluster.run("ls *.backup")))
    cluster.identity(3)
    assert [cluster.has(key, node=2) for key in (b"first", b"early")] == [True, False]
    cluster.wait_for("docker compose run --rm cli get --from-archive archive first")
