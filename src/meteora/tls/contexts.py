"""TLS parameters for clients and servers.

These contexts use TLS 1.3, or TLS 1.2 with forward secrecy and authenticated encryption, as HTTP/2 requires (RFC 9113,
section 9.2.2). Server contexts issue no session tickets, so a session from before a certificate reload can't be resumed
with the new context.
"""

import ssl
from collections.abc import Sequence
from typing import Final, NamedTuple

from meteora.errors import ConfigurationError
from meteora.pem import PemFile, load_authorities

HTTP2: Final = "h2"
"""The ALPN id of HTTP/2. Meteora's clients offer it, because some gRPC servers require it."""

HTTP1: Final = "http/1.1"

_CIPHERS_OF_1_2: Final = "ECDHE+AESGCM:ECDHE+CHACHA20"

_SUITES: Final = {
    f"TLS_ECDHE_{signature}_WITH_{of_iana}": f"ECDHE-{signature}-{of_openssl}"
    for signature in ("ECDSA", "RSA")
    for of_iana, of_openssl in (
        ("AES_128_GCM_SHA256", "AES128-GCM-SHA256"),
        ("AES_256_GCM_SHA384", "AES256-GCM-SHA384"),
        ("CHACHA20_POLY1305_SHA256", "CHACHA20-POLY1305"),
        ("CHACHA20_POLY1305", "CHACHA20-POLY1305"),  # Go's earlier name.
    )
}
"""OpenSSL cipher suite names, by IANA name."""

_VERSIONS: Final = {"TLS1.2": ssl.TLSVersion.TLSv1_2, "TLS1.3": ssl.TLSVersion.TLSv1_3}


class Restrictions(NamedTuple):
    """Additional TLS restrictions configured by the operator."""

    min_version: str = "TLS1.2"
    max_version: str = "TLS1.3"
    cipher_suites: Sequence[str] = ()
    """IANA names of the allowed TLS 1.2 cipher suites. Empty allows all supported suites."""

    def apply(self, context: ssl.SSLContext) -> None:
        """Restrict a context. Raise `ConfigurationError` if TLS 1.2 is enabled but has no supported suite."""
        context.minimum_version, context.maximum_version = _VERSIONS[self.min_version], _VERSIONS[self.max_version]
        if self.cipher_suites and self.min_version == "TLS1.2":
            usable = [_SUITES[name] for name in self.cipher_suites if name in _SUITES]
            if not usable:
                raise ConfigurationError(
                    f"--cipher-suites contains no supported suite: add one of {', '.join(_SUITES)}"
                )
            context.set_ciphers(":".join(usable))


def server_context(ca: PemFile | None, alpn: Sequence[str]) -> ssl.SSLContext:
    """Return a server context. With a CA, clients must present a certificate signed by it.

    `alpn` lists the port's protocols in order of preference. The handshake succeeds even if a client offers none of
    them.

    Raise `ConfigurationError` if no certificate can be loaded from the CA file.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    _restrict(context)
    context.set_alpn_protocols(list(alpn))
    context.num_tickets = 0
    context.options |= ssl.OP_NO_TICKET | ssl.OP_CIPHER_SERVER_PREFERENCE
    if ca is not None:
        load_authorities(context, ca)
        context.verify_mode = ssl.CERT_REQUIRED
    return context


def client_context(ca: PemFile | None, *, checks_address: bool) -> ssl.SSLContext:
    """Return a client context. Without a CA, it trusts any server and skips hostname verification.

    Raise `ConfigurationError` if no certificate can be loaded from the CA file.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    _restrict(context)
    context.set_alpn_protocols([HTTP2])
    context.check_hostname = checks_address and ca is not None
    if ca is None:
        context.verify_mode = ssl.CERT_NONE
    else:
        load_authorities(context, ca)
    return context


def _restrict(context: ssl.SSLContext) -> None:
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.set_ciphers(_CIPHERS_OF_1_2)
    context.options |= ssl.OP_NO_COMPRESSION | ssl.OP_NO_RENEGOTIATION
