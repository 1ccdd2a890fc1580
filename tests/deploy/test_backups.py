"""The scheduled backups: their scripts run against a node, and their files suit systemd and Kubernetes."""

import os
import re
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import kubernetes_validate
import pytest

from tests.deploy.manifests import DEPLOY, manifests, stateful_set
from tests.deploy.test_kubernetes import RELEASES
from tests.deploy.test_systemd import analyze, needs_systemd
from tests.server.served import ServedNode, served_cluster

OBJECTS = manifests(DEPLOY / "kubernetes-backup" / "cronjob.yaml")
POD = OBJECTS[-1]["spec"]["jobTemplate"]["spec"]["template"]
SERVICE = DEPLOY / "systemd" / "meteora-backup.service"


def script_of_unit() -> str:
    (script,) = re.findall(r"^ExecStart=/bin/sh -ec '(.*?)'$", SERVICE.read_text(), re.MULTILINE | re.DOTALL)
    return str(script).replace("\\\n", " ").replace("$$", "$").replace("%%", "%").replace("/opt/meteora/bin/", "")


SCRIPTS = {"timer": script_of_unit(), "cronjob": POD["spec"]["containers"][0]["args"][0]}


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory, free_port: Callable[[], int]) -> Iterator[ServedNode]:
    with served_cluster(tmp_path_factory.mktemp("node"), free_port, 1) as cluster:
        yield cluster.nodes[0]


def run(script: str, folder: Path, endpoints: str) -> int:
    """Run a script in a folder that has one backup of 1970, and one of today."""
    (folder / "meteora-new.backup").touch()
    (folder / "meteora-old.backup").touch()
    os.utime(folder / "meteora-old.backup", (0, 0))
    path = f"{Path(sys.executable).parent}:/usr/bin:/bin"
    environment = {**os.environ, "PATH": path, "KEEP_DAYS": "14", "METEORA_ENDPOINTS": endpoints}
    return subprocess.run(["/bin/sh", "-ec", script], cwd=folder, env=environment, check=False).returncode


@pytest.mark.parametrize("kind", SCRIPTS)
def test_a_run_adds_a_backup_and_deletes_old_ones(kind: str, node: ServedNode, tmp_path: Path) -> None:
    assert run(SCRIPTS[kind], tmp_path, node.config.kv_address) == 0
    made, kept = sorted(tmp_path.iterdir())
    assert re.fullmatch(r"meteora-\d{8}T\d{6}Z\.backup", made.name)
    assert kept.name == "meteora-new.backup"


@pytest.mark.parametrize("kind", SCRIPTS)
def test_a_failed_run_deletes_nothing(kind: str, tmp_path: Path) -> None:
    assert run(SCRIPTS[kind], tmp_path, "no address") != 0
    assert sorted(path.name for path in tmp_path.iterdir()) == ["meteora-new.backup", "meteora-old.backup"]


@needs_systemd
def test_systemd_understands_the_timer_and_its_service() -> None:
    result = analyze("verify", "--man=no", SERVICE, SERVICE.with_suffix(".timer"))
    assert [line for line in result.stderr.splitlines() if SERVICE.stem in line] == []


@pytest.mark.parametrize("release", RELEASES)
def test_kubernetes_knows_the_cronjob_and_its_claim(release: str) -> None:
    for each in OBJECTS:
        kubernetes_validate.validate(each, release, strict=True)


def test_no_service_takes_the_pod_of_a_backup_for_a_node() -> None:
    assert not stateful_set()["spec"]["selector"]["matchLabels"].items() <= POD["metadata"]["labels"].items()
