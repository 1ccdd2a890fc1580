"""Kubernetes' own tests of its storage in etcd, unchanged and all of them, each on a new node."""

import re
import subprocess
import sys
from collections import Counter
from pathlib import Path

import pytest

from meteora.embedded.process import neutral_environment
from tests.cluster.processes import ROOT
from tools.find_etcd import find_etcd

pytestmark = pytest.mark.timeout(3600)

TESTS = ROOT / "build" / "judges" / "kubernetes"

AT_LEAST = 500
"""Tests and subtests: fewer mean that some were not found."""


def outcomes(etcd: Path | str, log: Path, *flags: str) -> dict[str, str]:
    """Run the tests on a program that takes etcd's flags. Return PASS, FAIL or SKIP by their names."""
    environment = neutral_environment() | {"JUDGED_PROGRAM": str(etcd), "TMPDIR": str(log.parent)}
    with log.open("w") as output:
        command = [TESTS, "-test.v", "-test.timeout=25m", *flags]
        done = subprocess.run(command, stdout=output, stderr=output, env=environment, check=False)
    found = {name: outcome for outcome, name in re.findall(r"(?m)^ *--- (PASS|FAIL|SKIP): (\S+)", log.read_text())}
    assert done.returncode == ("FAIL" in found.values()), f"the tests have not run to their end: see {log}"
    return found


def test_storage_tests_of_kubernetes_pass(tmp_path: Path) -> None:
    etcd, link = find_etcd(), tmp_path / "etcd"
    link.symlink_to(Path(sys.executable).with_name("meteora"))
    found = outcomes(link, tmp_path / "meteora.log")
    print(dict(Counter(found.values())))
    if others := [name for name, outcome in found.items() if outcome != "PASS"]:
        tests = "|".join({name.partition("/")[0] for name in others})
        control = outcomes(etcd, tmp_path / "etcd.log", f"-test.run=^({tests})$")
        lines = [f"{name}: {found[name]}, and on etcd {control.get(name)}" for name in others]
        pytest.fail("\n".join([*lines, f"The logs are in {tmp_path}."]), pytrace=False)
    assert len(found) >= AT_LEAST
