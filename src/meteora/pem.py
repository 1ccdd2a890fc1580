"""Loading of PEM certificates and keys, with diagnostics for unusable files.

Nodes and clients both use this module.

Messages must never contain key material.
"""

import os
import re
import shlex
import ssl
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple, NoReturn

from meteora.errors import ConfigurationError
from meteora.text_files import encoding_of, read_file

if TYPE_CHECKING:
    from cryptography import x509

MAX_PEM_BYTES: Final = 4 << 20
"""Maximum PEM file size. For comparison, a browser's full CA bundle is about 256 KiB."""

_LABEL: Final = re.compile(rb"-----BEGIN ([A-Z0-9 ]+)-----")

_CERTIFICATES: Final = frozenset({b"CERTIFICATE", b"X509 CERTIFICATE", b"TRUSTED CERTIFICATE"})

_BINARY_FORMS: Final = {
    rb"\x30(\x82..|\x83...)\x02\x01\x03": "pkcs12 -nodes",
    rb"\x30([\x00-\x7f]|\x81.|\x82..)\x02\x01[\x00\x01]": "pkey -inform DER",
    rb"\x30(\x81.|\x82..)\x30": "x509 -inform DER",
}
"""The openssl subcommand that converts a binary file to PEM, keyed by the file's leading bytes. These are an ASN.1
SEQUENCE tag and length, followed by a version number or, in a certificate, another SEQUENCE.
"""

_GRPC_KEY_TYPES: Final = frozenset({"RSA", "ECDSA on secp256r1", "ECDSA on secp384r1"})
"""The key types that BoringSSL accepts by default. gRPC keeps that default."""

_REASONS: Final = {"EE_KEY_TOO_SMALL": "its key is too short, and RSA needs 2048 bits"}
"""Readable explanations for OpenSSL reason codes."""


class PemFile(NamedTuple):
    """A PEM file."""

    name: str
    """Display name for messages: the path, preceded by the option name if there is one."""
    path: Path
    content: bytes
    """The content as ASCII, with line endings normalized for OpenSSL."""

    @property
    def labels(self) -> set[bytes]:
        """The block labels in the file, such as `CERTIFICATE`."""
        return set(_LABEL.findall(self.content))

    @property
    def has_certificate(self) -> bool:
        """Whether the file has a certificate block."""
        return bool(self.labels & _CERTIFICATES)

    @property
    def has_key(self) -> bool:
        """Whether the file has a private key block."""
        return any(label.endswith(b"PRIVATE KEY") for label in self.labels)


def read_pem(path: Path, option: str = "") -> PemFile:
    """Read a PEM file. Raises `ConfigurationError` if it is unreadable or has no PEM blocks.

    `option` is the option that specified the file, for messages.
    """
    name = f"{option} {path}".lstrip()
    try:
        data = read_file(path, MAX_PEM_BYTES)
    except ConfigurationError as error:
        raise ConfigurationError(f"{option} {error}".lstrip()) from error
    file = PemFile(name, path, _normalized(data))
    if not file.labels:
        raise ConfigurationError(f"{name} {_without_pem(path, data)}")
    return file


def certificates_in(file: PemFile) -> "list[x509.Certificate]":
    """Return the certificates in a file. Raises `ConfigurationError` if there are none or one is malformed."""
    # This import takes longer than a typical command, and only TLS needs it.
    from cryptography import x509  # noqa: PLC0415

    try:
        return x509.load_pem_x509_certificates(file.content)
    except ValueError as error:
        raise ConfigurationError(_why_no_certificate(file)) from error


def load_authorities(context: ssl.SSLContext, file: PemFile) -> None:
    """Load a file's certificates into `context` as trusted CAs. Raises `ConfigurationError` if there are none."""
    try:
        context.load_verify_locations(cadata=file.content.decode("ascii"))
    except (ssl.SSLError, ValueError) as error:
        raise ConfigurationError(_why_no_certificate(file)) from error


def load_pair(context: ssl.SSLContext, cert: PemFile, key: PemFile) -> None:
    """Load a certificate and key into `context`. Raise `ConfigurationError` if they are unusable or mismatched."""
    try:
        with _as_path(cert.content) as cert_path, _as_path(key.content) as key_path:
            context.load_cert_chain(cert_path, key_path, password=_reject_encrypted)
    except _Encrypted:
        raise ConfigurationError(
            f"{key.name} is encrypted, which is not supported: decrypt it with `openssl pkey -in {_quoted(key.path)} "
            "-out NEW_FILE`"
        ) from None
    except (ssl.SSLError, ValueError) as error:
        raise ConfigurationError(_why_no_pair(cert, key, error)) from error


def why_not_for_grpc(certificate: "x509.Certificate") -> str | None:
    """Return why gRPC's C library can't use a certificate's key type, or None if it can.

    The official gRPC packages for Python, C++, Ruby and PHP use that library. Go and Java support more key types.
    """
    kind = _kind_of_key(certificate)
    if kind in _GRPC_KEY_TYPES:
        return None
    return f"its key is {kind}, and gRPC's C library accepts only RSA, or ECDSA on P-256 or P-384"


def _kind_of_key(certificate: "x509.Certificate") -> str:
    from cryptography.hazmat.primitives.asymmetric import ec, rsa  # noqa: PLC0415
    from cryptography.x509.oid import PublicKeyAlgorithmOID  # noqa: PLC0415

    key = certificate.public_key()
    if isinstance(key, ec.EllipticCurvePublicKey):
        return f"ECDSA on {key.curve.name}"
    if isinstance(key, rsa.RSAPublicKey):
        is_plain = certificate.public_key_algorithm_oid == PublicKeyAlgorithmOID.RSAES_PKCS1_v1_5
        return "RSA" if is_plain else "RSA-PSS"
    return type(key).__name__.removesuffix("PublicKey")


def _normalized(data: bytes) -> bytes:
    """Return the ASCII content of `data`, without whitespace added by editors or copy and paste.

    Non-ASCII characters are dropped, because they belong only in comments.
    """
    mark, encoding = encoding_of(data)
    text = data[len(mark) :].decode(encoding, errors="ignore")
    lines = [line.strip() for line in text.encode("ascii", errors="ignore").splitlines()]
    # An empty line is significant only after the headers of an encrypted key.
    kept = [line for before, line in zip([b"", *lines], lines, strict=False) if line or b":" in before]
    return b"".join(line + b"\n" for line in kept)


def _without_pem(path: Path, data: bytes) -> str:
    """Describe a file that has no PEM blocks, as a phrase to follow its name."""
    if not data.strip():
        return "is empty"
    if b"\0" in data and b"B\0E\0G\0I\0N" in data:
        return "is in UTF-16 without a byte order mark: save it as UTF-8"
    command = next((command for begin, command in _BINARY_FORMS.items() if re.match(begin, data, re.DOTALL)), None)
    if command is None:
        return "contains no readable PEM certificate or key"
    form = "PKCS#12" if command.startswith("pkcs12") else "DER"
    return f"is in {form}, not in PEM: convert it with `openssl {command} -in {_quoted(path)} -out NEW_FILE`"


def _why_no_certificate(file: PemFile) -> str:
    if file.has_key and not file.has_certificate:
        return f"{file.name} holds a private key, and no certificate: were the two files swapped?"
    return f"{file.name} contains no readable PEM certificate, or has a malformed one"


def _why_no_pair(cert: PemFile, key: PemFile, error: Exception) -> str:
    if not cert.has_certificate:
        return _why_no_certificate(cert)
    if not key.has_key:
        return f"{key.name} holds no private key{', but a certificate' if key.has_certificate else ''}"
    if b"OPENSSH PRIVATE KEY" in key.labels:
        return f"{key.name} is in OpenSSH format: convert a copy with `ssh-keygen -p -m PEM -f COPY`"
    reason = getattr(error, "reason", None) or "OpenSSL gives no reason"
    reason = _REASONS.get(reason, reason.lower().replace("_", " "))
    try:
        return _mismatch(cert, key) or f"{cert.name} can't be used: {reason}"
    except ModuleNotFoundError:
        # meteora-kv-client does not install cryptography.
        return f"{cert.name} can't be used with {key.name}: {reason}"


def _mismatch(cert: PemFile, key: PemFile) -> str | None:
    """Return why the key does not match the first certificate, or None if it matches."""
    from cryptography.exceptions import UnsupportedAlgorithm  # noqa: PLC0415
    from cryptography.hazmat.primitives.serialization import load_pem_private_key  # noqa: PLC0415

    chain = certificates_in(cert)
    try:
        public_key = load_pem_private_key(key.content, None).public_key()
    except (ValueError, TypeError, UnsupportedAlgorithm):
        return f"{key.name} contains no readable PEM private key"
    if public_key == chain[0].public_key():
        return None
    if any(public_key == each.public_key() for each in chain):
        return (
            f"{cert.name} has its certificates in the wrong order: the one that matches {key.name} must come first, "
            "followed by the chain up to the CA"
        )
    return f"{key.name} does not belong to {cert.name}"


def _quoted(path: Path) -> str:
    return shlex.quote(str(path))


class _Encrypted(Exception):
    """The key is password-protected."""


def _reject_encrypted() -> NoReturn:
    """Raise an error when OpenSSL needs a password. It would otherwise ask on the terminal."""
    raise _Encrypted


@contextmanager
def _as_path(content: bytes) -> Iterator[str]:
    """Yield a temporary path with `content`, because `ssl` loads certificate chains and keys only from files.

    The original files are not reopened here, so that the validated content is also the content in use, and because a
    pipe can't be read twice.
    """
    if sys.platform == "linux" and hasattr(os, "memfd_create"):
        # Use memory: a container may have no temporary directory, and keys should not be written to disk.
        with os.fdopen(os.memfd_create("pem", os.MFD_CLOEXEC), "wb", buffering=0) as file:
            file.write(content)
            yield f"/proc/self/fd/{file.fileno()}"
    else:
        # On Windows, a temporary file can't be opened a second time while it is still open.
        with tempfile.TemporaryDirectory() as folder:
            (path := Path(folder, "pem")).write_bytes(content)
            yield str(path)
