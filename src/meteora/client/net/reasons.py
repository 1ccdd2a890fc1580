"""Human-readable reasons for connection failures and oversized requests.

The public constants are phrases that the CLI recognizes, so that it can add the relevant options to a message.
"""

import ssl
from typing import Final

from meteora.client.net.dialling import NameNotFound
from meteora.tls import TlsFailure
from meteora.tls.failure import failure_of
from meteora.tls.layer import NO_TLS

CA_TO_TRUST: Final = "specify the CA to trust"
TRUSTED_CA: Final = "a CA that this client trusts"
EXPECTED_NAME: Final = "specify the name in its certificate"
TOO_LONG: Final = "it is larger than the node's limit"
OWN_CERTIFICATE: Final = "the certificate of this client"
WANTED_CERTIFICATE: Final = "the other end requires a certificate"

_HOST_MISMATCH: Final = frozenset({62, 64})
"""OpenSSL's codes for a host name or IP address mismatch."""

_NOT_SIGNED: Final = frozenset({18, 19, 20, 21})
"""OpenSSL's codes for a certificate that is self-signed, or signed by an unknown CA."""


def why_not_connected(error: BaseException | str) -> str:
    """Describe a connection failure, given an exception or a message."""
    if isinstance(error, NameNotFound):
        return f"can't resolve its host name: {error.strerror}"
    return f"can't connect: {_cause(error)}"


def is_tls_misconfiguration(error: BaseException | str) -> bool:
    """Return whether the error indicates a TLS misconfiguration, as opposed to a lost connection."""
    if isinstance(error, ssl.SSLError):
        return not isinstance(error, ssl.SSLZeroReturnError | ssl.SSLEOFError)
    return str(error) == NO_TLS


def _cause(error: BaseException | str) -> str:
    if isinstance(error, ssl.SSLCertVerificationError):
        return _why_not_trusted(error)
    if isinstance(error, ssl.SSLError):
        return str(failure_of(error)).replace("this certificate", OWN_CERTIFICATE)
    if isinstance(error, OSError) and not isinstance(error, TlsFailure) and error.strerror:
        return error.strerror
    text = str(error)
    if text == NO_TLS:
        return f"it speaks TLS only: connect with https://, or {CA_TO_TRUST}"
    return text or type(error).__name__


def _why_not_trusted(error: ssl.SSLCertVerificationError) -> str:
    if error.verify_code in _HOST_MISMATCH:
        return f"its certificate is for another host: connect to a name in the certificate, or {EXPECTED_NAME}"
    if error.verify_code in _NOT_SIGNED:
        return f"its certificate is not accepted: it is not signed by {TRUSTED_CA}"
    return f"its certificate is not accepted: {error.verify_message.rstrip('.')}"
