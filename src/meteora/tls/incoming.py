"""Incoming TLS on one port: pending handshakes, allowed names, counters and logging."""

import asyncio
from collections.abc import Callable, Sequence
from typing import Final

from meteora.observability.logs import OnceLog, get_logger
from meteora.tls.certificates import Certificates
from meteora.tls.counters import Refusal, TlsCounters
from meteora.tls.failure import TlsFailure
from meteora.tls.handshakes import Handshakes
from meteora.tls.layer import Inside, TlsLayer
from meteora.tls.peer_certificate import PeerCertificate

LOG_AGAIN_SECONDS: Final = 60.0
"""Minimum seconds between log lines for the same rejected host and reason."""

EncodeRejection = Callable[[bytes, str], bytes]
"""Function that encodes a rejection, given the client's first bytes (empty after a handshake) and the reason."""

_log = get_logger("tls")


class IncomingTls:
    """TLS admission control for one port."""

    def __init__(
        self, certificates: Certificates, *, service: str, allowed_names: Sequence[str] = (), checks_host: bool = False
    ) -> None:
        """Configure TLS for a port. `service` names the port in logs.

        If `allowed_names` is not empty, a client certificate must match one of them. With `checks_host`, a certificate
        that lists hosts is accepted only from those hosts.
        """
        self.checks_host = checks_host
        self.certificates = certificates
        self.allowed_names = tuple(allowed_names)
        self._service = service
        self._in_progress: dict[TlsLayer, None] = {}
        self.turns = Handshakes()
        self._refusals = OnceLog(_log, again_after_seconds=LOG_AGAIN_SECONDS)

    @property
    def counters(self) -> TlsCounters:
        """The port's counters."""
        return self.certificates.counters

    @property
    def handshakes(self) -> int:
        """The number of pending handshakes, including rejected connections that are still lingering."""
        return len(self._in_progress)

    def new_layer(self, inside: Inside, encode_rejection: EncodeRejection) -> TlsLayer:
        """Create the TLS layer for an accepted connection."""
        return TlsLayer(self.certificates.current.server, _IncomingKeeper(self, inside, encode_rejection))

    def stop(self) -> None:
        """Close all connections whose handshakes are in progress."""
        for layer in tuple(self._in_progress):
            layer.drop(Refusal.DISCONNECTED, "this node is stopping")

    def began(self, layer: TlsLayer) -> None:
        """Register a pending handshake."""
        self._in_progress[layer] = None

    def drop_oldest(self, reason: str) -> None:
        """Close the connection with the oldest pending handshake. At least one must be pending."""
        longest = next(iter(self._in_progress))
        longest.drop(Refusal.CROWDED_OUT, reason)
        self.gone(longest)

    def ensure_allowed(self, certificate: PeerCertificate | None) -> None:
        """Raise `TlsFailure` if names are restricted and the certificate has no allowed name."""
        if not self.allowed_names:
            return
        if certificate is None or not certificate.has_any_name(self.allowed_names):
            names = ", ".join(certificate.names) if certificate else "none"
            raise TlsFailure(Refusal.NAME_NOT_ALLOWED, f"the names in this certificate are not allowed here: {names}")

    def opened(self, layer: TlsLayer) -> None:
        """Count an accepted connection."""
        self.gone(layer)
        self.counters.handshakes += 1

    def gone(self, layer: TlsLayer) -> None:
        """Stop tracking a connection that has completed its handshake or closed."""
        self._in_progress.pop(layer, None)
        self.turns.remove(layer)

    def refused(self, host: str, failure: TlsFailure) -> None:
        """Count a failed connection and log it, rate-limited. Disconnects, such as port probes, are not logged."""
        self.counters.refused[failure.refusal] += 1
        if failure.refusal is not Refusal.DISCONNECTED:
            self._refusals.warning(
                "TLS connection refused",
                (host, failure.refusal),
                service=self._service,
                host=host,
                reason=failure.refusal,
                detail=str(failure),
            )


class _IncomingKeeper:
    """The `Keeper` of one incoming connection."""

    is_server = True

    def __init__(self, tls: IncomingTls, inside: Inside, encode_rejection: EncodeRejection) -> None:
        self._tls = tls
        self._inside = inside
        self.encode_rejection = encode_rejection
        self._lookup: asyncio.Task[bool] | None = None

    def began(self, layer: TlsLayer) -> None:
        self._tls.began(layer)

    def greeted(self, layer: TlsLayer) -> None:
        self._tls.turns.add(layer)

    def opened(self, layer: TlsLayer) -> asyncio.BaseProtocol | None:
        self._tls.ensure_allowed(layer.certificate)
        if (
            self._tls.checks_host
            and layer.certificate is not None
            and not self._is_host_known(layer, layer.certificate)
        ):
            return None
        self._tls.opened(layer)
        return self._inside()

    def _is_host_known(self, layer: TlsLayer, certificate: PeerCertificate) -> bool:
        """Return False while a DNS lookup is pending. Raise `TlsFailure` if the client's host doesn't match."""
        hosts, address = certificate.hosts, layer.host
        if not (hosts.dns_names or hosts.addresses) or hosts.include(address):
            return True
        if hosts.dns_names and address:
            if self._lookup is None:
                self._lookup = asyncio.create_task(hosts.match_by_dns(address))
                self._lookup.add_done_callback(lambda _: layer.ask_again())
            if not self._lookup.done():
                return False
            if self._lookup.result():
                return True
        names = ", ".join((*hosts.dns_names, *hosts.addresses))
        raise TlsFailure(
            Refusal.NAME_NOT_ALLOWED, f"this certificate was presented by {address}, but is only valid for {names}"
        )

    def failed(self, layer: TlsLayer, failure: TlsFailure) -> None:
        self._tls.refused(layer.host, failure)

    def gone(self, layer: TlsLayer) -> None:
        if self._lookup is not None:
            self._lookup.cancel()
        self._tls.gone(layer)
