"""Auto-generated certificates for trying Meteora out. Clients need the CA to verify them.

The node's own CA signs them. That CA never expires, so a client with a copy of `kv-cert.pem` can also verify renewed
certificates, as long as the node's CA file stays intact.
"""

import ipaddress
import secrets
import ssl
from collections.abc import Iterable
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import TYPE_CHECKING, Final

from meteora.durable_files import PRIVATE_FILE, replace_file

if TYPE_CHECKING:
    from cryptography import x509
    from cryptography.hazmat.primitives.asymmetric import ec

VALIDITY: Final = timedelta(days=365)

RENEWAL: Final = timedelta(days=60)
"""How long before expiry a certificate is renewed. Renewal happens before the expiry warning would be logged."""

_AUTHORITY_STARTS: Final = datetime(1970, 1, 1, tzinfo=UTC)
_AUTHORITY_ENDS: Final = datetime(9999, 12, 31, 23, 59, 59, tzinfo=UTC)
"""The date that RFC 5280 defines for certificates that never expire."""


def self_signed_files(folder: Path, service: str, hosts: Iterable[str]) -> tuple[Path, Path]:
    """Return the certificate and key paths for `hosts`, generating the files if missing or unsuitable.

    This call blocks and may raise `OSError`.
    """
    cert, key = folder / f"{service}-cert.pem", folder / f"{service}-key.pem"
    # A certificate can hold only ASCII names.
    names = sorted({host for host in hosts if host and host.isascii()})
    if not (_is_good(cert, names) and _key_matches(cert, key)):
        folder.mkdir(mode=0o700, exist_ok=True)
        cert_pem, key_pem = _make(service, names, _authority(folder / f"{service}-ca.pem"))
        replace_file(key, key_pem, PRIVATE_FILE)
        replace_file(cert, cert_pem, PRIVATE_FILE)
    return cert, key


def is_fresh(starts_at: datetime, ends_at: datetime) -> bool:
    """Return whether a certificate is valid by this machine's clock, and does not need to be renewed."""
    now = datetime.now(UTC)
    return starts_at <= now < ends_at - RENEWAL


def _is_good(cert: Path, names: list[str]) -> bool:
    from cryptography import x509  # noqa: PLC0415  loaded only if needed

    try:
        found = x509.load_pem_x509_certificate(cert.read_bytes())
    except (OSError, ValueError):
        return False
    extension = found.extensions.get_extension_for_class(x509.SubjectAlternativeName)
    present_names = {str(each.value) for each in extension.value}
    return present_names >= set(names) and is_fresh(found.not_valid_before_utc, found.not_valid_after_utc)


def _key_matches(cert: Path, key: Path) -> bool:
    """Return whether the key matches the certificate. A crash between the two writes causes a mismatch."""
    try:
        # Without a password, OpenSSL would ask for one on the terminal.
        ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER).load_cert_chain(cert, key, password="")
    except (OSError, ValueError):
        return False
    return True


def _authority(path: Path) -> "tuple[x509.Certificate, ec.EllipticCurvePrivateKey]":
    """Load the CA from a file. Generate a new CA if the file is missing or corrupt.

    The key and certificate share one file, so that they are written atomically.
    """
    from cryptography import x509  # noqa: PLC0415
    from cryptography.hazmat.primitives import serialization  # noqa: PLC0415
    from cryptography.hazmat.primitives.asymmetric import ec  # noqa: PLC0415
    from cryptography.x509.oid import NameOID  # noqa: PLC0415

    try:
        pem = path.read_bytes()
        key = serialization.load_pem_private_key(pem, password=None)
        assert isinstance(key, ec.EllipticCurvePrivateKey)
        return x509.load_pem_x509_certificate(pem), key
    except (FileNotFoundError, ValueError):
        pass
    key = ec.generate_private_key(ec.SECP256R1())
    # The name is unique, so that a client that trusts several nodes can distinguish their CAs.
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, f"meteora node {secrets.token_hex(8)}")])
    builder = _builder(name, name, key, key).not_valid_before(_AUTHORITY_STARTS).not_valid_after(_AUTHORITY_ENDS)
    usage = x509.KeyUsage(
        digital_signature=False,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        key_cert_sign=True,
        crl_sign=False,
        encipher_only=False,
        decipher_only=False,
    )
    builder = builder.add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
    certificate = _signed(builder.add_extension(usage, critical=True), key)
    replace_file(path, _key_pem(key) + _cert_pem(certificate), PRIVATE_FILE)
    return certificate, key


def _make(
    service: str, names: list[str], authority: "tuple[x509.Certificate, ec.EllipticCurvePrivateKey]"
) -> tuple[bytes, bytes]:
    """Generate a certificate. Return its PEM chain, including the CA, and its PEM key."""
    from cryptography import x509  # noqa: PLC0415
    from cryptography.hazmat.primitives.asymmetric import ec  # noqa: PLC0415
    from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID  # noqa: PLC0415

    issuer, issuer_key = authority
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, f"meteora {service}")])
    now = datetime.now(UTC)
    usages = [ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]
    builder = (
        _builder(name, issuer.subject, key, issuer_key)
        # Allow for clock skew on other hosts.
        .not_valid_before(now - timedelta(hours=1))
        .not_valid_after(now + VALIDITY)
        .add_extension(x509.SubjectAlternativeName(map(_general_name, names)), critical=False)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(x509.ExtendedKeyUsage(usages), critical=False)
    )
    return _cert_pem(_signed(builder, issuer_key)) + _cert_pem(issuer), _key_pem(key)


def _builder(
    subject: "x509.Name",
    issuer: "x509.Name",
    key: "ec.EllipticCurvePrivateKey",
    issuer_key: "ec.EllipticCurvePrivateKey",
) -> "x509.CertificateBuilder":
    from cryptography import x509  # noqa: PLC0415

    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
        .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(issuer_key.public_key()), critical=False)
    )


def _signed(builder: "x509.CertificateBuilder", key: "ec.EllipticCurvePrivateKey") -> "x509.Certificate":
    from cryptography.hazmat.primitives import hashes  # noqa: PLC0415

    return builder.sign(key, hashes.SHA256())


def _cert_pem(certificate: "x509.Certificate") -> bytes:
    from cryptography.hazmat.primitives import serialization  # noqa: PLC0415

    return certificate.public_bytes(serialization.Encoding.PEM)


def _key_pem(key: "ec.EllipticCurvePrivateKey") -> bytes:
    from cryptography.hazmat.primitives import serialization  # noqa: PLC0415

    return key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )


def _general_name(host: str) -> "x509.GeneralName":
    from cryptography import x509  # noqa: PLC0415

    try:
        return x509.IPAddress(ipaddress.ip_address(host))
    except ValueError:
        return x509.DNSName(host)
