"""`make release-check` resumes, and passes nothing that has not run."""

import re
import subprocess
from pathlib import Path

import pytest

from tests.cluster.processes import ROOT
from tools.release_check import PARTS, Part, clean_commit, main

COUNTED = Part("echo run >> build/runs")


def commit():
    author = ["-c", "user.name=test", "-c", "user.email=test@example.com", "-c", "commit.gpgsign=false"]
    subprocess.run(["git", "add", "."], check=True)
    subprocess.run(["git", *author, "commit", "--quiet", "--allow-empty", "--message=Next"], check=True)


def runs():
    return len(Path("build/runs").read_text().split())


@pytest.fixture(autouse=True)
def repository(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    subprocess.run(["git", "init", "--quiet"], check=True)
    Path(".gitignore").write_text("build\n")
    commit()


def test_table_has_commit_summary_and_versions(capsys):
    assert main({"a": Part("echo version: etcd 3.7.4; echo == 3 passed ==")}, []) == 0
    assert f"| a | passed | {clean_commit()} | 0 | 3 passed | etcd 3.7.4 |" in capsys.readouterr().out


def test_second_run_repeats_only_the_failed_part():
    parts = {"a": Part("test -e build/runs"), "b": COUNTED}
    assert [main(parts, []), main(parts, []), runs()] == [1, 0, 1]


def test_named_part_runs_again_and_alone():
    parts = {"a": COUNTED, "b": Part("false")}
    assert [main(parts, ["a"]), main(parts, ["a"]), runs()] == [0, 0, 2]


def test_result_of_another_commit_does_not_count():
    parts = {"a": COUNTED}
    main(parts, [])
    commit()
    assert [main(parts, ["--table"]), main(parts, []), runs()] == [1, 0, 2]


@pytest.mark.parametrize(
    ("part", "summary"),
    [
        (Part("true", ("no-such-program",)), "needs no-such-program"),
        (Part("echo 'skipped   2: needs root'; echo 1 passed"), "1 passed; skipped   2: needs root"),
        (Part("touch new"), "the checkout has changed during the run"),
    ],
)
def test_part_fails_despite_its_exit_status(capsys, part, summary):
    assert main({"a": part}, []) == 1
    assert re.search(rf"\| a \| FAILED \|.*\| {summary} \|", capsys.readouterr().out)


@pytest.mark.usefixtures("interrupts_are_heeded")
def test_interrupted_part_cleans_up_and_has_not_run(capsys):
    script = """
        trap 'touch build/cleaned; exit 0' INT
        # The caller closes the log, and then sleeps until this part ends.
        while ls -l /proc/$PPID/fd | grep -q /a.log || ! grep -q sleeping /proc/$PPID/status; do :; done
        kill -INT $PPID
        while sleep 0.1; do :; done
    """
    assert main({"a": Part(script)}, []) == 1
    assert Path("build/cleaned").exists()
    assert "| a | not run |" in capsys.readouterr().out


def test_variables_of_the_caller_narrow_no_part(monkeypatch):
    monkeypatch.setenv("CLIENTS", "go")
    assert main({"a": Part('test -z "$CLIENTS"')}, []) == 0


def test_uncommitted_changes_are_refused():
    Path("new").touch()
    with pytest.raises(SystemExit, match="2"):
        main({"a": COUNTED}, [])


def test_parts_name_targets_and_files_that_exist():
    commands = " ".join(part.command for part in PARTS.values())
    targets = re.findall(r"(?m)^([a-z-]+):", (ROOT / "Makefile").read_text())
    assert set(re.findall(r"make (\S+)", commands)) <= set(targets)
    assert [path for path in re.findall(r"tests/\S+\.py", commands) if not (ROOT / path).exists()] == []
