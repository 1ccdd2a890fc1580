"""Files that people save as certificates and keys: they work, or the message names the cause."""

import os
import shutil
import ssl
import subprocess
import threading
from collections.abc import Callable
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec, ed448, ed25519, rsa
from cryptography.hazmat.primitives.asymmetric.types import CertificateIssuerPrivateKeyTypes
from cryptography.hazmat.primitives.serialization import (
    BestAvailableEncryption,
    Encoding,
    NoEncryption,
    PrivateFormat,
    load_pem_private_key,
    pkcs12,
)

from meteora.errors import ConfigurationError
from meteora.pem import certificates_in, load_authorities, load_pair, read_pem, why_not_for_grpc
from tests.certificates import Authority, Pair


@pytest.fixture
def authority(tmp_path: Path) -> Authority:
    return Authority(tmp_path / "authority")


@pytest.fixture
def pair(authority: Authority) -> Pair:
    return authority.issue("node")


def rejection(cert: Path, key: Path) -> str:
    with pytest.raises(ConfigurationError) as rejected:
        load_pair(ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), read_pem(cert, "--cert"), read_pem(key, "--key"))
    return str(rejected.value)


SAVED: dict[str, Callable[[bytes], bytes]] = {
    "as it was made": lambda data: data,
    "UTF-8 with a mark": lambda data: b"\xef\xbb\xbf" + data,
    "UTF-16": lambda data: data.decode().encode("utf-16"),
    "CRLF": lambda data: data.replace(b"\n", b"\r\n"),
    "no last newline": bytes.rstrip,
    "indented": lambda data: b"".join(b"    " + line for line in data.splitlines(keepends=True)),
    "empty lines": lambda data: data.replace(b"\n", b"\n\n"),
    "a comment in Latin-1": lambda data: b"Subject: Jos\xe9\n" + data,
}


@pytest.mark.parametrize("saved", SAVED.values(), ids=SAVED)
def test_certificates_and_keys_are_read_as_people_save_them(
    authority: Authority, pair: Pair, saved: Callable[[bytes], bytes]
) -> None:
    for path in (authority.ca, *pair):
        path.write_bytes(saved(path.read_bytes()))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    load_pair(context, read_pem(pair.cert), read_pem(pair.key))
    load_authorities(context, read_pem(authority.ca))
    assert context.cert_store_stats()["x509_ca"] == 1


def test_pair_is_loaded_where_python_makes_no_files_in_memory(pair: Pair, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(os, "memfd_create", raising=False)
    load_pair(ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), read_pem(pair.cert), read_pem(pair.key))


def test_encrypted_key_is_named_with_the_way_out(pair: Pair) -> None:
    key = load_pem_private_key(pair.key.read_bytes(), None)
    for form in (PrivateFormat.PKCS8, PrivateFormat.TraditionalOpenSSL):
        pair.key.write_bytes(key.private_bytes(Encoding.PEM, form, BestAvailableEncryption(b"secret")))
        assert f"--key {pair.key} is encrypted" in rejection(*pair)
        assert f"openssl pkey -in {pair.key}" in rejection(*pair)


def test_chain_in_the_wrong_order_is_named(authority: Authority, pair: Pair) -> None:
    pair.cert.write_bytes(authority.ca.read_bytes() + pair.cert.read_bytes())
    assert rejection(*pair).startswith(f"--cert {pair.cert} has its certificates in the wrong order")


def test_key_of_another_certificate_is_named(authority: Authority, pair: Pair) -> None:
    other = authority.issue("other").key
    assert rejection(pair.cert, other) == f"--key {other} does not belong to --cert {pair.cert}"


def test_files_that_were_swapped_are_named(pair: Pair) -> None:
    assert "holds a private key, and no certificate" in rejection(pair.key, pair.cert)
    assert "holds no private key, but a certificate" in rejection(pair.cert, pair.cert)


def test_binary_certificate_is_named_with_its_conversion(pair: Pair) -> None:
    certificate = x509.load_pem_x509_certificate(pair.cert.read_bytes())
    pair.cert.write_bytes(certificate.public_bytes(Encoding.DER))
    assert rejection(*pair).startswith(
        f"--cert {pair.cert} is in DER, not in PEM: convert it with `openssl x509 -inform"
    )


def test_binary_key_is_named_with_its_conversion(pair: Pair) -> None:
    key = load_pem_private_key(pair.key.read_bytes(), None)
    for form in (PrivateFormat.PKCS8, PrivateFormat.TraditionalOpenSSL):
        pair.key.write_bytes(key.private_bytes(Encoding.DER, form, NoEncryption()))
        assert "is in DER, not in PEM: convert it with `openssl pkey -inform" in rejection(*pair)


def test_pkcs12_is_named_with_its_conversion(pair: Pair) -> None:
    key = load_pem_private_key(pair.key.read_bytes(), None)
    certificate = x509.load_pem_x509_certificate(pair.cert.read_bytes())
    assert isinstance(key, ec.EllipticCurvePrivateKey)
    pair.cert.write_bytes(
        pkcs12.serialize_key_and_certificates(b"node", key, certificate, None, BestAvailableEncryption(b"secret"))
    )
    assert "is in PKCS#12, not in PEM: convert it with `openssl pkcs12" in rejection(*pair)


@pytest.mark.parametrize(
    ("content", "problem"),
    [
        (b"", "is empty"),
        (b"nonsense", "contains no readable PEM certificate or key"),
        ("-----BEGIN CERTIFICATE-----\n".encode("utf-16-le"), "is in UTF-16 without a byte order mark"),
        (b"-----BEGIN CERTIFICATE-----\nMIIB\n-----END CERTIFICATE-----\n", "contains no readable PEM certificate"),
    ],
)
def test_file_without_a_certificate_is_named(pair: Pair, content: bytes, problem: str) -> None:
    pair.cert.write_bytes(content)
    assert rejection(*pair).startswith(f"--cert {pair.cert} {problem}")


def test_key_in_the_form_of_openssh_is_named(pair: Pair) -> None:
    key = ed25519.Ed25519PrivateKey.generate()
    pair.key.write_bytes(key.private_bytes(Encoding.PEM, PrivateFormat.OpenSSH, NoEncryption()))
    assert "is in OpenSSH format" in rejection(*pair)


def test_endless_file_is_rejected() -> None:
    with pytest.raises(ConfigurationError, match="/dev/zero is longer than"):
        read_pem(Path("/dev/zero"))


def test_pair_comes_through_pipes(pair: Pair, tmp_path: Path) -> None:
    """As from `--cert <(command)`, which can be read once."""
    pipes = Pair(tmp_path / "cert", tmp_path / "key")
    writers = []
    for pipe, file in zip(pipes, pair, strict=True):
        os.mkfifo(pipe)
        writers.append(threading.Thread(target=pipe.write_bytes, args=[file.read_bytes()]))
        writers[-1].start()
    load_pair(ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), read_pem(pipes.cert), read_pem(pipes.key))
    for writer in writers:
        writer.join()


@pytest.mark.parametrize(
    ("key", "kind"),
    [
        (ec.generate_private_key(ec.SECP256R1()), None),
        (ec.generate_private_key(ec.SECP384R1()), None),
        (rsa.generate_private_key(65537, 2048), None),
        (ec.generate_private_key(ec.SECP521R1()), "ECDSA on secp521r1"),
        (ed25519.Ed25519PrivateKey.generate(), "Ed25519"),
        (ed448.Ed448PrivateKey.generate(), "Ed448"),
    ],
    ids=lambda value: type(value).__name__,
)
def test_key_that_grpc_rejects_is_named(
    authority: Authority, key: CertificateIssuerPrivateKeyTypes, kind: str | None
) -> None:
    (certificate,) = certificates_in(read_pem(authority.issue_for(key).cert))
    reason = why_not_for_grpc(certificate)
    assert reason == (kind and f"its key is {kind}, and gRPC's C library accepts only RSA, or ECDSA on P-256 or P-384")


@pytest.mark.skipif(shutil.which("openssl") is None, reason="openssl is not installed")
def test_rsa_pss_key_is_told_from_rsa(tmp_path: Path) -> None:
    cert = tmp_path / "cert"
    command = "openssl req -x509 -newkey rsa-pss -pkeyopt rsa_keygen_bits:2048 -nodes -subj /CN=node -keyout /dev/null"
    subprocess.run([*command.split(), "-out", cert], check=True, capture_output=True)
    (certificate,) = certificates_in(read_pem(cert))
    assert "its key is RSA-PSS" in (why_not_for_grpc(certificate) or "")
