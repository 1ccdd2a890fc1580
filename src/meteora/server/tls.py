"""TLS setup for the KV and Raft ports from a node's configuration."""

import socket
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import NamedTuple

from meteora.config import NodeConfig
from meteora.errors import DataDirectoryError
from meteora.observability.logs import get_logger
from meteora.storage.layout import AUTO_TLS
from meteora.tls import Certificates, IncomingTls, OutgoingTls, TlsFiles
from meteora.tls.contexts import HTTP1, HTTP2, Restrictions
from meteora.tls.self_signed import self_signed_files

_LOCAL_HOSTS = ("localhost", "127.0.0.1", "::1")

_KV_ALPN = (HTTP2, HTTP1)
"""ALPN protocols of the KV port. HTTP/2 comes first, because it carries both gRPC and plain HTTP."""

_log = get_logger("tls")


class NodeTls(NamedTuple):
    """The TLS configuration of a node. A field is None where TLS is off."""

    kv: IncomingTls | None = None
    raft: IncomingTls | None = None
    outgoing: OutgoingTls | None = None

    @property
    def certificates(self) -> Iterator[Certificates]:
        """The certificates of both ports. The caller must run `keep_current` on each."""
        return (incoming.certificates for incoming in (self.kv, self.raft) if incoming is not None)


def open_tls(config: NodeConfig, data_directory: Path) -> NodeTls:
    """Load the certificates, generating self-signed ones if so configured. This call blocks.

    Raises `ConfigurationError` or `DataDirectoryError`.
    """
    kv, raft = _kv_files(config, data_directory), _raft_files(config, data_directory)
    restrictions = _restrictions(config)
    incoming = None
    if kv is not None:
        of_kv = Certificates(kv, alpn=_KV_ALPN, serves_clients=True, restrictions=restrictions)
        incoming = IncomingTls(of_kv, service="kv", allowed_names=config.client_allowed_names)
    if raft is None:
        return NodeTls(incoming)
    names = config.peer_allowed_names
    certificates = Certificates(raft, checks_address=not names, restrictions=restrictions)
    if not names and incoming is not None and _share_ca(incoming.certificates, certificates):
        _log.warning(
            "any client certificate is also accepted as a peer certificate, because both ports trust the same CA: "
            "set --peer-allowed-names, or use a separate CA for peers"
        )
    check = config.peer_host_check
    return NodeTls(
        incoming,
        IncomingTls(certificates, service="raft", allowed_names=names, checks_host=check == "both"),
        OutgoingTls(certificates, allowed_names=names, checks_host=check is not None)
        if config.peer_url.is_tls
        else None,
    )


def for_http1(config: NodeConfig, kv: IncomingTls) -> IncomingTls:
    """Return the KV port's TLS configuration without HTTP/2 in ALPN.

    This call blocks. Raises `ConfigurationError`.
    """
    certificates = Certificates(kv.certificates.files, alpn=(HTTP1,), restrictions=_restrictions(config))
    return IncomingTls(certificates, service="kv", allowed_names=kv.allowed_names)


def _restrictions(config: NodeConfig) -> Restrictions:
    return Restrictions(config.tls_min_version, config.tls_max_version, config.cipher_suites)


def _share_ca(one: Certificates, other: Certificates) -> bool:
    ca_pem = one.current.ca_pem
    return ca_pem is not None and ca_pem == other.current.ca_pem


def _kv_files(config: NodeConfig, data_directory: Path) -> TlsFiles | None:
    if config.cert_file is not None and config.key_file is not None:
        return TlsFiles(config.cert_file, config.key_file, config.trusted_ca_file, "--")
    if not config.auto_tls:
        return None
    make = partial(_self_signed, config, data_directory, "kv")
    cert, key = make()
    _log.info("using a self-signed certificate: clients need it for --cacert", cert=cert)
    return TlsFiles(cert, key, config.trusted_ca_file, "--", make)


def _raft_files(config: NodeConfig, data_directory: Path) -> TlsFiles | None:
    if config.peer_cert_file is not None and config.peer_key_file is not None:
        return TlsFiles(config.peer_cert_file, config.peer_key_file, config.peer_trusted_ca_file, "--peer-")
    if not config.peer_auto_tls:
        return None
    _log.warning(
        "--peer-auto-tls encrypts traffic, but anyone who can reach the Raft port can act as a peer: use it only for "
        "testing"
    )
    make = partial(_self_signed, config, data_directory, "raft")
    return TlsFiles(*make(), None, "--peer-", make)


def _self_signed(config: NodeConfig, data_directory: Path, service: str) -> tuple[Path, Path]:
    folder = data_directory / AUTO_TLS
    urls = (
        *config.client_listeners,
        *config.http_listeners,
        *config.client_urls,
        *config.peer_listeners,
        config.peer_url,
    )
    hosts = {socket.gethostname(), *(url.address.host for url in urls if not url.address.is_unix)}
    try:
        return self_signed_files(folder, service, hosts | set(_LOCAL_HOSTS))
    except OSError as error:
        raise DataDirectoryError(f"a certificate can't be written to {folder}: {error.strerror}") from error
