"""The remote identity of a connection, taken from its verified certificate."""

import ipaddress
import ssl
import time
from collections.abc import Iterable
from typing import NamedTuple, cast

from meteora.tls.counters import Refusal
from meteora.tls.failure import TlsFailure
from meteora.tls.hosts import Hosts

_Names = Iterable[tuple[str, str]]


class PeerCertificate(NamedTuple):
    """The names in a verified certificate."""

    common_name: str | None
    """The subject's CN, or None if absent. If there are several, the last is used, as in Go."""
    alternative_names: tuple[str, ...]
    """The names and addresses in the subjectAltName, except directory names."""
    hosts: Hosts = Hosts()
    """The DNS names and IP addresses among the alternative names."""

    @property
    def names(self) -> tuple[str, ...]:
        """The common name, if any, and then the alternative names, without duplicates."""
        return tuple(dict.fromkeys((*([self.common_name] if self.common_name else ()), *self.alternative_names)))

    def has_any_name(self, names: Iterable[str]) -> bool:
        """Return whether the certificate matches one of these names.

        A plain name is compared ignoring case, and without expanding wildcards. `CN=name` matches only the common name,
        case-sensitively. `SAN=name` matches only an alternative name. `HOST=name` matches a certificate that is valid
        for that host, including through a wildcard.
        """
        common = f"CN={self.common_name}" if self.common_name else None
        others = {name.lower() for name in self.names if not name.lower().startswith(("cn=", "san=", "host="))}
        others |= {f"san={name.lower()}" for name in self.alternative_names}
        return any(
            self.hosts.include(name[5:]) if name.startswith("HOST=") else name == common or name.lower() in others
            for name in names
        )


def peer_certificate(connection: ssl.SSLObject) -> PeerCertificate | None:
    """Return the names in the remote certificate, or None if no certificate was verified.

    Raise `TlsFailure` if the certificate is unreadable or has expired. OpenSSL does not check expiry when it resumes a
    TLS 1.2 session.
    """
    try:
        found = connection.getpeercert()
    except ValueError as error:
        raise TlsFailure(Refusal.UNTRUSTED_CERTIFICATE, "the names in this certificate can't be read") from error
    if not found:
        return None
    if ssl.cert_time_to_seconds(cast(str, found["notAfter"])) < time.time():
        raise TlsFailure(Refusal.EXPIRED_CERTIFICATE, "this certificate has expired")
    subject = cast("Iterable[_Names]", found.get("subject", ()))
    common_names = [value for part in subject for key, value in part if key == "commonName"]
    alternative = cast("Iterable[tuple[str, object]]", found.get("subjectAltName", ()))
    # Skip directoryName entries, which are not strings and so can't match an allowed name.
    names = [(kind, value) for kind, value in alternative if isinstance(value, str)]
    return PeerCertificate(
        common_names[-1] if common_names else None,
        tuple(_normalize_address(value) if kind == "IP Address" else value for kind, value in names),
        Hosts(
            tuple(value for kind, value in names if kind == "DNS"),
            tuple(value.strip() for kind, value in names if kind == "IP Address"),
        ),
    )


def _normalize_address(address: str) -> str:
    """Return an IP address in its short form: OpenSSL writes IPv6 addresses in full."""
    try:
        return str(ipaddress.ip_address(address.strip()))
    except ValueError:
        return address
