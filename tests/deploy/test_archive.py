"""The archiver's unit and manifest: their commands run against a node, and their files suit systemd and Kubernetes."""

import re
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import kubernetes_validate
import pytest

from tests.deploy.manifests import DEPLOY, manifests, stateful_set
from tests.deploy.test_kubernetes import RELEASES
from tests.deploy.test_systemd import analyze, needs_systemd
from tests.polling import wait_until
from tests.server.served import served_cluster

(DEPLOYMENT,) = manifests(DEPLOY / "kubernetes-archive" / "deployment.yaml")
POD = DEPLOYMENT["spec"]["template"]
SERVICE = DEPLOY / "systemd" / "meteora-archive.service"

SCRIPTS = {
    "unit": "exec " + re.findall(r"^ExecStart=/opt/meteora/bin/(.*)$", SERVICE.read_text(), re.MULTILINE)[0],
    "deployment": POD["spec"]["containers"][0]["args"][0],
}


@pytest.mark.long
@pytest.mark.parametrize("kind", SCRIPTS)
def test_command_archives_until_it_is_stopped(kind: str, tmp_path: Path, free_port: Callable[[], int]) -> None:
    with served_cluster(tmp_path, free_port, 1) as cluster:
        environment = {
            "PATH": f"{Path(sys.executable).parent}:/usr/bin:/bin",
            "LOCATION": str(tmp_path / "archive"),
            "KEEP": "14d",
            "METRICS_ADDRESS": f"127.0.0.1:{free_port()}",
            "METEORA_ENDPOINTS": cluster.nodes[0].config.kv_address,
        }
        with subprocess.Popen(["/bin/sh", "-ec", SCRIPTS[kind]], env=environment) as process:
            try:
                wait_until(lambda: any(tmp_path.glob("archive/*/bases/0*")), "the archive has a base")
            finally:
                process.terminate()
    assert process.returncode == 0


@needs_systemd
def test_systemd_understands_the_unit() -> None:
    errors = analyze("verify", "--man=no", SERVICE).stderr.splitlines()
    assert [line for line in errors if SERVICE.stem in line and "is not executable" not in line] == []


@pytest.mark.parametrize("release", RELEASES)
def test_kubernetes_knows_the_deployment(release: str) -> None:
    kubernetes_validate.validate(DEPLOYMENT, release, strict=True)


def test_no_service_takes_an_archiver_for_a_node() -> None:
    assert not stateful_set()["spec"]["selector"]["matchLabels"].items() <= POD["metadata"]["labels"].items()
