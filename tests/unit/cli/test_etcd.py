"""`meteora etcd`, from etcd's flags, variables and file to the settings of a node."""

import re
import shlex
import signal
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from meteora.cli.etcd.command import configured
from meteora.cli.etcd.flags import FLAGS, SWITCHES
from meteora.cli.etcd.sources import parse_arguments
from meteora.config import ANY_NODE_ID, NodeConfig, Timing
from tests.etcd.real_etcd import program
from tests.unit.cli.conftest import Run

CLIENTS = "--listen-client-urls=https://a:1 --cert-file=c --key-file=k --trusted-ca-file=ca"
PEERS = "--listen-peer-urls=https://a:2 --peer-cert-file=c --peer-key-file=k --peer-trusted-ca-file=ca"

FILE = """\
name: 'büro'
data-dir:
quota-backend-bytes: 8.589934592e+09
experimental-watch-progress-notify-interval: 5000000000
proxy: off
listen-client-urls: https://a:1
listen-peer-urls: https://a:2
client-transport-security: &tls
  cert-file: C:\\c
  key-file: k
  trusted-ca-file: ca
  client-cert-auth: yes
peer-transport-security:
  <<: *tls
  allowed-cn: [one, two]
"""


def settings(line: str = "") -> NodeConfig:
    return configured(parse_arguments(shlex.split(line)))[0]


def warnings(line: str = "") -> list[str]:
    return configured(parse_arguments(shlex.split(line)))[1]


@pytest.fixture
def file(tmp_path: Path) -> Path:
    return tmp_path / "etcd.yml"


def test_without_flags_a_node_has_etcds_defaults() -> None:
    assert settings() == NodeConfig(
        node_id=ANY_NODE_ID,
        name="default",
        data_directory=Path("default.etcd"),
        listen_client_urls=("http://localhost:2379",),
        listen_peer_urls=("http://localhost:2380",),
        initial_cluster_state="new",
        election_timeout_seconds=1.0,
        request_timeout_seconds=7.0,
        quota_bytes=2 << 30,
        history="until-compact",
        etcd_metrics=True,
        etcd_snapshots=True,
        bcrypt_cost=10,
        log_format="json",
        has_etcd_flags=True,
    )
    assert warnings() == []


@pytest.mark.parametrize(
    ("line", "attribute", "value"),
    [
        ("-name a", "data_directory", Path("a.etcd")),
        ("-data-dir=/x --data-dir /y", "data_directory", Path("/y")),
        ("--initial-cluster-token staging", "cluster_token", "staging"),
        ("--name --help", "name", "--help"),
        ("--data-dir= --wal-dir ''", "data_directory", Path("default.etcd")),
        ("--wal-dir ''", "etcd_log_directory", None),
        ("--wal-dir /x", "etcd_log_directory", Path("/x")),
        ("--listen-client-urls http://a:1 --advertise-client-urls http://b:2/", "kv_address", "b:2"),
        ("--listen-client-http-urls http://a:1", "listen_client_http_urls", ("http://a:1",)),
        ("--enable-grpc-gateway=false", "no_http_api", True),
        ("--enable-grpc-gateway", "no_http_api", False),
        (PEERS, "peer_host_check", "both"),
        (f"{PEERS} --experimental-peer-skip-client-san-verification", "peer_host_check", "outgoing"),
        ("--listen-peer-urls http://localhost:0", "raft_address", "localhost:2380"),
        ("--name b --initial-cluster b=http://b:1,a=http://[::1]:1", "initial_cluster", ("[::1]:1", "b:1")),
        ("--name b --initial-cluster b=http://y:1,b=http://x:1,=http://a:1", "peers_to_ask", ("a:1",)),
        ("--name b --initial-cluster b=http://b:1", "initial_cluster", ()),
        ("--name b --initial-cluster a=http://a:1", "initial_cluster", ("a:1",)),
        ("--heartbeat-interval 1000 --election-timeout 5000", "timing", Timing(0.1, 10, 50)),
        ("--heartbeat-interval 50", "timing", Timing(0.05, 1, 20)),
        ("--quota-backend-bytes 0", "quota_bytes", 2 << 30),
        ("--quota-backend-bytes -1", "quota_bytes", 0),
        ("--auto-compaction-retention 0", "history", "until-compact"),
        ("--auto-compaction-retention 8", "history", "8h"),
        ("--auto-compaction-retention 1h30m", "history", "1h30m"),
        ("--auto-compaction-mode revision --auto-compaction-retention 1000", "history", "1000rev"),
        ("--experimental-watch-progress-notify-interval=5s", "watch_progress_seconds", 5.0),
        ("--auto-compaction-mode revision --auto-compaction-retention 5m", "history", "300000000000rev"),
        ("--auto-compaction-retention 500ms", "history", "1s"),
        ("--quota-backend-bytes 0x10", "quota_bytes", 16),
        ("--quota-backend-bytes 010", "quota_bytes", 8),
        ("--max-txn-ops 1024", "max_txn_ops", 1024),
        ("--max-txn-ops 64", "max_txn_ops", 128),
        ("--max-txn-ops 100000", "max_txn_ops", 20_000),
        ("--max-request-bytes 52428800", "max_request_bytes", 32 << 20),
        ("--auth-token-ttl 0", "auth_token_ttl_seconds", 300),
        ("--auth-token-ttl 7 --auth-token simple", "auth_token_ttl_seconds", 7),
        ("--auth-token-ttl 7 --auth-token jwt,priv-key=k", "auth_token_ttl_seconds", 300),
        ("--auth-token jwt,priv-key=k,sign-method=RS256,ttl=10m", "auth_token_ttl_seconds", 600),
        ("-v --snapshot=7 --log-output stderr --name a", "name", "a"),
        (f"{PEERS} --peer-client-cert-file c --peer-client-key-file k", "peer_cert_file", Path("c")),
        ("--listen-client-urls unix:///run/a,http://a:1 --advertise-client-urls unix:///run/a", "kv_address", "a:1"),
        ("--listen-client-urls unix://clients:0", "kv_address", "localhost:2380"),
        ("--bcrypt-cost 12", "bcrypt_cost", 12),
        ("--bcrypt-cost 4", "bcrypt_cost", 10),
        ("--bcrypt-cost 32", "bcrypt_cost", 10),
        ("--log-level warn", "log_level", "warning"),
        ("--log-format console", "log_format", "text"),
        (f"{CLIENTS} --client-cert-auth", "cert_users", True),
        (f"{CLIENTS} --client-cert-auth=false", "cert_users", False),
        (f"{CLIENTS} --auto-tls", "auto_tls", False),
        (f"{CLIENTS} --client-cert-allowed-hostname x", "client_allowed_names", ("HOST=x",)),
        (f"{PEERS} --peer-cert-allowed-cn x,y", "peer_allowed_names", ("CN=x", "CN=y")),
    ],
)
def test_flag_is_translated(line: str, attribute: str, value: Any) -> None:
    assert getattr(settings(line), attribute) == value


@pytest.mark.parametrize(
    ("line", "cause"),
    [
        ("--data-directory x", 'no flag --data-directory: did you mean "data-dir"?'),
        ("--name", "--name needs a value"),
        ("--auto-tls false", "'false' is not a flag"),
        ("--auto-tls=maybe", "expected true or false"),
        ("grpc-proxy start", "gateway and grpc-proxy subcommands are not supported"),
        ("--discovery-srv x", "can't start a new member"),
        ("--peer-crl-file x", "revocation lists are not checked"),
        ("--auth-token jwt,pub-key=k", "that another program has signed"),
        ("--auth-token jwt,priv-key", "unknown form"),
        ("--auth-token jwt,priv-key=k,ttl=x", "--auth-token 'x' is not a duration"),
        ("--auth-token=", "turns logins off"),
        ("--experimental-auto-tls", "no flag --experimental-auto-tls"),
        (f"{PEERS} --peer-cert-allowed-cn ,", "empty names literally"),
        (f"{CLIENTS} --client-cert-allowed-hostname 'a, b'", "spaces around a name"),
        ("--listen-client-http-urls http://localhost:2379", "each needs its own address"),
        ("--force-new-cluster", "meteora recover"),
        ("--listen-peer-urls unix://a:0", "--listen-peer-urls 'unix://a:0' is not a node's URL"),
        ("--listen-client-urls https://a:1", "needs --cert-file"),
        ("--initial-cluster a=b:1", "--initial-cluster 'b:1' is not a node's URL"),
        ("--heartbeat-interval 1s", "expected a whole number"),
        ("--heartbeat-interval 500", "--election-timeout is 1 s, less than 5 heartbeats of 0.5 s"),
        ("--auto-compaction-retention 1x", "--auto-compaction-retention '1x' is not a duration"),
        ("--max-request-bytes 0", "--max-request-bytes: '0' is not a number of bytes"),
        (f"--data-dir {__file__}", "--data-dir: "),
    ],
)
def test_wrong_or_refused_flag_is_one_clear_line(run: Run, line: str, cause: str) -> None:
    status, _, err = run("etcd", *shlex.split(line))
    assert (status, err.count("\n")) == (2, 1)
    assert cause in err


def test_ignored_flags_are_named_in_one_line() -> None:
    assert warnings("--snapshot-count=1 --experimental-initial-corrupt-check --proxy off") == [
        "these etcd flags have no effect in Meteora: --snapshot-count, --initial-corrupt-check, --proxy"
    ]


@pytest.mark.parametrize(
    ("line", "difference"),
    [
        ("--auth-token jwt,priv-key=k", "issues its own tokens"),
        ("--wal-dir /x", "keeps its log in --data-dir"),
        ("--max-txn-ops 20001", "--max-txn-ops is capped at 20000"),
        ("--max-request-bytes 52428800", "--max-request-bytes is capped at 33554432"),
    ],
)
def test_flag_with_another_effect_is_warned_of(line: str, difference: str) -> None:
    (warning,) = warnings(line)
    assert difference in warning


@pytest.mark.parametrize("data", ["member/snap", "member/store/identity", "identity"])
def test_member_with_data_ignores_discovery(tmp_path: Path, data: str) -> None:
    (tmp_path / data).parent.mkdir(parents=True, exist_ok=True)
    (tmp_path / data).touch()
    config = settings(f"--data-dir {tmp_path} --discovery-srv example.org --initial-cluster-state new")
    assert config.initial_cluster_state == "existing"


@pytest.mark.parametrize(
    ("text", "line"),
    [
        ("name:\ta\t# comment\n", "--name a"),
        ('{\n\t"name": "a\\/b",\n\t"data-dir":\t"d"\n}', "--name a/b --data-dir d"),
        ("---\nname: a\n---\n", "--name a"),
        ("name: a\n---\nname: b\n", "--name a"),
        ("quota-backend-bytes: 8e9", "--quota-backend-bytes 8000000000"),
        ("watch-progress-notify-interval: 5e9", "--watch-progress-notify-interval 5s"),
        ("enable-grpc-gateway: n", "--enable-grpc-gateway=false"),
        ("name: 12:30", "--name 12:30"),
        ("name: 2026-13-45", "--name 2026-13-45"),
        ("name: =", "--name ="),
        ("# nothing", ""),
    ],
)
def test_file_is_read_as_go_reads_it(file: Path, text: str, line: str) -> None:
    file.write_text(text)
    assert settings(f"--config-file {file}") == settings(line)


def test_later_document_of_a_file_is_warned_of(file: Path) -> None:
    file.write_text("name: a\n---\nname: b\n")
    assert warnings(f"--config-file {file}") == [
        f"{file} has several documents: as in etcd, only the first one is used"
    ]


def test_certificate_without_an_https_url_is_warned_of() -> None:
    assert warnings("--cert-file c") == [
        "these flags have no effect, as in etcd: --cert-file (none of the URLs it applies to uses https)"
    ]


def test_stale_peer_url_does_not_turn_tls_off() -> None:
    assert settings(f"{PEERS} --initial-advertise-peer-urls http://a:2").peer_url.is_tls


def test_members_with_another_scheme_are_warned_of() -> None:
    assert warnings("--name a --initial-cluster a=http://a:1,b=https://b:1") == [
        "the peer URLs mix http and https: this node reaches only members with its own scheme"
    ]


def test_each_flag_in_the_help_of_etcd_is_known() -> None:
    usage = subprocess.run([program("etcd"), "--help"], capture_output=True, text=True, check=False)
    flags = re.findall(
        r"^  --(?:experimental-)?([a-z0-9-]+) ?('true'|'false')?", usage.stdout + usage.stderr, re.MULTILINE
    )
    assert {flag for flag, _ in flags} <= FLAGS
    assert {flag for flag, truth in flags if truth} <= SWITCHES


def test_variables_from_a_file_of_windows_count(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("\ufeffETCD_NAME", "a\r")
    monkeypatch.setenv("ETCD_EXPERIMENTAL_WATCH_PROGRESS_NOTIFY_INTERVAL", "5s\r")
    monkeypatch.setenv("ETCD_WAL_DIR", "\r")
    assert (settings().name, settings().watch_progress_seconds) == ("a", 5.0)


def test_variable_and_flag_for_one_setting_are_refused(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("ETCD_NAME", "a")
    assert "ETCD_NAME and --name are both set" in run("etcd", "--name", "b").err


def test_unknown_variable_is_warned_of(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("ETCD_CERT_FIL", "c")
    assert warnings() == ["unrecognized etcd environment variables: ETCD_CERT_FIL"]


def test_meteoras_variables_rank_between_flags_and_defaults(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("METEORA_DATA_DIRECTORY", "/x")
    assert (settings().data_directory, settings("--data-dir /y").data_directory) == (Path("/x"), Path("/y"))


def test_start_warns_of_variables_for_etcds_server(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("ETCD_CERT_FILE", "ETCD_ENDPOINTS", "ETCDCTL_API"):
        monkeypatch.setenv(name, "x")
    assert run("config", "check").err.endswith("so these have no effect: ETCD_CERT_FILE\n")


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_file_equals_the_same_flags(file: Path, encoding: str) -> None:
    file.write_text(FILE, encoding, newline="\r\n")
    tls = f"{CLIENTS} {PEERS} --client-cert-auth --peer-client-cert-auth".replace("cert-file=c", "cert-file='C:\\c'")
    others = "--name büro --quota-backend-bytes 8589934592 --watch-progress-notify-interval 5s"
    assert settings(f"--config-file {file}") == settings(f"{tls} {others} --peer-cert-allowed-cn one,two")


def test_file_replaces_flags_and_variables(file: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    file.write_text("nmae: a")
    monkeypatch.setenv("ETCD_CONFIG_FILE", str(file))
    monkeypatch.setenv("ETCD_NAME", "b")
    assert settings("--data-dir x").data_directory == Path("default.etcd")
    assert warnings("--data-dir x") == [
        f"{file} has unrecognized keys: nmae",
        f"ignored, because {file} replaces them: --data-dir, ETCD_NAME",
    ]


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("name: a\n\tdata-dir: b", ":2: invalid YAML"),
        ("name: !!timestamp 2026-13-45", "invalid YAML"),
        ("name: !!python/name:os.getcwd", "invalid YAML"),
        ("- " * 30_000, "invalid YAML"),
        ("ETCD_NAME=a", "is not a mapping"),
        ("name: {a: b}", "name has nested settings"),
        ('data-dir: "\\0"', "contains a NUL"),
        ("client-cert-auth: true", "it belongs in client-transport-security"),
        ("auto-tls: true\nclient-transport-security: {auto-tls: false}", "auto-tls has no effect there"),
        ("peer-skip-client-san-verification: true", "it belongs in peer-transport-security, as skip-client-san"),
        ("allowed-cn: [a]", "it belongs in client-transport-security or peer-"),
        ("client-transport-security: {tls-min-version: TLS1.3}", "it belongs in the top level"),
        ("peer-transport-security: {peer-cert-allowed-cn: a}", "peer-transport-security, as allowed-cn"),
        ("client-transport-security: {crl-file: x}", "revocation lists are not checked"),
        ("peer-transport-security: {client-cert-file: x}", "one peer certificate"),
        ("peer-transport-security: {allowed-cn: ['Acme,Inc']}", "one with a comma"),
        ("peer-transport-security: {allowed-cn: ['']}", "an empty name"),
        ("client-transport-security: {auto-tls: no, Auto-TLS: yes}", "twice"),
        ("discovery-config: {token: a, Client: {endpoints: [b]}}", "discovery is not supported"),
        ("ClientTLSInfo: {CRLFile: x}", "ClientTLSInfo is not supported"),
        ("peertlsinfo: {AllowedCN: x}", "documented key peer-transport-security"),
        ("HostWhitelist: {a: {}}", "documented key host-whitelist"),
        ("ListenClientUrls: [{Scheme: https, Host: 'a:1'}]", "documented key listen-client-urls"),
        ("auth-token: ''", "turns logins off"),
        ("election-timeout: soon", "expected a whole number"),
    ],
    ids=lambda text: text[:20],
)
def test_wrong_file_is_named_with_the_cause(run: Run, file: Path, text: str, cause: str) -> None:
    file.write_text(text)
    status, _, err = run("etcd", "--config-file", str(file))
    assert status == 2
    assert str(file) in err
    assert cause in err


def test_file_with_gos_zero_values_asks_for_nothing(file: Path) -> None:
    file.write_text(
        "ClientTLSInfo: {CRLFile: '', CipherSuites: null, MinVersion: 0}\nPeerAutoTLS: false\n"
        "HostWhitelist: {'*': {}}\nclient-transport-security: {skip-client-san-verification: true}\n"
        "discovery-config: {token: '', client: {endpoints: null, secure: {insecure-transport: true}}}\nauth-token:"
    )
    assert (settings(f"--config-file {file}"), warnings(f"--config-file {file}")) == (settings(), [])


def test_variable_counts_only_as_etcd_spells_it(monkeypatch: pytest.MonkeyPatch) -> None:
    names = ("ETCD_EXPERIMENTAL_LISTEN_CLIENT_URLS", "ETCD_LISTEN-CLIENT-URLS")
    for name in names:
        monkeypatch.setenv(name, "http://0.0.0.0:1")
    assert warnings() == [f"unrecognized etcd environment variables: {', '.join(names)}"]


def test_version_is_etcds_and_names_meteora(run: Run) -> None:
    assert re.fullmatch(r"etcd Version: 3\.\d+\.\d+\n.*Meteora.*\n", run("etcd", "-version").out.decode())


def test_help_lists_each_flag(run: Run) -> None:
    status, out, _ = run("etcd", "--help")
    assert (status, set(re.findall(r"^  --([a-z0-9-]+)", out.decode(), re.MULTILINE))) == (0, {*FLAGS, "version"})


def test_help_does_not_call_the_directory_of_the_log_ignored(run: Run) -> None:
    _, out, _ = run("etcd", "--help")
    honoured, _ = out.decode().split("\nIgnored")
    assert "  --wal-dir\n" in honoured


def test_link_named_etcd_runs_a_node(tmp_path: Path, free_port: Callable[[], int]) -> None:
    link = tmp_path / "etcd"
    link.symlink_to(Path(sys.executable).with_name("meteora"))
    urls = [f"-listen-{side}-urls=http://127.0.0.1:{free_port()}" for side in ("client", "peer")]
    with subprocess.Popen([link, *urls], cwd=tmp_path, stderr=subprocess.PIPE, text=True) as node:
        try:
            assert "Meteora" in next(line for line in node.stderr or () if "ready to serve client requests" in line)
            assert Path(f"/proc/{node.pid}/cmdline").read_text().rstrip("\x00").split("\x00") == ["etcd", *urls]
        finally:
            node.send_signal(signal.SIGTERM)
            node.communicate()
    assert node.returncode == 0
    assert (tmp_path / "default.etcd" / "member/store/identity").exists()
