"""The other end of a call."""

from typing import Protocol

from meteora.tls import PeerCertificate


class Remote(Protocol):
    """A client's connection."""

    @property
    def peer(self) -> tuple[str, int] | None:
        """Host and port of the client; None if it has none."""

    @property
    def certificate(self) -> PeerCertificate | None:
        """The client's certificate, verified; None if it has shown none."""
