"""The scheduled backups: their scripts run against a node, and their files suit systemd and Kubernetes."""

import os
import re
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from datetime import timedelta
from pathlib import Path

import kubernetes_validate
import pytest

from tests.deploy.manifests import DEPLOY, manifests, stateful_set
from tests.deploy.test_kubernetes import RELEASES
from tests.deploy.test_systemd import analyze, needs_systemd
from tests.server.served import ServedNode, served_cluster

OBJECTS = manifests(DEPLOY / "kubernetes-backup" / "cronjob.yaml")
POD = OBJECTS[-1]["spec"]["jobTemplate"]["spec"]["template"]
PROGRAMS = Path(sys.executable).parent
SERVICE = DEPLOY / "systemd" / "meteora-backup.service"


def script_of_unit() -> str:
    (script,) = re.findall(r"^ExecStart=/bin/sh -ec '(.*?)'$", SERVICE.read_text(), re.MULTILINE | re.DOTALL)
    return str(script).replace("\\\n", " ").replace("$$", "$").replace("%%", "%").replace("/opt/meteora/bin/", "")


SCRIPTS = {"timer": script_of_unit(), "cronjob": POD["spec"]["containers"][0]["args"][0]}


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory, free_port: Callable[[], int]) -> Iterator[ServedNode]:
    with served_cluster(tmp_path_factory.mktemp("node"), free_port, 1) as cluster:
        yield cluster.nodes[0]


@pytest.fixture(scope="module")
def backup(node: ServedNode) -> bytes:
    return subprocess.check_output([PROGRAMS / "meteora", "backup", "-a", node.config.kv_address, "-"])


def stored(folder: Path, content: bytes, *, days: int) -> Path:
    """Write the file of a run that was `days` ago."""
    then = time.time() - timedelta(days=days).total_seconds()
    file = folder / time.strftime("meteora-%Y%m%dT%H%M%SZ.backup", time.gmtime(then))
    file.write_bytes(content)
    os.utime(file, (then, then))
    return file


def run(script: str, folder: Path, endpoints: str) -> int:
    environment = {**os.environ, "PATH": f"{PROGRAMS}:/usr/bin:/bin", "KEEP_DAYS": "7", "METEORA_ENDPOINTS": endpoints}
    return subprocess.run(["/bin/sh", "-ec", script], cwd=folder, env=environment, check=False).returncode


@pytest.mark.parametrize("kind", SCRIPTS)
def test_a_run_adds_a_backup_and_deletes_old_ones(kind: str, node: ServedNode, backup: bytes, tmp_path: Path) -> None:
    _, *recent = (stored(tmp_path, backup, days=days) for days in (9, 6, 1))
    (tmp_path / "meteora-killed.unverified.partial").touch()
    assert run(SCRIPTS[kind], tmp_path, node.config.kv_address) == 0
    *kept, made = sorted(tmp_path.iterdir())
    assert re.fullmatch(r"meteora-\d{8}T\d{6}Z\.backup", made.name)
    assert kept == recent


@pytest.mark.parametrize("kind", SCRIPTS)
def test_a_failed_run_keeps_the_newest_good_backup(kind: str, backup: bytes, tmp_path: Path) -> None:
    stored(tmp_path, backup, days=32)
    good = stored(tmp_path, backup, days=31)
    stored(tmp_path, backup[:-1], days=30)
    assert run(SCRIPTS[kind], tmp_path, "no address") != 0
    assert list(tmp_path.iterdir()) == [good]


@pytest.mark.parametrize("kind", SCRIPTS)
def test_failing_checks_delete_and_add_no_backup(kind: str, node: ServedNode, backup: bytes, tmp_path: Path) -> None:
    expired = [stored(tmp_path, backup, days=days) for days in (31, 30)]
    failing = 'meteora() { [ "$3" != --verify ] && command meteora "$@"; }; '
    assert run(failing + SCRIPTS[kind], tmp_path, node.config.kv_address) != 0
    assert sorted(tmp_path.glob("*.backup")) == expired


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
