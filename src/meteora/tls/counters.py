"""Per-port TLS counters, exported as metrics."""

from collections import Counter
from dataclasses import dataclass, field
from datetime import datetime
from enum import StrEnum


class Refusal(StrEnum):
    """Reason why a handshake failed or a connection was rejected."""

    PLAINTEXT = "plaintext"
    """The remote side does not use TLS."""
    VERSION = "version"
    """There is no TLS version in common."""
    CIPHER = "cipher"
    """There is no cipher suite in common."""
    NO_CERTIFICATE = "no-certificate"
    """A required certificate was not presented."""
    EXPIRED_CERTIFICATE = "expired-certificate"
    """The certificate has expired, or is not valid yet."""
    UNTRUSTED_CERTIFICATE = "untrusted-certificate"
    """The certificate is not signed by the CA, or is not valid for this purpose."""
    NAME_NOT_ALLOWED = "name-not-allowed"
    """The certificate is signed by the CA, but has no allowed name or is for another host."""
    REFUSED_BY_CLIENT = "refused-by-client"
    """The remote side rejected this node's certificate or aborted the handshake."""
    TIMEOUT = "timeout"
    """The handshake timed out."""
    CROWDED_OUT = "crowded-out"
    """The handshake was the oldest pending, and was evicted in favor of another client."""
    DISCONNECTED = "disconnected"
    """The remote side disconnected during the handshake, as TCP port probes do."""
    OTHER = "other"


@dataclass(slots=True)
class TlsCounters:
    """The counters of one port since the node started."""

    handshakes: int = 0
    """Completed handshakes of accepted connections."""
    refused: Counter[Refusal] = field(default_factory=Counter)
    """Failed and rejected connections by reason."""
    reloads: int = 0
    """Number of successful certificate reloads."""
    failed_reloads: int = 0
    """Number of failed reloads, after which the old certificates stayed in use."""
    expires_at: datetime | None = None
    """Earliest expiry time in the port's certificate chain, including its trusted CA."""
