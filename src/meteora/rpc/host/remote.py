"""The other end of a call, on whichever host it arrives."""

from typing import Any, Protocol
from urllib.parse import unquote

from meteora.rpc.host.context import CallContext
from meteora.tls import PeerCertificate


class Remote(Protocol):
    """A client's connection."""

    @property
    def peer(self) -> tuple[str, int] | None:
        """Host and port of the client; None if it has none."""

    @property
    def certificate(self) -> PeerCertificate | None:
        """The client's certificate, verified; None if it has shown none."""


def remote_of(context: Any) -> Remote:
    """Return the connection of a handler's client."""
    return context.stream if isinstance(context, CallContext) else _OfGrpcio(context)


class _OfGrpcio:
    """Asks a context of grpcio, and only on demand."""

    def __init__(self, context: Any) -> None:
        self._context = context

    @property
    def peer(self) -> tuple[str, int] | None:
        host, _, port = unquote(self._context.peer()).partition(":")[2].rpartition(":")
        return (host.strip("[]"), int(port)) if host and port.isdigit() else None

    @property
    def certificate(self) -> PeerCertificate | None:
        names = self._context.auth_context()
        common, alternative = (
            tuple(name.decode(errors="replace") for name in names.get(key, ()))
            for key in ("x509_common_name", "x509_subject_alternative_name")
        )
        return PeerCertificate(next(iter(common), None), alternative) if common or alternative else None
