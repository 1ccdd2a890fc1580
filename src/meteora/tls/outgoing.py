"""Certificate verification for outgoing peer connections.

If a CA is configured, it must have signed the peer's certificate, and the certificate must match the dialled name or
address. Allowed names replace that address check, because addresses change: the certificate must then contain one of
those names. `checks_host` requires both, as etcd does.
"""

import asyncio
from collections.abc import Sequence
from typing import Final

from meteora.addresses import is_wildcard
from meteora.tls.certificates import Certificates
from meteora.tls.counters import Refusal
from meteora.tls.failure import TlsFailure
from meteora.tls.layer import Inside, TlsLayer

_THIS_HOST: Final = "localhost"
"""The host name to verify for a peer at 0.0.0.0 or ::, which are reachable only from the same host."""


class OutgoingTls:
    """TLS for outgoing peer connections, which present this node's certificate."""

    def __init__(
        self, certificates: Certificates, *, allowed_names: Sequence[str] = (), checks_host: bool = False
    ) -> None:
        self.checks_host = checks_host
        self._certificates = certificates
        self.allowed_names = tuple(allowed_names)

    def new_layer(self, host: str, inside: Inside) -> tuple[TlsLayer, "asyncio.Future[None]"]:
        """Return the TLS layer for a connection to `host`, and a future.

        The future resolves when the handshake and the certificate checks succeed, and raises `TlsFailure` if either
        fails.
        """
        name = _THIS_HOST if is_wildcard(host) else host
        dialling = _Dialling(self, inside, name)
        return TlsLayer(self._certificates.current.client, dialling, name), dialling.done

    def ensure_allowed(self, layer: TlsLayer, host: str) -> None:
        """Raise `TlsFailure` if the peer's certificate fails the configured host or name checks."""
        certificate = layer.certificate
        if self.checks_host and certificate is not None and not certificate.hosts.include(host):
            raise TlsFailure(
                Refusal.NAME_NOT_ALLOWED,
                f"its certificate is not valid for {host!r}: add the host to its subjectAltName",
            )
        if self.allowed_names and (certificate is None or not certificate.has_any_name(self.allowed_names)):
            names = ", ".join(certificate.names) if certificate else "none"
            raise TlsFailure(
                Refusal.NAME_NOT_ALLOWED, f"the names in its certificate are not among --peer-allowed-names: {names}"
            )


class _Dialling:
    """The `Keeper` of one outgoing connection."""

    is_server = False

    def __init__(self, tls: OutgoingTls, inside: Inside, host: str) -> None:
        self._tls = tls
        self._host = host
        self._inside = inside
        self.done: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    def began(self, layer: TlsLayer) -> None:
        """Do nothing."""

    def greeted(self, layer: TlsLayer) -> None:
        """Do nothing."""

    def opened(self, layer: TlsLayer) -> asyncio.BaseProtocol:
        self._tls.ensure_allowed(layer, self._host)
        if not self.done.done():
            self.done.set_result(None)
        return self._inside()

    def failed(self, layer: TlsLayer, failure: TlsFailure) -> None:  # noqa: ARG002  required by `Keeper`
        if not self.done.done():
            self.done.set_exception(failure)

    def gone(self, layer: TlsLayer) -> None:  # noqa: ARG002  required by `Keeper`
        """Drop the inner protocol's factory, to break a reference cycle with the layer."""
        self._inside = asyncio.Protocol

    def encode_rejection(self, said: bytes, reason: str) -> bytes:  # noqa: ARG002  required by `Keeper`
        return b""
