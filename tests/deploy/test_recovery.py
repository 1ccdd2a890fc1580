"""The script of the Job that recovers a cluster, on the directory of a real node."""

import os
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.deploy.manifests import DEPLOY, manifests
from tests.deploy.test_backups import PROGRAMS
from tests.server.served import served_cluster

pytestmark = pytest.mark.long

(CONTAINER,) = manifests(DEPLOY / "kubernetes-restore" / "job.yaml")[0]["spec"]["template"]["spec"]["containers"]


def run(task: str, volume: Path) -> str:
    environment = {**os.environ, "PATH": f"{PROGRAMS}:/usr/bin:/bin", "METEORA_DATA_DIRECTORY": str(volume)}
    return subprocess.check_output([*CONTAINER["command"], task], cwd=volume, env=environment, text=True)


def test_inspect_names_the_survivor_of_an_interrupted_run(tmp_path: Path, free_port: Callable[[], int]) -> None:
    with served_cluster(tmp_path, free_port, 2) as cluster:
        volume = cluster.nodes[1].config.data_directory
    run("recover", volume)
    assert "only if you have begun to recover it" in run("inspect", volume)
