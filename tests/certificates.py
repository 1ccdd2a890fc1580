"""Certificates for tests: an authority of its own for each that asks for one, and what it has signed."""

from datetime import UTC, datetime, timedelta
from ipaddress import IPv4Address
from pathlib import Path
from typing import NamedTuple

import trustme
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.asymmetric.types import CertificateIssuerPrivateKeyTypes
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, load_pem_private_key
from cryptography.x509.oid import ExtensionOID, NameOID

from meteora.tls import TlsFiles

LONG_AGO = datetime.now(UTC) - timedelta(days=30)
YESTERDAY = datetime.now(UTC) - timedelta(days=1)
SOON = datetime.now(UTC) + timedelta(days=5)
LATER = datetime.now(UTC) + timedelta(days=100)

UNREADABLE_NAMES = b"\x30\x06\x82\x04ab\xff\xfe"
"""A subjectAltName with a name that is no UTF-8."""


class Pair(NamedTuple):
    """A certificate, and its key."""

    cert: Path
    key: Path


class Authority:
    """Signs certificates, and keeps them in a folder."""

    def __init__(self, folder: Path) -> None:
        folder.mkdir(parents=True, exist_ok=True)
        self._folder = folder
        self._authority = trustme.CA()
        self.ca = folder / "ca.pem"
        self._authority.cert_pem.write_to_path(self.ca)

    def issue(
        self,
        name: str,
        *hosts: str,
        common_name: str | None = None,
        not_before: datetime | None = None,
        not_after: datetime | None = None,
    ) -> Pair:
        """Files named `name`, for these hosts. One that is there already is replaced at once, as an operator would."""
        issued = self._authority.issue_cert(
            *(hosts or ("localhost", "127.0.0.1")), common_name=common_name, not_before=not_before, not_after=not_after
        )
        pair = Pair(self._folder / f"{name}.pem", self._folder / f"{name}.key")
        for path, content in (
            (pair.key, issued.private_key_pem.bytes()),
            (pair.cert, b"".join(blob.bytes() for blob in issued.cert_chain_pems)),
        ):
            new = path.with_suffix(".new")
            new.touch(mode=0o600)
            new.write_bytes(content)
            new.replace(path)
        return pair

    def issue_for(self, key: CertificateIssuerPrivateKeyTypes) -> Pair:
        """Files named `other`, with a certificate for this key."""
        signer = load_pem_private_key(self._authority.private_key_pem.bytes(), None)
        authority = x509.load_pem_x509_certificate(self.ca.read_bytes())
        hosts = [x509.DNSName("localhost"), x509.IPAddress(IPv4Address("127.0.0.1"))]
        certificate = (
            x509.CertificateBuilder()
            .subject_name(x509.Name([]))
            .issuer_name(authority.subject)
            .public_key(key.public_key())
            .serial_number(x509.random_serial_number())
            .not_valid_before(LONG_AGO)
            .not_valid_after(LATER)
            .add_extension(x509.SubjectAlternativeName(hosts), critical=True)
            .sign(signer, hashes.SHA256())
        )
        pair = Pair(self._folder / "other.pem", self._folder / "other.key")
        _write(pair, certificate, key)
        return pair

    def renewed_until(self, not_after: datetime) -> bytes:
        """Return the authority's own certificate with another end."""
        key = load_pem_private_key(self._authority.private_key_pem.bytes(), None)
        own = x509.load_pem_x509_certificate(self._authority.cert_pem.bytes())
        builder = x509.CertificateBuilder(
            own.issuer, own.subject, key.public_key(), x509.random_serial_number(), extensions=list(own.extensions)
        )
        builder = builder.not_valid_before(LONG_AGO).not_valid_after(not_after)
        return builder.sign(key, hashes.SHA256()).public_bytes(Encoding.PEM)

    def files(self, name: str, *hosts: str, asks: bool = True, prefix: str = "--", **validity: datetime) -> TlsFiles:
        """Return the certificates of a port by this authority; if it `asks`, clients must have one of it, too."""
        pair = self.issue(name, *hosts, **validity)
        return TlsFiles(pair.cert, pair.key, self.ca if asks else None, prefix)


def self_signed(folder: Path, alternative_names: bytes) -> Pair:
    """A certificate that nobody else has signed, with these in it as they stand."""
    key = ec.generate_private_key(ec.SECP256R1())
    subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "node9")])
    certificate = (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(subject)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(LONG_AGO)
        .not_valid_after(SOON)
        .add_extension(
            x509.UnrecognizedExtension(ExtensionOID.SUBJECT_ALTERNATIVE_NAME, alternative_names), critical=False
        )
        .sign(key, hashes.SHA256())
    )
    pair = Pair(folder / "odd.pem", folder / "odd.key")
    _write(pair, certificate, key)
    return pair


def _write(pair: Pair, certificate: x509.Certificate, key: CertificateIssuerPrivateKeyTypes) -> None:
    pair.cert.write_bytes(certificate.public_bytes(Encoding.PEM))
    pair.key.write_bytes(key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))
    pair.key.chmod(0o600)
