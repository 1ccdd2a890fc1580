"""`deploy/kubernetes/upgrade.sh` against a `kubectl` that evicts by the rules of a PodDisruptionBudget."""

import json
import subprocess
import sys
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
import yaml

from tests.deploy.manifests import KUBERNETES

SCRIPT = KUBERNETES / "upgrade.sh"
REPLICAS = yaml.safe_load((KUBERNETES / "kustomization.yaml").read_text())["replicas"][0]["count"]
MAX_UNAVAILABLE = yaml.safe_load((KUBERNETES / "poddisruptionbudget.yaml").read_text())["spec"]["maxUnavailable"]

KUBECTL = """#!{python} -SE
import json, sys
state = sys.path[0] + "/state.json"
with open(state) as file:
    cluster = json.load(file)
pods, arguments = cluster["pods"], sys.argv[1:]
assert arguments[:2] == ["-n", "shop"], arguments
if arguments[2:4] == ["get", "statefulset/meteora"]:
    print(2, cluster["observed"], len(pods), "new" if cluster["observed"] == 2 else "old", end="")
elif arguments[2:4] == ["get", "pods"]:
    for name, pod in pods.items():
        deletion = "2026-01-01T00:00:00Z" if pod["terminating"] else ""
        print(f"shop/pods/{{name}},{{pod['revision']}},{{deletion}},{{pod['ready']}}")
elif arguments[2] == "exec":
    assert pods[arguments[3]]["ready"], arguments
    if not cluster["voters"]:
        sys.exit("error: unable to upgrade connection")
    print('meteora_cluster_members{{role="voter"}}', cluster["voters"])
elif arguments[2:4] == ["create", "--raw"]:
    name = json.loads(sys.stdin.read())["metadata"]["name"]
    assert arguments[4] == f"/api/v1/namespaces/shop/pods/{{name}}/eviction", arguments
    if cluster["denies"]:
        sys.exit("Error from server (Forbidden): pods is forbidden")
    healthy = sum(pod["ready"] for pod in pods.values())
    if healthy - pods[name]["ready"] < len(pods) - {max_unavailable}:
        sys.exit("Error from server (TooManyRequests): Cannot evict pod as it would violate the disruption budget.")
    pods[name].update(terminating=True, ready=False)
    cluster["evicted"].append(name)
    cluster["fewest_ready"] = min(cluster["fewest_ready"], sum(pod["ready"] for pod in pods.values()))
    with open(state, "w") as file:
        json.dump(cluster, file)
else:
    sys.exit(f"unknown: {{arguments}}")
"""

SLEEP = """#!{python} -SE
import json, sys
state = sys.path[0] + "/state.json"
with open(state) as file:
    cluster = json.load(file)
cluster["patience"] -= 1
if cluster["patience"] < 0:
    sys.exit("this goes on for ever")
cluster["observed"] = 2
for pod in cluster["pods"].values():
    if pod["terminating"]:
        pod.update(terminating=False, revision="new")
    elif not pod["broken"] or pod["revision"] == pod["broken"]:
        pod["ready"] = True
with open(state, "w") as file:
    json.dump(cluster, file)
"""
"""Time goes on: the controller replaces a pod that has ended, and a new one becomes ready."""


@dataclass
class Upgrade:
    status: int
    output: str
    cluster: dict[str, Any]


Run = Callable[..., Upgrade]


@pytest.fixture
def upgrade(tmp_path: Path) -> Run:
    """Runs the script on a cluster whose pods all run the old template; `broken`: pods that aren't ready."""

    def run(
        broken: dict[str, str] | None = None, *, patience: int = 30, denies: bool = False, voters: int = REPLICAS
    ) -> Upgrade:
        names = [f"meteora-{ordinal}" for ordinal in range(REPLICAS)]
        heals = {name: (broken or {}).get(name, "") for name in names}
        pods = {
            name: {"revision": "old", "ready": not heals[name], "terminating": False, "broken": heals[name]}
            for name in names
        }
        cluster = {"pods": pods, "observed": 1, "evicted": [], "denies": denies, "patience": patience}
        state = tmp_path / "state.json"
        state.write_text(json.dumps(cluster | {"fewest_ready": REPLICAS, "voters": voters}))
        for name, program in (("kubectl", KUBECTL), ("sleep", SLEEP)):
            file = tmp_path / name
            file.write_text(program.format(python=sys.executable, max_unavailable=MAX_UNAVAILABLE))
            file.chmod(0o755)
        environment = {"PATH": f"{tmp_path}:/usr/bin:/bin"}
        done = subprocess.run(
            ["/bin/sh", SCRIPT, "-n", "shop"], env=environment, capture_output=True, text=True, check=False
        )
        return Upgrade(done.returncode, done.stdout + done.stderr, json.loads(state.read_text()))

    return run


def test_every_pod_restarts_while_a_majority_is_ready(upgrade: Run) -> None:
    done = upgrade()
    assert done.status == 0, done.output
    assert done.cluster["evicted"] == ["meteora-2", "meteora-1", "meteora-0"]
    assert done.cluster["fewest_ready"] == REPLICAS - 1
    assert {pod["revision"] for pod in done.cluster["pods"].values()} == {"new"}


@pytest.mark.long
def test_a_pod_that_the_new_template_heals_restarts_first(upgrade: Run) -> None:
    done = upgrade({"meteora-0": "new"})
    assert done.status == 0, done.output
    assert done.cluster["evicted"][0] == "meteora-0"
    assert done.cluster["fewest_ready"] == REPLICAS - 1


def test_no_ready_pod_restarts_while_another_one_is_down(upgrade: Run) -> None:
    done = upgrade({"meteora-0": "never"}, patience=4)
    assert "this goes on for ever" in done.output
    assert set(done.cluster["evicted"]) == {"meteora-0"}
    assert done.cluster["fewest_ready"] == REPLICAS - 1


def test_an_error_of_the_cluster_ends_the_upgrade(upgrade: Run) -> None:
    done = upgrade(denies=True)
    assert done.status == 1
    assert "Forbidden" in done.output


@pytest.mark.parametrize(("voters", "reason"), [(5, "5 voters but 3 pods"), (0, "did not report")])
def test_no_pod_restarts_unless_each_voter_has_one(upgrade: Run, voters: int, reason: str) -> None:
    done = upgrade(voters=voters)
    assert (done.status, done.cluster["evicted"]) == (1, [])
    assert reason in done.output
