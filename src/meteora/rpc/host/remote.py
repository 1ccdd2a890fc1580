"""The client of a call, as seen by the server."""

from typing import Protocol

from meteora.tls import PeerCertificate


class Remote(Protocol):
    """A client's connection."""

    @property
    def peer(self) -> tuple[str, int] | None:
        """The client's host and port, or None if unknown."""

    @property
    def certificate(self) -> PeerCertificate | None:
        """The verified client certificate, or None if the client presented none."""
