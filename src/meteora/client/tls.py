"""The TLS settings of a client, and its endpoints."""

import ssl
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final, NamedTuple

from meteora.addresses import parse_endpoints
from meteora.errors import ConfigurationError
from meteora.pem import PemFile, load_authorities, load_pair, read_pem
from meteora.tls.contexts import HTTP2

_HTTP: Final = "http://"
_HTTPS: Final = "https://"


@dataclass(frozen=True, slots=True, kw_only=True)
class TlsConfig:
    """Client TLS settings. The client reads the files when it is created, and after a TLS handshake error."""

    ca_file: str | Path | None = None
    """PEM file with a root CA, an intermediate CA, or the nodes' own certificates; None to use the system CAs."""
    cert_file: str | Path | None = None
    """PEM file with the client certificate for mutual TLS, followed by any intermediate certificates."""
    key_file: str | Path | None = None
    """PEM file with the client's private key. Set both `cert_file` and `key_file`, or neither."""
    server_name: str | None = None
    """The name expected in the nodes' certificates; None to use the endpoint's host."""


class Credentials:
    """A client's TLS context, which can be reloaded after certificate rotation."""

    def __init__(self, tls: TlsConfig) -> None:
        """Load the TLS files. Raise `ConfigurationError` if they are unusable."""
        if (tls.cert_file is None) != (tls.key_file is None):
            given, missing = ("key", "certificate") if tls.cert_file is None else ("certificate", "key")
            raise ConfigurationError(f"a client {given} was specified without its {missing}: TLS needs both")
        self._files = [read_pem(Path(file)) if file else None for file in (tls.ca_file, tls.cert_file, tls.key_file)]
        self.context = _context(*self._files)
        # The program may change its working directory.
        self._paths = [each.path.absolute() if each else None for each in self._files]

    def renew(self) -> None:
        """Reload the files, with blocking I/O. Keep the old context if they are unusable, as during a rotation."""
        with suppress(ConfigurationError, OSError):
            # A pipe can be read only once.
            files = [
                read_pem(path) if path and path.is_file() else each
                for path, each in zip(self._paths, self._files, strict=True)
            ]
            if [each and each.content for each in files] != [each and each.content for each in self._files]:
                self.context, self._files = _context(*files), files


class Target(NamedTuple):
    """The endpoints, each host:port, and how to connect to them."""

    endpoints: tuple[str, ...]
    tls: Credentials | None
    """TLS credentials; None to connect without TLS."""
    server_name: str | None
    """The name expected in all certificates; None to use the endpoint's host."""

    @property
    def scheme(self) -> bytes:
        """The HTTP/2 `:scheme` of requests."""
        return b"http" if self.tls is None else b"https"

    def authority_of(self, endpoint: str) -> str:
        """Return the HTTP/2 `:authority` for requests to an endpoint."""
        return self.server_name or endpoint


def target_of(endpoints: str | Sequence[str], tls: TlsConfig | None) -> Target:
    """Parse the endpoints, and enable TLS if `tls` is set or they start with https://.

    Raise `ConfigurationError` for malformed or contradictory endpoints, unreadable files, or a key that does not match
    its certificate.
    """
    schemes = {_scheme_of(text) for text in _texts_of(endpoints) if text}
    if {_HTTP, _HTTPS} <= schemes or (_HTTPS in schemes and "" in schemes and tls is None):
        raise ConfigurationError("some endpoints use TLS and others don't: write https:// before all of them")
    if _HTTP in schemes and tls is not None:
        raise ConfigurationError(
            "an endpoint begins with http://, but TLS is configured: use https://, or omit the TLS settings"
        )
    plain = _plain_endpoints(endpoints)
    if tls is None and _HTTPS in schemes:
        tls = TlsConfig()
    if tls is None:
        return Target(plain, None, None)
    return Target(plain, Credentials(tls), tls.server_name or None)


def preferred_of(prefer: str | Sequence[str], target: Target) -> tuple[str, ...]:
    """Return the preferred endpoints. Raise `ConfigurationError` for a malformed one, or one with another scheme."""
    if not prefer:
        return ()
    other = _HTTPS if target.tls is None else _HTTP
    if other in map(_scheme_of, _texts_of(prefer)):
        raise ConfigurationError(
            f"a preferred endpoint begins with {other}, unlike the others: use TLS for all endpoints or for none"
        )
    return _plain_endpoints(prefer)


def _plain_endpoints(endpoints: str | Sequence[str]) -> tuple[str, ...]:
    """Return each endpoint as host:port, without a scheme. Raise `ConfigurationError` for a malformed one."""
    return parse_endpoints([text[len(_scheme_of(text)) :].rstrip("/") for text in _texts_of(endpoints)])


def _texts_of(endpoints: Any) -> list[str]:
    texts = endpoints.split(",") if isinstance(endpoints, str) else endpoints
    # A likely mistake is to pass a port number instead of a string.
    found = list(texts) if isinstance(texts, Iterable) else [texts]
    if not all(isinstance(text, str) for text in found):
        raise ConfigurationError(
            f"endpoints is {endpoints!r}: expected text such as '127.0.0.1:5000', or a sequence of such strings"
        )
    return [text.strip() for text in found]


def _scheme_of(text: str) -> str:
    return next((scheme for scheme in (_HTTP, _HTTPS) if text.lower().startswith(scheme)), "")


def _context(ca: PemFile | None, cert: PemFile | None, key: PemFile | None) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.set_alpn_protocols([HTTP2])
    # The file may hold an intermediate CA, or just the certificate of a node.
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    if ca is not None:
        load_authorities(context, ca)
    else:
        context.load_default_certs()
    if cert is not None and key is not None:
        load_pair(context, cert, key)
    return context
