"""Validation of node addresses and of combinations of settings.

The checks run after the options have been parsed, and do no I/O.
"""

import re
from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Final

from meteora.addresses import (
    MAX_CLIENT_URLS,
    Address,
    Url,
    ensure_member_name,
    is_ipv6,
    is_wildcard,
    parse_address,
    parse_client_url,
    parse_url,
)
from meteora.config import NodeConfig
from meteora.errors import ConfigurationError
from meteora.retention import parse_retention

_ORIGIN: Final = re.compile(r"[a-z][a-z0-9+.-]*://[^/?#\s]+", re.IGNORECASE)
"""A web origin as browsers send it, without a path."""

_LOOPBACK_HOSTS: Final = frozenset({"localhost", "127.0.0.1", "::1"})


MIN_HEARTBEAT_SECONDS: Final = 0.001
MAX_ELECTION_SECONDS: Final = 50.0
MIN_HEARTBEATS_PER_ELECTION: Final = 5
"""Limits on the Raft timers, matching etcd's."""


def checked(config: NodeConfig) -> NodeConfig:
    """Validate the settings and return them with normalized hosts and addresses. URLs are left unchanged.

    Raise `ConfigurationError` at the first problem.
    """
    for step in _STEPS:
        config = step(config)
    return config


def problems_of(config: NodeConfig) -> list[str]:
    """Return one error message for each validation step that fails."""
    problems: list[str] = []
    for step in _STEPS:
        try:
            config = step(config)
        except ConfigurationError as error:
            problems.append(str(error))
    return problems


def _with_address(config: NodeConfig) -> NodeConfig:
    return replace(config, address=_host("--address", config.address))


def _with_advertise_address(config: NodeConfig) -> NodeConfig:
    host = config.advertise_address
    return config if host is None else replace(config, advertise_address=_host("--advertise-address", host))


def _with_peer(config: NodeConfig) -> NodeConfig:
    peer = config.peer_raft_address
    return config if peer is None else replace(config, peer_raft_address=str(_address("--peer-raft-address", peer)))


def _with_initial_cluster(config: NodeConfig) -> NodeConfig:
    # Deduplicate different spellings of the same address.
    addresses = tuple(dict.fromkeys(str(_address("--initial-cluster", each)) for each in config.initial_cluster))
    if config.peer_raft_address is not None and addresses:
        raise ConfigurationError(
            "--peer-raft-address joins an existing cluster, --initial-cluster forms a new one: leave one of them out"
        )
    if config.auto_replace and config.peer_raft_address is None and not addresses:
        raise ConfigurationError(
            "--auto-replace needs --initial-cluster or -p: a node that has lost its data would not know its cluster"
        )
    return replace(config, initial_cluster=addresses)


def _with_name(config: NodeConfig) -> NodeConfig:
    try:
        ensure_member_name(config.name or "")
    except ConfigurationError as error:
        raise ConfigurationError(f"--name {error}") from None
    if config.name == "":
        raise ConfigurationError("--name is empty: specify a name, or omit the option")
    return config


def _with_urls(config: NodeConfig) -> NodeConfig:
    peer = () if config.advertise_peer_url is None else (config.advertise_peer_url,)
    _urls("--advertise-client-urls", config.advertise_client_urls)
    if len(config.advertise_client_urls) > MAX_CLIENT_URLS:
        raise ConfigurationError(f"--advertise-client-urls has more than {MAX_CLIENT_URLS} URLs")
    if config.listen_client_urls and config.etcd_port is not None:
        raise ConfigurationError("--etcd-port has no effect with --listen-client-urls: add a URL with that port")
    clients = _urls("--listen-client-urls", config.listen_client_urls)
    metrics = _urls("--listen-metrics-urls", config.listen_metrics_urls)
    http = _urls("--listen-client-http-urls", config.listen_client_http_urls)
    peers = _urls("--listen-peer-urls", config.listen_peer_urls, partial(parse_url, min_port=0))
    _check_schemes([*clients, *http, *metrics], "--", has_tls=config.has_client_tls, is_all=bool(clients))
    advertised = _urls("--advertise-peer-url", peer, parse_url)
    _check_schemes([*peers, *advertised], "--peer-", has_tls=config.has_peer_tls, is_all=bool(peers))
    # Under `meteora etcd`, a node that listens on port 0 advertises the port assigned by the OS.
    gets_port = config.has_etcd_flags and not all(url.address.is_unix for url in clients)
    lacks_port = any(not url.address.port for url in config.client_urls) or config.kv_address.endswith(":0")
    if (lacks_port and not gets_port) or (peers and not config.peer_url.address.port):
        raise ConfigurationError("port 0 can't be advertised: set --advertise-client-urls or --advertise-peer-url")
    addresses = [url.address for url in (*clients, *http, *metrics, *peers) if url.address.port]
    if twice := [address for address in addresses if addresses.count(address) > 1]:
        raise ConfigurationError(f"two listen URLs use {twice[0]}: each needs its own address")
    return config


def _urls(option: str, texts: Iterable[str], parse: Callable[[str], Url] = parse_client_url) -> list[Url]:
    try:
        return list(dict.fromkeys(map(parse, texts)))
    except ConfigurationError as error:
        raise ConfigurationError(f"{option} {error}") from None


def _check_schemes(urls: Sequence[Url], prefix: str, *, has_tls: bool, is_all: bool) -> None:
    """Check that the URL schemes match the TLS settings.

    `is_all` means that the URLs replace the service's default port, so one must use TLS if there is a certificate.
    """
    secure = [url for url in urls if url.is_tls]
    if secure and not has_tls:
        raise ConfigurationError(f"{secure[0]} needs {prefix}cert-file and {prefix}key-file, or {prefix}auto-tls")
    if has_tls and is_all and not secure:
        raise ConfigurationError(
            f"{urls[0]} would be plain text, despite {prefix}cert-file or {prefix}auto-tls: use https"
        )


def _with_timers(config: NodeConfig) -> NodeConfig:
    heartbeat = config.heartbeat_seconds or config.tick_seconds
    election = config.election_timeout_seconds or 10 * heartbeat
    if heartbeat < MIN_HEARTBEAT_SECONDS or election > MAX_ELECTION_SECONDS:
        raise ConfigurationError(
            f"--heartbeat-seconds must be at least {MIN_HEARTBEAT_SECONDS:g} s, and --election-timeout-seconds at most "
            f"{MAX_ELECTION_SECONDS:g} s"
        )
    if round(election / heartbeat, 6) < MIN_HEARTBEATS_PER_ELECTION:
        raise ConfigurationError(
            f"--election-timeout-seconds is {election:g} s, less than {MIN_HEARTBEATS_PER_ELECTION} heartbeats of "
            f"{heartbeat:g} s"
        )
    if config.lease_reads and config.timing != NodeConfig(tick_seconds=config.tick_seconds).timing:
        raise ConfigurationError(
            "--lease-reads needs the default heartbeat and election timeout: reads could be stale if members used "
            "different values"
        )
    return config


def _with_own_ports(config: NodeConfig) -> NodeConfig:
    if config.listen_client_urls or config.listen_peer_urls:
        return config
    if config.raft_port == config.kv_port:
        raise _same_port("--raft-port and --kv-port are both", config.raft_port)
    if config.etcd_port in (config.raft_port, config.kv_port):
        option = "--kv-port" if config.etcd_port == config.kv_port else "--raft-port"
        raise _same_port(f"--etcd-port and {option} are both", config.etcd_port)
    return config


def _with_origins(config: NodeConfig) -> NodeConfig:
    for origin in config.cors:
        if origin != "*" and not _ORIGIN.fullmatch(origin):
            raise ConfigurationError(
                f"--cors {origin!r} is not an origin: expected https://HOST, https://HOST:PORT or *"
            )
    return config


def _with_metrics_address(config: NodeConfig) -> NodeConfig:
    if config.metrics_address is None:
        return config
    address = _address("--metrics-address", config.metrics_address)
    for option, port in (("--kv-port", config.kv_port), ("--raft-port", config.raft_port)):
        if address.port == port and not (config.listen_client_urls or config.listen_peer_urls):
            raise _same_port(f"--metrics-address and {option} both have", port)
    return replace(config, metrics_address=str(address))


def _same_port(what: str, port: int | None) -> ConfigurationError:
    return ConfigurationError(f"{what} {port}: each service needs a port of its own")


def _host(option: str, text: str) -> str:
    host = f"[{text}]" if is_ipv6(text) else text
    try:
        # Validate the host by parsing it with a dummy port.
        return str(parse_address(f"{host}:1")).removesuffix(":1")
    except ConfigurationError:
        raise ConfigurationError(
            f"{option} {text!r} is not a host: expected a name or an IP address, without a port"
        ) from None


def _address(option: str, text: str) -> Address:
    try:
        return parse_address(text)
    except ConfigurationError as error:
        raise ConfigurationError(f"{option} {error}") from None


def _with_another_peer(config: NodeConfig) -> NodeConfig:
    if config.peer_raft_address is None:
        return config
    try:
        peer = parse_address(config.peer_raft_address)
        hosts = {url.address.host for url in (*config.peer_listeners, config.peer_url) if url.address.port == peer.port}
    except ConfigurationError:
        # Another step reports this.
        return config
    if any(map(is_wildcard, hosts)):
        hosts |= _LOOPBACK_HOSTS
    if peer.host in hosts:
        raise ConfigurationError(
            f"--peer-raft-address {peer} is this node's own Raft address: specify another member's address, or omit "
            "the option to start a new cluster"
        )
    return config


def _with_tls(config: NodeConfig) -> NodeConfig:
    _check_pair("--", config.cert_file, config.key_file, is_auto=config.auto_tls)
    if config.client_cert_auth and config.trusted_ca_file is None:
        raise ConfigurationError("--client-cert-auth needs --trusted-ca-file: the CA of the clients' certificates")
    if config.cert_users and config.trusted_ca_file is None:
        raise ConfigurationError("--cert-users needs --trusted-ca-file: the CA of the clients' certificates")
    if config.client_allowed_names and config.trusted_ca_file is None:
        raise ConfigurationError("--client-allowed-names needs --trusted-ca-file: the CA of the clients' certificates")
    if config.trusted_ca_file is not None and config.cert_file is None and not config.auto_tls:
        raise ConfigurationError(
            "--trusted-ca-file needs TLS on the KV port: set --cert-file and --key-file, or --auto-tls for testing"
        )
    return config


def _with_peer_tls(config: NodeConfig) -> NodeConfig:
    cert, ca = config.peer_cert_file, config.peer_trusted_ca_file
    _check_pair("--peer-", cert, config.peer_key_file, is_auto=config.peer_auto_tls)
    if cert is not None and ca is None:
        raise ConfigurationError("--peer-cert-file needs --peer-trusted-ca-file: the CA of the peers' certificates")
    wants = {
        "--peer-trusted-ca-file": ca is not None,
        "--peer-client-cert-auth": config.peer_client_cert_auth,
        "--peer-allowed-names": bool(config.peer_allowed_names),
        "--peer-host-check": config.peer_host_check is not None,
    }
    for option, is_wanted in wants.items():
        if is_wanted and cert is None:
            raise ConfigurationError(
                f"{option} needs --peer-cert-file and --peer-key-file: the certificate of this node"
            )
    return config


def _with_tls_restrictions(config: NodeConfig) -> NodeConfig:
    versions = config.tls_min_version, config.tls_max_version
    if versions[0] > versions[1]:
        raise ConfigurationError(f"--tls-min-version {versions[0]} is above --tls-max-version {versions[1]}")
    return config


def _check_pair(prefix: str, cert: Path | None, key: Path | None, *, is_auto: bool) -> None:
    if (cert is None) != (key is None):
        given, missing = ("key-file", "cert-file") if cert is None else ("cert-file", "key-file")
        raise ConfigurationError(f"{prefix}{given} is given without {prefix}{missing}: TLS needs both")
    if cert is not None and is_auto:
        raise ConfigurationError(
            f"{prefix}auto-tls generates a certificate, but {prefix}cert-file supplies one: leave one of them out"
        )


def _with_memory_for_requests(config: NodeConfig) -> NodeConfig:
    if config.max_buffered_bytes < 4 * config.max_request_bytes:
        raise ConfigurationError(
            f"--max-buffered-bytes {config.max_buffered_bytes} is less than four times --max-request-bytes "
            f"{config.max_request_bytes}: the node must be able to buffer several requests at once"
        )
    return config


def _with_history(config: NodeConfig) -> NodeConfig:
    parse_retention(config.history)
    return config


_STEPS: Final = (
    _with_address,
    _with_advertise_address,
    _with_peer,
    _with_initial_cluster,
    _with_name,
    _with_urls,
    _with_timers,
    _with_own_ports,
    _with_origins,
    _with_metrics_address,
    _with_another_peer,
    _with_memory_for_requests,
    _with_history,
    _with_tls,
    _with_peer_tls,
    _with_tls_restrictions,
)
"""Validation steps. Each returns the normalized settings or raises `ConfigurationError`."""
