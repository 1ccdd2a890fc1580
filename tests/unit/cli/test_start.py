"""The options of `meteora start`, up to the settings of a node. Tests with processes cover their effects."""

import re
from dataclasses import fields
from pathlib import Path
from typing import Any

import click
import pytest

from meteora.cli.start import start
from meteora.config import NodeConfig
from tests.unit.cli.conftest import Run

OPTIONS: list[tuple[list[str], str, str, str, Any]] = [
    (["-i", "--id"], "METEORA_ID", "7", "node_id", 7),
    (["-a", "--address"], "METEORA_ADDRESS", "10.0.0.1", "address", "10.0.0.1"),
    (["-r", "--raft-port"], "METEORA_RAFT_PORT", "7001", "raft_port", 7001),
    (["-k", "--kv-port"], "METEORA_KV_PORT", "5001", "kv_port", 5001),
    (["--etcd-port"], "METEORA_ETCD_PORT", "2379", "etcd_port", 2379),
    (["--cors"], "METEORA_CORS", "https://a.example,*", "cors", ("https://a.example", "*")),
    (["-d", "--data-directory"], "METEORA_DATA_DIRECTORY", "d", "data_directory", Path("d")),
    (["-p", "--peer-raft-address"], "METEORA_PEER_RAFT_ADDRESS", "a:7001", "peer_raft_address", "a:7001"),
    (["--initial-cluster"], "METEORA_INITIAL_CLUSTER", "a:1,b:2", "initial_cluster", ("a:1", "b:2")),
    (["--metrics-address"], "METEORA_METRICS_ADDRESS", "a:9000", "metrics_address", "a:9000"),
    (["--advertise-address"], "METEORA_ADVERTISE_ADDRESS", "a", "advertise_address", "a"),
    (["--max-request-bytes"], "METEORA_MAX_REQUEST_BYTES", "10", "max_request_bytes", 10),
    (["--max-txn-ops"], "METEORA_MAX_TXN_OPS", "1024", "max_txn_ops", 1024),
    (["--quota-bytes"], "METEORA_QUOTA_BYTES", "0", "quota_bytes", 0),
    (["--history"], "METEORA_HISTORY", "24h", "history", "24h"),
    (["--min-free-bytes"], "METEORA_MIN_FREE_BYTES", "10", "min_free_bytes", 10),
    (["--max-connections"], "METEORA_MAX_CONNECTIONS", "7", "max_connections", 7),
    (["--max-concurrent-requests"], "METEORA_MAX_CONCURRENT_REQUESTS", "7", "max_concurrent_requests", 7),
    (["--max-buffered-bytes"], "METEORA_MAX_BUFFERED_BYTES", "10000000", "max_buffered_bytes", 10_000_000),
    (["--snapshot-catchup-entries"], "METEORA_SNAPSHOT_CATCHUP_ENTRIES", "7", "snapshot_catchup_entries", 7),
    (["--request-timeout-seconds"], "METEORA_REQUEST_TIMEOUT_SECONDS", "0.5", "request_timeout_seconds", 0.5),
    (["--auth-token-ttl-seconds"], "METEORA_AUTH_TOKEN_TTL_SECONDS", "60", "auth_token_ttl_seconds", 60.0),
    (["--watch-progress-seconds"], "METEORA_WATCH_PROGRESS_SECONDS", "5", "watch_progress_seconds", 5.0),
    (["--cert-file"], "METEORA_CERT_FILE", "f", "cert_file", Path("f")),
    (["--key-file"], "METEORA_KEY_FILE", "f", "key_file", Path("f")),
    (["--trusted-ca-file"], "METEORA_TRUSTED_CA_FILE", "f", "trusted_ca_file", Path("f")),
    (["--peer-cert-file"], "METEORA_PEER_CERT_FILE", "f", "peer_cert_file", Path("f")),
    (["--peer-key-file"], "METEORA_PEER_KEY_FILE", "f", "peer_key_file", Path("f")),
    (["--peer-trusted-ca-file"], "METEORA_PEER_TRUSTED_CA_FILE", "f", "peer_trusted_ca_file", Path("f")),
    (["--peer-allowed-names"], "METEORA_PEER_ALLOWED_NAMES", "a, b,,a", "peer_allowed_names", ("a", "b")),
    (["--name"], "METEORA_NAME", "infra 1", "name", "infra 1"),
    (["--initial-cluster-state"], "METEORA_INITIAL_CLUSTER_STATE", "new", "initial_cluster_state", "new"),
    (["--listen-client-urls"], "METEORA_LISTEN_CLIENT_URLS", "http://a:1", "listen_client_urls", ("http://a:1",)),
    (["--listen-client-http-urls"], "METEORA_LISTEN_CLIENT_HTTP_URLS", "u", "listen_client_http_urls", ("u",)),
    (["--peer-host-check"], "METEORA_PEER_HOST_CHECK", "both", "peer_host_check", "both"),
    (["--listen-peer-urls"], "METEORA_LISTEN_PEER_URLS", "http://a:1", "listen_peer_urls", ("http://a:1",)),
    (["--listen-metrics-urls"], "METEORA_LISTEN_METRICS_URLS", "http://a:1", "listen_metrics_urls", ("http://a:1",)),
    (["--advertise-client-urls"], "METEORA_ADVERTISE_CLIENT_URLS", "u", "advertise_client_urls", ("u",)),
    (["--advertise-peer-url"], "METEORA_ADVERTISE_PEER_URL", "http://a:1", "advertise_peer_url", "http://a:1"),
    (["--heartbeat-seconds"], "METEORA_HEARTBEAT_SECONDS", "0.25", "heartbeat_seconds", 0.25),
    (["--election-timeout-seconds"], "METEORA_ELECTION_TIMEOUT_SECONDS", "5", "election_timeout_seconds", 5.0),
    (["--client-allowed-names"], "METEORA_CLIENT_ALLOWED_NAMES", "a,b", "client_allowed_names", ("a", "b")),
    (["--tls-min-version"], "METEORA_TLS_MIN_VERSION", "TLS1.3", "tls_min_version", "TLS1.3"),
    (["--tls-max-version"], "METEORA_TLS_MAX_VERSION", "TLS1.2", "tls_max_version", "TLS1.2"),
    (["--cipher-suites"], "METEORA_CIPHER_SUITES", "a,b", "cipher_suites", ("a", "b")),
    (["--bcrypt-cost"], "METEORA_BCRYPT_COST", "12", "bcrypt_cost", 12),
    (["--rpc-server"], "METEORA_RPC_SERVER", "grpcio", "rpc_server", "grpcio"),
    (["--log-format"], "METEORA_LOG_FORMAT", "json", "log_format", "json"),
    (["--log-level"], "METEORA_LOG_LEVEL", "debug", "log_level", "debug"),
    (["--audit-log"], "METEORA_AUDIT_LOG", "audit.jsonl", "audit_log", Path("audit.jsonl")),
]
FLAGS = [
    (["-l", "--enable-auto-leaving"], "METEORA_ENABLE_AUTO_LEAVING", "enable_auto_leaving"),
    (["--learner"], "METEORA_LEARNER", "learner"),
    (["--auto-replace"], "METEORA_AUTO_REPLACE", "auto_replace"),
    (["--no-forward"], "METEORA_NO_FORWARD", "no_forward"),
    (["--no-http-api"], "METEORA_NO_HTTP_API", "no_http_api"),
    (["--lease-reads"], "METEORA_LEASE_READS", "lease_reads"),
    (["--client-cert-auth"], "METEORA_CLIENT_CERT_AUTH", "client_cert_auth"),
    (["--cert-users"], "METEORA_CERT_USERS", "cert_users"),
    (["--etcd-metrics"], "METEORA_ETCD_METRICS", "etcd_metrics"),
    (["--etcd-snapshots"], "METEORA_ETCD_SNAPSHOTS", "etcd_snapshots"),
    (["--auto-tls"], "METEORA_AUTO_TLS", "auto_tls"),
    (["--peer-client-cert-auth"], "METEORA_PEER_CLIENT_CERT_AUTH", "peer_client_cert_auth"),
    (["--peer-auto-tls"], "METEORA_PEER_AUTO_TLS", "peer_auto_tls"),
]

NOT_OPTIONS = {"has_etcd_flags", "etcd_log_directory", "bound_client_port", "peer_routes", "tick_seconds"}
NOT_OPTIONS |= {"cluster_token", "etcd_default_directories", "log_files", "peer_source_host"}
"""Settings that users have not been promised."""


@pytest.fixture(autouse=True)
def empty_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """An option checks the file at its path, so the paths above must not exist."""
    monkeypatch.chdir(tmp_path)


def settings(*arguments: str) -> NodeConfig:
    return NodeConfig(**start.make_context("start", list(arguments)).params)


def test_without_options_a_node_has_the_default_settings() -> None:
    assert settings() == NodeConfig()


@pytest.mark.parametrize(
    ("name", "text", "field", "value"),
    [(name, text, field, value) for names, _, text, field, value in OPTIONS for name in names],
)
def test_an_option_sets_its_setting_and_no_other(name: str, text: str, field: str, value: object) -> None:
    assert settings(name, text) == NodeConfig(**{field: value})


@pytest.mark.parametrize(("variable", "text", "field", "value"), [option[1:] for option in OPTIONS])
def test_a_variable_sets_its_setting_and_no_other(
    variable: str, text: str, field: str, value: object, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv(variable, text)
    assert settings() == NodeConfig(**{field: value})


@pytest.mark.parametrize(("name", "field"), [(name, field) for names, _, field in FLAGS for name in names])
def test_a_flag_sets_its_setting(name: str, field: str) -> None:
    assert settings(name) == NodeConfig(**{field: True})


@pytest.mark.parametrize(("variable", "field"), [flag[1:] for flag in FLAGS])
@pytest.mark.parametrize(("text", "value"), [("true", True), ("1", True), ("false", False), ("0", False)])
def test_a_variable_sets_its_flag(
    variable: str, field: str, text: str, value: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv(variable, text)
    assert settings() == NodeConfig(**{field: value})


@pytest.mark.parametrize("variable", [flag[1] for flag in FLAGS])
def test_a_variable_of_a_flag_that_is_neither_true_nor_false_is_named(
    run: Run, variable: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv(variable, "maybe")
    assert run("start") == (
        2,
        b"",
        f"meteora: error: Invalid value for {variable}: 'maybe' is neither true nor false."
        " (see `meteora start --help`)\n",
    )


def test_a_bad_value_of_a_variable_names_the_variable(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("METEORA_RAFT_PORT", "http")
    assert "Invalid value for METEORA_RAFT_PORT: 'http' is not a port" in run("start").err


def test_an_option_wins_over_its_variable(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("METEORA_ID", "7")
    assert settings("-i", "8").node_id == 8


def test_an_empty_variable_is_none(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("METEORA_PEER_RAFT_ADDRESS", "")
    assert settings() == NodeConfig()


def test_every_setting_has_an_option_and_is_tested_here() -> None:
    tested = {option[3] for option in OPTIONS} | {flag[2] for flag in FLAGS}
    assert {field.name for field in fields(NodeConfig)} - NOT_OPTIONS == tested
    assert {each.name for each in start.params} == {*tested, "config"}


@pytest.mark.parametrize(
    ("arguments", "named"),
    [
        (["-i", "0"], "'0' is not a node id"),
        (["-i", "-1"], "'-1' is not a node id"),
        (["-i", "one"], "'one' is not a node id"),
        (["-i", "18446744073709551616"], "is not a node id"),
        (["-r", "0"], "'0' is not a port"),
        (["-r", "65536"], "'65536' is not a port"),
        (["-k", "http"], "'http' is not a port"),
        (["-r", "5000"], "--raft-port and --kv-port are both 5000"),
        (["-p", "nonsense"], "--peer-raft-address 'nonsense' is not an address"),
        (["-p", "::1:7000"], "--peer-raft-address '::1:7000' is not an address"),
        (["-p", "0.0.0.0:7000"], "own Raft address"),
        (["--initial-cluster", "a:7000,b"], "--initial-cluster 'b' is not an address"),
        (["--initial-cluster", "a:7000", "-p", "b:7000"], "leave one of them out"),
        (["--auto-replace"], "--auto-replace needs --initial-cluster or -p"),
        (["-a", "0.0.0.0:5000"], "--address '0.0.0.0:5000' is not a host"),
        (["--advertise-address", "a:5000"], "--advertise-address 'a:5000' is not a host"),
        (["--name", "a\nb"], "is not a name"),
        (["--listen-peer-urls", "unix://a:1"], "--listen-peer-urls 'unix://a:1' is not a node's URL"),
        (["--listen-client-urls", "https://a:1"], "https://a:1 needs --cert-file"),
        (["--listen-metrics-urls", "https://a:1"], "https://a:1 needs --cert-file"),
        (["--advertise-peer-url", "https://a:1"], "https://a:1 needs --peer-cert-file"),
        (["--listen-client-urls", "http://a:1", "--auto-tls"], "http://a:1 would be plain text"),
        (["--listen-peer-urls", "http://a:1", "--peer-auto-tls"], "http://a:1 would be plain text"),
        (["--listen-peer-urls", "http://a:0"], "port 0 can't be advertised"),
        (["--listen-peer-urls", "http://a:1", "--listen-client-urls", "http://a:1"], "two listen URLs use a:1"),
        (["--heartbeat-seconds", "0.3", "--election-timeout-seconds", "1"], "less than 5 heartbeats"),
        (["--heartbeat-seconds", "6"], "at most 50"),
        (["--election-timeout-seconds", "5", "--lease-reads"], "--lease-reads needs the default"),
        (["--client-allowed-names", "a"], "needs --trusted-ca-file"),
        (["--max-request-bytes", "0"], "'0' is not a number of bytes"),
        (["--max-request-bytes", "33554433"], "expected a number from 1 to 33554432 (32 MiB, "),
        (["--request-timeout-seconds", "0"], "'0' is not a number of seconds"),
        (["--rpc-server", "other"], "'other' is not one of"),
        (["--log-format", "xml"], "'xml' is not one of"),
        (["--log-level", "loud"], "'loud' is not one of"),
        (["-d", __file__], "is a file"),
        (["--cert-file", __file__], "--cert-file is given without --key-file"),
        (["--cert-file", "/tmp"], "is a directory"),
        (["--nonsense"], "--nonsense"),
        (["more"], "more"),
    ],
)
def test_bad_input_is_one_clear_line_and_a_usage_error(run: Run, arguments: list[str], named: str) -> None:
    status, out, err = run("start", *arguments)
    assert (status, out) == (2, b"")
    assert err.startswith("meteora: error: ")
    assert err.count("\n") == 1
    assert named in err


def test_a_bad_variable_is_one_clear_line_and_a_usage_error(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("METEORA_RAFT_PORT", "http")
    status, _, err = run("start")
    assert (status, err.count("\n")) == (2, 1)
    assert "'http' is not a port" in err


def test_help_puts_each_current_setting_in_a_group() -> None:
    others = start.get_help(click.Context(start, help_option_names=["-h", "--help"])).partition("\nOther options:")[2]
    assert re.findall(r"^  (?:-\w, )?(--\S+)", others, re.MULTILINE) == ["--rpc-server", "--help"]
