"""Every target against cases that nobody thought of, the same on each run, and against those that were kept."""

from importlib.util import find_spec
from pathlib import Path

import hypothesis
import pytest
from hypothesis import strategies

from tests.fuzz.corpus import CORPUS, Case, read_cases, write_cases
from tests.fuzz.run import MAX_KEPT_BYTES, merge
from tests.fuzz.targets import TARGETS, target_of

CASES = {
    "command-line": 200,
    "connect": 40,
    "etcd-directory": 100,
    "etcd-log": 300,
    "etcd-restore": 15,
    "etcd-snapshot": 300,
    "gate": 40,
    "json-lines": 200,
    "peer-join": 40,
    "raft-core": 1500,
    "raft-directory": 40,
    "rpc-host": 300,
    "services": 40,
    "small-files": 200,
    "snapshot-files": 15,
    "state-directory": 20,
    "tls-client": 100,
    "tls-server": 100,
}
"""Of targets that take long for a case."""

USUAL_CASES = 500

MAX_CORPUS_BYTES = 1_000_000

KEPT = {target: read_cases(target) for target in TARGETS}


@pytest.mark.parametrize("name", TARGETS)
def test_nothing_breaks_it(name: str) -> None:
    target = target_of(name)

    # The same cases each time, so that whoever changes something is not told of what is another's.
    @hypothesis.settings(
        derandomize=True,
        database=None,
        max_examples=CASES.get(name, USUAL_CASES),
        suppress_health_check=list(hypothesis.HealthCheck),
    )
    @hypothesis.given(strategies.binary(max_size=400))
    def check(data: bytes) -> None:
        target(data)

    check()


@pytest.mark.parametrize(
    ("target", "case"),
    [
        pytest.param(target, case, id=f"{target}/{case.name or number}")
        for target, cases in KEPT.items()
        for number, case in enumerate(cases)
    ],
)
def test_stored_case_passes(target: str, case: Case) -> None:
    target_of(target)(case.data)


def test_corpus_is_small_and_belongs_to_targets() -> None:
    assert {path.stem for path in CORPUS.iterdir()} <= set(TARGETS)
    assert sum(path.stat().st_size for path in CORPUS.iterdir()) <= MAX_CORPUS_BYTES
    assert [case for cases in KEPT.values() for case in cases if len(case.data) > MAX_KEPT_BYTES] == []


def test_corpus_file_keeps_names_and_bytes(tmp_path: Path) -> None:
    cases = [Case(b"\r\n# \x00\xff'\"", "line ends"), Case(b"")]
    write_cases("addresses", cases, tmp_path)
    assert read_cases("addresses", tmp_path) == cases


@pytest.mark.skipif(find_spec("atheris") is None, reason="the extra fuzz is not installed")
def test_merge_adds_only_cases_that_reach_new_code(tmp_path: Path) -> None:
    found = tmp_path / "found" / "addresses"
    found.mkdir(parents=True)
    for number, case in enumerate((b"a:1", b"a:2", b"[::1]:1")):
        (found / str(number)).write_bytes(case)
    assert merge("addresses", tmp_path / "found", tmp_path / "corpus")
    kept = {case.data for case in read_cases("addresses", tmp_path / "corpus")}
    assert b"[::1]:1" in kept
    assert len(kept) < 3
