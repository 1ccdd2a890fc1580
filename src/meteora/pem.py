"""Certificates and keys in PEM files, and why one of them can't be used.

Nodes and clients read theirs through this module, and so both accept the same files and explain the same mistakes.

Rule: no key, and no part of one, is in a message.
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
"""The certificates of all authorities that browsers trust are a quarter of a MiB."""

_LABEL: Final = re.compile(rb"-----BEGIN ([A-Z0-9 ]+)-----")

_CERTIFICATES: Final = frozenset({b"CERTIFICATE", b"X509 CERTIFICATE", b"TRUSTED CERTIFICATE"})

_BINARY_FORMS: Final = {
    rb"\x30(\x82..|\x83...)\x02\x01\x03": "pkcs12 -nodes",
    rb"\x30([\x00-\x7f]|\x81.|\x82..)\x02\x01[\x00\x01]": "pkey -inform DER",
    rb"\x30(\x81.|\x82..)\x30": "x509 -inform DER",
}
"""The command that converts a binary file to PEM, by the first bytes of the file: a sequence, its length, and in it the
version of a format, or of a certificate another sequence."""

_KEYS_OF_GRPC: Final = frozenset({"RSA", "ECDSA on secp256r1", "ECDSA on secp384r1"})
"""The kinds of keys that BoringSSL accepts by default. gRPC does not change that."""

_REASONS: Final = {"EE_KEY_TOO_SMALL": "its key is too short, and RSA needs 2048 bits"}
"""OpenSSL's reasons in plainer words."""


class PemFile(NamedTuple):
    """A PEM file."""

    name: str
    """The file in messages: its path, after its option if there is one."""
    path: Path
    content: bytes
    """ASCII, with the line ends that OpenSSL reads."""

    @property
    def labels(self) -> set[bytes]:
        """Return the kinds of blocks in the file, such as `CERTIFICATE`."""
        return set(_LABEL.findall(self.content))

    @property
    def has_certificate(self) -> bool:
        """Return whether the file has the label of a certificate."""
        return bool(self.labels & _CERTIFICATES)

    @property
    def has_key(self) -> bool:
        """Return whether the file has the label of a private key."""
        return any(label.endswith(b"PRIVATE KEY") for label in self.labels)


def read_pem(path: Path, option: str = "") -> PemFile:
    """Read a file. Raises `ConfigurationError` if it can't be read, or holds nothing in PEM.

    `option`: the option that named the file, for messages.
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
    """Return the certificates in a file. Raises `ConfigurationError` if there is none that can be read."""
    # Takes longer to load than a command runs, and only TLS needs it.
    from cryptography import x509  # noqa: PLC0415

    try:
        return x509.load_pem_x509_certificates(file.content)
    except ValueError as error:
        raise ConfigurationError(_why_no_certificate(file)) from error


def load_authorities(context: ssl.SSLContext, file: PemFile) -> None:
    """Let `context` trust the certificates in a file. Raises `ConfigurationError` if there are none."""
    try:
        context.load_verify_locations(cadata=file.content.decode("ascii"))
    except (ssl.SSLError, ValueError) as error:
        raise ConfigurationError(_why_no_certificate(file)) from error


def load_pair(context: ssl.SSLContext, cert: PemFile, key: PemFile) -> None:
    """Let `context` show a certificate. Raise `ConfigurationError` with the reason if the files don't fit."""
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
    """Return why gRPC's C library can't use a certificate, or None if it can.

    The clients of that library are those in Python, C++, Ruby and PHP. Go and Java know more kinds of keys.
    """
    kind = _kind_of_key(certificate)
    if kind in _KEYS_OF_GRPC:
        return None
    return f"its key is {kind}, and gRPC accepts only RSA, or ECDSA on P-256 or P-384"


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
    """Return the ASCII in `data`, without the white space that editors and copying add.

    Everything else is in comments, in any encoding.
    """
    mark, encoding = encoding_of(data)
    text = data[len(mark) :].decode(encoding, errors="ignore")
    lines = [line.strip() for line in text.encode("ascii", errors="ignore").splitlines()]
    # An empty line has a meaning after the headers of an encrypted key alone.
    kept = [line for before, line in zip([b"", *lines], lines, strict=False) if line or b":" in before]
    return b"".join(line + b"\n" for line in kept)


def _without_pem(path: Path, data: bytes) -> str:
    """Return the format of a file without PEM."""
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
    return f"{file.name} contains no readable PEM certificate"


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
    """Return why a key is not that of the first certificate; None if it is."""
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
    """The key asks for a password."""


def _reject_encrypted() -> NoReturn:
    """Raise an error when OpenSSL needs a password. It would otherwise ask on the terminal."""
    raise _Encrypted


@contextmanager
def _as_path(content: bytes) -> Iterator[str]:
    """Give `content` a path for a while: OpenSSL reads a server's certificate and key only from files.

    The original files are read once, so that the checked content is the one in use, and because a pipe can't be read
    twice.
    """
    if sys.platform == "linux" and hasattr(os, "memfd_create"):
        # In memory: a container may have no temporary folder, and a key is not to be written to a disk.
        with os.fdopen(os.memfd_create("pem", os.MFD_CLOEXEC), "wb", buffering=0) as file:
            file.write(content)
            yield f"/proc/self/fd/{file.fileno()}"
    else:
        # Windows lets nobody else open a temporary file that is still open.
        with tempfile.TemporaryDirectory() as folder:
            (path := Path(folder, "pem")).write_bytes(content)
            yield str(path)
