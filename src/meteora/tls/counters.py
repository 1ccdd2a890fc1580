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
    """The certificate is unreadable or failed verification, for example because the CA did not sign it."""
    NAME_NOT_ALLOWED = "name-not-allowed"
    """The remote side presented no allowed name, or its certificate is for another host."""
    REFUSED_BY_CLIENT = "refused-by-client"
    """The remote side rejected this node's certificate or aborted the handshake."""
    TIMEOUT = "timeout"
    """The handshake timed out."""
    CROWDED_OUT = "crowded-out"
    """The handshake was evicted for another client, because it stalled or the connection limit was reached."""
    DISCONNECTED = "disconnected"
    """The connection closed during the handshake, as happens with TCP port probes and when this node stops."""
    OTHER = "other"


@dataclass(slots=True)
class TlsCounters:
    """The counters of one port since the node started."""

    handshakes: int = 0
    """Completed handshakes of accepted connections."""
    refused: Counter[Refusal] = field(default_factory=Counter)
    """Incoming connections whose handshake failed or was rejected, by reason."""
    reloads: int = 0
    """Number of successful certificate reloads."""
    failed_reloads: int = 0
    """Number of failed reloads, not counting retries with the same files and the same error."""
    expires_at: datetime | None = None
    """Earliest expiry time in the port's certificate chain, including its trusted CA."""
