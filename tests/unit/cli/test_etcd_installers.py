"""`meteora etcd` with the flags and variables that images and installers set."""

import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from meteora.errors import DataDirectoryError
from meteora.server.start.disk import etcd_trace_of, lock_directory
from tests.etcd.real_etcd import running_etcd
from tests.unit.cli.conftest import Run
from tests.unit.cli.test_etcd import settings, warnings

GATE = "--feature-gates=SetMemberLocalAddr=true"


@pytest.fixture
def default(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Return etcd's default directory for member a, which a variable overrides."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("METEORA_DATA_DIRECTORY", str(tmp_path / "data"))
    (tmp_path / "a.etcd").mkdir()
    return tmp_path / "a.etcd"


def trace_with(line: str) -> str:
    config = settings(line)
    return etcd_trace_of(config, config.data_directory)


@pytest.mark.parametrize("data", ["member/snap/db", "member/store/identity", "identity"])
def test_data_in_default_directory_blocks_bootstrap(default: Path, data: str) -> None:
    (default / data).parent.mkdir(parents=True, exist_ok=True)
    (default / data).touch()
    with pytest.raises(DataDirectoryError, match=f"--data-dir {default}"):
        lock_directory(settings("--name a"), is_damaged=False)
    assert trace_with("--name a --data-dir data") == trace_with("--name b") == ""


@pytest.mark.usefixtures("default")
def test_empty_default_directory_allows_bootstrap() -> None:
    assert trace_with("--name a") == ""


@pytest.mark.usefixtures("default")
def test_directory_of_etcds_image_counts_as_default() -> None:
    assert Path("/var/lib/etcd/a.etcd") in settings("--name a").etcd_default_directories


def test_variable_may_lead_to_the_default_directory(default: Path) -> None:
    (default / "identity").touch()
    default.with_name("data").symlink_to(default)
    assert trace_with("--name a") == ""


@pytest.mark.parametrize(
    ("gates", "hosts", "source"),
    [
        (GATE, "10.0.0.2 10.0.0.1", "10.0.0.1"),
        (GATE, "127.0.0.1 0.0.0.0 name [fd00::1]", "fd00::1"),
        (GATE, "name", None),
        (f"{GATE} --feature-gates=Other=true", "10.0.0.1", "10.0.0.1"),
        ("--feature-gates='Other=false, SetMemberLocalAddr = 1'", "10.0.0.1", "10.0.0.1"),
        ("--feature-gates=SetMemberLocalAddr=false", "10.0.0.1", None),
        ("--feature-gates=nonsense", "10.0.0.1", None),
    ],
)
def test_gate_selects_the_source_address(gates: str, hosts: str, source: str | None) -> None:
    urls = ",".join(f"http://{host}:2380" for host in hosts.split())
    assert settings(f"{gates} --initial-advertise-peer-urls {urls}").peer_source_host == source


def test_only_ignored_gates_and_outputs_are_warned_of() -> None:
    assert warnings(f"{GATE} --log-outputs stderr,a.log") == []
    assert warnings(f"{GATE},Other=true --log-outputs stdout") == [
        "these feature gates have no effect in Meteora: Other",
        "this node logs to standard error in place of stdout",
    ]


def test_only_files_count_as_log_files() -> None:
    outputs = "default,stderr,/dev/stdout,systemd/journal,a.log,file:///b.log,a.log"
    assert settings(f"--log-outputs {outputs}").log_files == (Path("a.log"), Path("/b.log"))


def test_misplaced_log_outputs_key_still_starts(tmp_path: Path) -> None:
    (file := tmp_path / "etcd.yml").write_text("peer-transport-security: {log-outputs: [a], feature-gates: b}")
    assert settings(f"--config-file {file}") == settings()


def test_node_logs_to_each_writable_file(tmp_path: Path, free_port: Callable[[], int]) -> None:
    (log := tmp_path / "etcd.log").write_text("earlier\n")
    mode = log.stat().st_mode
    urls = [f"--listen-{side}-urls=http://127.0.0.1:{free_port()}" for side in ("client", "peer")]
    command = [
        sys.executable,
        "-m",
        "meteora",
        "etcd",
        *urls,
        "--data-dir=.",
        "--log-outputs=etcd.log,no/log,/dev/full",
    ]
    with subprocess.Popen(command, cwd=tmp_path, stderr=subprocess.PIPE, text=True) as node:
        try:
            ready = next(line for line in node.stderr or () if "ready to serve client requests" in line)
            refusal = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False).stderr
        finally:
            node.terminate()
            node.communicate()
    assert (node.returncode, log.stat().st_mode) == (0, mode)
    for words in ("earlier\n", ready, "no/log", "No space left", "meteora: error: "):
        assert words in log.read_text(), refusal


@pytest.mark.parametrize(("value", "is_on"), [("yes", True), ("TRUE", True), ("1", True), ("no", False)])
def test_node_warns_of_disaster_recovery(monkeypatch: pytest.MonkeyPatch, value: str, is_on: bool) -> None:
    monkeypatch.setenv("ETCD_DISASTER_RECOVERY", value)
    assert any("Bitnami" in each for each in warnings()) == is_on


def test_node_warns_of_the_v2_api() -> None:
    assert any("no v2 API" in each for each in warnings("--enable-v2"))


def test_check_reports_settings_that_lose_data(
    run: Run, tmp_path: Path, free_port: Callable[[], int], monkeypatch: pytest.MonkeyPatch
) -> None:
    with running_etcd(tmp_path, free_port) as address:

        def check(*command: str) -> tuple[int, list[str]]:
            status, out, _ = run("check-etcd", "-a", address, "--", *command)
            return status, [line.split()[1] for line in out.decode().splitlines() if line.startswith("obstacle: ")]

        assert check("etcd", "--enable-v2=false") == (0, [])
        assert check("etcd", "--enable-v2") == (1, ["--enable-v2"])
        monkeypatch.setenv("ETCD_DISASTER_RECOVERY", "yes")
        assert check() == check("etcd") == (1, ["ETCD_DISASTER_RECOVERY"])
