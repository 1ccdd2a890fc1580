"""Translation of OpenSSL errors into a `Refusal` and a human-readable message.

This module does no I/O.
"""

import ssl
from typing import Final

from meteora.tls.counters import Refusal

_EXPIRED: Final = frozenset({9, 10})
"""OpenSSL's codes for a certificate that is not valid yet, and for one that has expired."""

_HOST_MISMATCH: Final = frozenset({62, 64})
"""OpenSSL's codes for a hostname or IP address mismatch."""

_REFUSALS: Final = {
    "PEER_DID_NOT_RETURN_A_CERTIFICATE": (Refusal.NO_CERTIFICATE, "the other end presented no certificate"),
    "UNSUPPORTED_PROTOCOL": (Refusal.VERSION, "the two ends have no version of TLS in common"),
    "VERSION_TOO_LOW": (Refusal.VERSION, "the two ends have no version of TLS in common"),
    "TLSV1_ALERT_PROTOCOL_VERSION": (Refusal.VERSION, "the two ends have no version of TLS in common"),
    "NO_SHARED_CIPHER": (Refusal.CIPHER, "the two ends have no cipher in common"),
    "WRONG_VERSION_NUMBER": (Refusal.PLAINTEXT, "the other end does not speak TLS"),
    # Newer OpenSSL releases report this instead of the specific reason.
    "RECORD_LAYER_FAILURE": (Refusal.OTHER, "a message is not TLS, or was changed in transit"),
    "HTTP_REQUEST": (Refusal.PLAINTEXT, "the other end does not speak TLS"),
    "TLSV13_ALERT_CERTIFICATE_REQUIRED": (Refusal.NO_CERTIFICATE, "the other end requires a certificate"),
}

_HINT: Final = "; add the host to its subjectAltName, or add one of its names to --peer-allowed-names"

_CERTIFICATE_ALERTS: Final = ("CERTIFICATE", "UNKNOWN_CA", "ACCESS_DENIED")


class TlsFailure(ConnectionError):
    """A TLS failure that prevented or terminated a connection."""

    def __init__(self, refusal: Refusal, reason: str) -> None:
        super().__init__(reason)
        self.refusal = refusal


def failure_of(error: ssl.SSLError) -> TlsFailure:
    """Convert an OpenSSL error to a `TlsFailure`."""
    if isinstance(error, ssl.SSLCertVerificationError):
        refusal = Refusal.EXPIRED_CERTIFICATE if error.verify_code in _EXPIRED else Refusal.UNTRUSTED_CERTIFICATE
        hint = _HINT if error.verify_code in _HOST_MISMATCH else ""
        return TlsFailure(refusal, f"its certificate is not accepted: {error.verify_message.rstrip('.')}{hint}")
    if isinstance(error, ssl.SSLZeroReturnError):
        return TlsFailure(Refusal.DISCONNECTED, "the other end disconnected during the handshake")
    reason = error.reason or ""
    if reason in _REFUSALS:
        return TlsFailure(*_REFUSALS[reason])
    _, is_alert, alert = reason.partition("_ALERT_")
    if is_alert and any(word in alert for word in _CERTIFICATE_ALERTS):
        return TlsFailure(Refusal.REFUSED_BY_CLIENT, f"the other end rejected this certificate: {_spaced(alert)}")
    if is_alert:
        return TlsFailure(Refusal.REFUSED_BY_CLIENT, f"the other end aborted the connection: {_spaced(alert)}")
    return TlsFailure(Refusal.OTHER, f"TLS failed: {_spaced(reason) or 'OpenSSL gives no reason'}")


def _spaced(reason: str) -> str:
    return reason.lower().replace("_", " ")
