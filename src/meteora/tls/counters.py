"""Counters of the TLS connections of one port. The metrics are read from them."""

from collections import Counter
from dataclasses import dataclass, field
from datetime import datetime
from enum import StrEnum


class Refusal(StrEnum):
    """Reason why a handshake failed or a connection was rejected."""

    PLAINTEXT = "plaintext"
    """The other end does not speak TLS."""
    VERSION = "version"
    """The other end speaks no version that this end accepts."""
    CIPHER = "cipher"
    """The two ends have no cipher in common."""
    NO_CERTIFICATE = "no-certificate"
    """The other end has shown no certificate."""
    EXPIRED_CERTIFICATE = "expired-certificate"
    """The certificate has expired, or is not valid yet."""
    UNTRUSTED_CERTIFICATE = "untrusted-certificate"
    """The certificate is not signed by the CA, or not for this purpose."""
    NAME_NOT_ALLOWED = "name-not-allowed"
    """The certificate is signed by the CA, but none of its names is on the list, or it is for another host."""
    REFUSED_BY_CLIENT = "refused-by-client"
    """The other end rejected this end's certificate, or ended the handshake."""
    TIMEOUT = "timeout"
    """The handshake took too long."""
    CROWDED_OUT = "crowded-out"
    """Another client needed the place of this handshake, which had taken longest."""
    DISCONNECTED = "disconnected"
    """The other end disconnected during the handshake, as probes do that only check whether a port is open."""
    OTHER = "other"


@dataclass(slots=True)
class TlsCounters:
    """The counters of one port since the node started."""

    handshakes: int = 0
    """Completed handshakes of accepted connections."""
    refused: Counter[Refusal] = field(default_factory=Counter)
    """Failed and rejected connections by reason."""
    reloads: int = 0
    """Changed certificates that the node has loaded."""
    failed_reloads: int = 0
    """Changed certificates that the node could not load; it kept the old ones."""
    expires_at: datetime | None = None
    """Time at which the first certificate of the port's chain expires."""
