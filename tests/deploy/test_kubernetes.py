"""The manifests for Kubernetes: by its releases' schemas, and by what they have to agree on among themselves."""

import re
import subprocess

import kubernetes_validate
import pytest
import yaml

from meteora import __version__
from meteora.addresses import parse_address
from tests.deploy.manifests import (
    DEPLOY,
    KUBERNETES,
    VARIABLES,
    container,
    image_environment,
    manifests,
    pod_environment,
    secure_stateful_set,
    stateful_set,
)

FILES = sorted(path.name for path in KUBERNETES.glob("*.yaml") if path.name != "kustomization.yaml")
RELEASES = ["1.28", "1.37"]
"""The oldest that is promised, and the newest whose schemas there are."""


@pytest.mark.parametrize("release", RELEASES)
@pytest.mark.parametrize("file", [*FILES, "../kubernetes-restore/job.yaml"])
def test_a_file_is_what_a_release_knows(file: str, release: str) -> None:
    for each in manifests(KUBERNETES / file):
        kubernetes_validate.validate(each, release, strict=True)


def test_the_kustomization_lists_all_files() -> None:
    assert sorted(yaml.safe_load((KUBERNETES / "kustomization.yaml").read_text())["resources"]) == FILES


def test_everything_is_about_the_same_pods() -> None:
    labels = stateful_set()["spec"]["template"]["metadata"]["labels"]
    specs = {file: [each["spec"] for each in manifests(KUBERNETES / file)] for file in FILES}
    apart = stateful_set()["spec"]["template"]["spec"]["affinity"]["podAntiAffinity"]
    selectors = [
        *(each["selector"] for each in specs["services.yaml"]),
        *(each["selector"]["matchLabels"] for each in specs["poddisruptionbudget.yaml"] + specs["statefulset.yaml"]),
        *(each["podSelector"]["matchLabels"] for each in specs["networkpolicy.yaml"]),
        *(each["labelSelector"]["matchLabels"] for each in apart["requiredDuringSchedulingIgnoredDuringExecution"]),
    ]
    assert selectors == [labels] * len(selectors)


def test_the_ports_are_those_of_the_image() -> None:
    ports = {each["name"]: each["containerPort"] for each in container()["ports"]}
    of_image = {name.lower(): int(image_environment()[f"METEORA_{name}_PORT"]) for name in ("KV", "RAFT")}
    metrics = parse_address(pod_environment("meteora-0", "default")["METEORA_METRICS_ADDRESS"])
    assert ports == {**of_image, "metrics": metrics.port}
    for service in manifests(KUBERNETES / "services.yaml"):
        assert all(ports[each["targetPort"]] == each["port"] for each in service["spec"]["ports"])


def test_the_nodes_are_told_what_the_command_knows() -> None:
    ours = {name for name in pod_environment("meteora-0", "default") if name.startswith("METEORA_")}
    assert ours <= VARIABLES


@pytest.mark.parametrize("release", RELEASES)
def test_the_secure_stateful_set_is_what_a_release_knows(release: str) -> None:
    kubernetes_validate.validate(secure_stateful_set(), release, strict=True)


def at_start(variable: str, ordinal: int, count: int) -> str:
    """Return a variable as the container's script passes it to the node."""
    (script,) = container()["args"]
    command = [*container()["command"], script.replace("exec meteora start", f"exec printenv {variable}")]
    environment = {"PATH": "/usr/bin:/bin", **pod_environment(f"meteora-{ordinal}", "shop"), "POD_COUNT": str(count)}
    return subprocess.check_output(command, env=environment, text=True).strip()


@pytest.mark.parametrize("ordinal", [0, 2, 10])
def test_a_pod_is_the_node_after_its_ordinal(ordinal: int) -> None:
    assert at_start("METEORA_ID", ordinal, 11) == str(ordinal + 1)


@pytest.mark.parametrize("count", [3, 5])
def test_the_founder_asks_all_pods(count: int) -> None:
    addresses = [f"{at_start('METEORA_ADVERTISE_ADDRESS', ordinal, count)}:7000" for ordinal in range(count)]
    assert at_start("METEORA_INITIAL_CLUSTER", 0, count).split(",") == addresses


def test_the_only_image_is_a_placeholder_of_this_version() -> None:
    (image,) = manifests(DEPLOY / "kubernetes-image" / "kustomization.yaml")[0]["images"]
    texts = "".join(file.read_text() for file in DEPLOY.glob("kubernetes*/*.yaml"))
    assert set(re.findall(r" (?:image|newName): (.*)", texts)) == {image["name"]}
    assert image["name"].partition("/")[0].endswith(".invalid")
    assert image["newTag"] == __version__
