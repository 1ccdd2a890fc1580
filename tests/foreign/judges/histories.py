"""etcd's robustness model judges the histories of three real nodes, and must fail those of broken ones."""

import json
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.cluster.namespaces import Hosts
from tests.cluster.processes import ROOT
from tests.foreign.judges.faults import JudgedCluster, isolate, make_all_faults
from tests.foreign.judges.persisted import requests_in

pytestmark = pytest.mark.timeout(600)

ROBUSTNESS = ROOT / "build" / "judges" / "robustness"
SEEDS = [int(each) for each in os.environ.get("JUDGE_SEEDS", "").split()] or [1, 2]
BROKEN = 2
"""The node with a mistake."""

ENOUGH_ENTRIES = 600
"""For a history that is not too thin."""

FINISH_SECONDS = 120
PASSED = "passed: linearization, watch, serializable"


@pytest.fixture(scope="module")
def hosts() -> Iterator[Hosts]:
    with ExitStack() as stack:
        try:
            made = stack.enter_context(Hosts(3))
        except pytest.skip.Exception as reason:
            pytest.fail(f"the judges need root and ip: {reason}")
        yield made


def record(cluster: JudgedCluster, folder: Path, story: Callable[[JudgedCluster], None], *flags: str) -> Path:
    """Run etcd's traffic during a story, and return the folder of the history."""
    history = folder / "history"
    command = [ROBUSTNESS, "record", *flags, history, *cluster.endpoints]
    with ExitStack() as stack:
        stack.callback(cluster.hosts.heal)
        stack.callback(cluster.end)
        cluster.start()
        clients = stack.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, env={}))
        stack.callback(clients.kill)
        cluster.wait_for_writes(*cluster.nodes)
        story(cluster)
        clients.stdin.close()
        assert clients.wait(FINISH_SECONDS) == 0
        (history / "persisted.json").write_text(json.dumps(list(requests_in(cluster.whole_log()))))
    assert [node.log for node in cluster.nodes.values() if "Traceback" in node.output] == []
    return history


def verdict(history: Path, *flags: str) -> str:
    """Return the judge's last line."""
    done = subprocess.run([ROBUSTNESS, "judge", *flags, history], stdout=subprocess.PIPE, text=True, check=False)
    lines = done.stdout.splitlines()
    print(*lines[:1], *lines[1:][-1:], sep="\n")
    assert (done.returncode == 0) == (lines[-1] == PASSED), done.stdout
    return lines[-1]


@pytest.mark.parametrize("traffic", ["etcd", "kubernetes"])
@pytest.mark.parametrize("seed", SEEDS)
def test_history_under_faults_passes(hosts: Hosts, tmp_path: Path, traffic: str, seed: int) -> None:
    # Eight seeds in a row have all combinations. A long deadline lets a request outlast an election.
    options = ["--lease-reads"] if seed % 2 == 0 else []
    deadline = ("200ms", "3s")[seed // 2 % 2]
    period = ("200ms", "5s")[(seed + seed // 4) % 2]
    flags = [f"-traffic={traffic}", f"-seed={seed}", f"-request-timeout={deadline}", f"-compact-every={period}"]
    print(*flags, *options)
    history = record(JudgedCluster(hosts, tmp_path, seed, *options), tmp_path, make_all_faults, *flags)
    assert verdict(history) == PASSED


def write_enough(cluster: JudgedCluster) -> None:
    cluster.wait_for_writes(*cluster.nodes, entries=ENOUGH_ENTRIES)


def isolate_the_broken_node(cluster: JudgedCluster) -> None:
    isolate(cluster, BROKEN)
    cluster.wait_for_writes(*cluster.others(BROKEN), entries=ENOUGH_ENTRIES)
    cluster.recover()


def record_mutant(hosts: Hosts, folder: Path, name: str, story: Callable[[JudgedCluster], None]) -> Path:
    cluster = JudgedCluster(hosts, folder, 1)
    node = cluster.nodes[BROKEN]
    node._wrapper = (*node._wrapper, sys.executable, "-m", "tests.foreign.judges.mutants", name)
    return record(cluster, folder, story, "-request-timeout=1s", "-compact-every=5s")


def remove_reads(history: Path, member: int) -> None:
    """Keep only the member's read of the empty store, which the model needs."""

    def is_kept(text: str) -> bool:
        operation = json.loads(text)
        answer = operation["Output"]
        is_of_member = int(answer.get("member-id", "0"), 16) == member
        return not (operation["Input"]["Type"] == "range" and is_of_member and answer["Revision"] > 1)

    for path in history.glob("*/operations.json"):
        operations = re.findall(r"(?ms)^\{.*?^\}", path.read_text())
        path.write_text("\n".join(filter(is_kept, operations)))


def test_control_with_stale_reads_fails_for_these_reads(hosts: Hosts, tmp_path: Path) -> None:
    history = record_mutant(hosts, tmp_path, "stale-reads", isolate_the_broken_node)
    assert verdict(history) == "failed: linearization: Failure: illegal"
    remove_reads(history, BROKEN)
    assert verdict(history) == PASSED


def test_control_that_drops_an_event_fails_for_its_watches(hosts: Hosts, tmp_path: Path) -> None:
    history = record_mutant(hosts, tmp_path, "dropped-event", write_enough)
    # The second is the name of the same gap in a watch that begins with it.
    broken = ("failed: watch: Failure: broke Reliable", "failed: watch: Failure: broke Resumable")
    assert verdict(history).startswith(broken)


@pytest.fixture(scope="module")
def good_history(hosts: Hosts, tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("good")
    history = record(JudgedCluster(hosts, folder, 1), folder, write_enough, "-request-timeout=1s")
    assert verdict(history) == PASSED
    return history


def test_control_without_time_for_the_checker_fails(good_history: Path) -> None:
    late = ("failed: linearization: Timeout", "failed: linearization: DeadlineExceeded")
    assert verdict(good_history, "-timeout=1ns").startswith(late)


def test_control_without_events_fails_as_too_thin(good_history: Path, tmp_path: Path) -> None:
    history = shutil.copytree(good_history, tmp_path / "history", ignore=shutil.ignore_patterns("watch.json"))
    assert verdict(history).startswith("failed: the history is too thin")


def test_control_without_the_log_fails_because_etcd_then_checks_no_watch(good_history: Path, tmp_path: Path) -> None:
    history = shutil.copytree(good_history, tmp_path / "history")
    (history / "persisted.json").write_text("[]")
    assert verdict(history) == "failed: a check has not run"
