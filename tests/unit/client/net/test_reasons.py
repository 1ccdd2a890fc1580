import ssl

import pytest

from meteora.client.net.dialling import NameNotFound
from meteora.client.net.reasons import is_tls_misconfiguration, why_not_connected
from meteora.tls.layer import NO_TLS


def untrusted(code: int, message: str) -> ssl.SSLCertVerificationError:
    error = ssl.SSLCertVerificationError(1, "certificate verify failed")
    error.verify_code, error.verify_message = code, message
    return error


@pytest.mark.parametrize(
    ("error", "why"),
    [
        (NameNotFound(-2, "Name or service not known"), "can't resolve its host name: Name or service not known"),
        (ConnectionRefusedError(111, "Connection refused"), "can't connect: Connection refused"),
        (ConnectionError("it hung up"), "can't connect: it hung up"),
        (
            untrusted(20, "unable to get local issuer certificate"),
            "can't connect: its certificate is not accepted: it is not signed by a CA that this client trusts",
        ),
        (
            untrusted(10, "certificate has expired"),
            "can't connect: its certificate is not accepted: certificate has expired",
        ),
        (
            untrusted(62, "Hostname mismatch"),
            "can't connect: its certificate is for another host: connect to a name in the certificate, or "
            "specify the name in its certificate",
        ),
        (NO_TLS, "can't connect: it speaks TLS only: connect with https://, or specify the CA to trust"),
    ],
)
def test_reason_is_in_plain_words(error: Exception | str, why: str) -> None:
    assert why_not_connected(error) == why


@pytest.mark.parametrize(
    ("error", "is_mistake"),
    [
        (untrusted(10, "certificate has expired"), True),
        (NO_TLS, True),
        (ssl.SSLEOFError(8, "EOF occurred"), False),
        (ConnectionRefusedError(111, "Connection refused"), False),
        ("it hung up", False),
    ],
)
def test_only_what_stays_as_it_is_counts_as_a_mistake(error: Exception | str, is_mistake: bool) -> None:
    assert is_tls_misconfiguration(error) is is_mistake
