import asyncio
import logging
import os
from collections.abc import Coroutine, Iterator
from contextlib import asynccontextmanager, suppress
from datetime import datetime, timedelta
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from cryptography.hazmat.primitives.asymmetric import ed25519
from cryptography.hazmat.primitives.serialization import (
    BestAvailableEncryption,
    Encoding,
    PrivateFormat,
    load_pem_private_key,
)

from meteora.errors import ConfigurationError, DataDirectoryError
from meteora.tls import Certificates, TlsFiles, certificates, self_signed
from meteora.tls.self_signed import self_signed_files
from tests.certificates import LATER, LONG_AGO, SOON, YESTERDAY, Authority
from tests.polling import until


@pytest.fixture
def authority(tmp_path: Path) -> Authority:
    return Authority(tmp_path / "authority")


@pytest.fixture(autouse=True)
def quick_looks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(certificates, "POLL_SECONDS", 0.01)


@pytest.fixture(autouse=True)
def all_is_told(caplog: pytest.LogCaptureFixture) -> Iterator[None]:
    with caplog.at_level(logging.INFO, logger="meteora"):
        yield


def told(caplog: pytest.LogCaptureFixture, event: str) -> list[str]:
    return [record.getMessage() for record in caplog.records if event in record.getMessage()]


def refusal(files: TlsFiles) -> str:
    with pytest.raises(ConfigurationError) as refused:
        Certificates(files)
    return str(refused.value)


@asynccontextmanager
async def watched(found: Certificates) -> Any:
    watching = asyncio.create_task(found.keep_current())
    try:
        yield found
    finally:
        watching.cancel()
        with suppress(asyncio.CancelledError):
            await watching


def run(story: Coroutine[Any, Any, None]) -> None:
    asyncio.run(story)


# At the start


def test_a_file_that_is_not_there_is_named_with_its_option(authority: Authority) -> None:
    files = authority.files("node")
    files.key.unlink()
    assert refusal(files) == f"--key-file {files.key} can't be read: No such file or directory"


def test_the_option_of_the_other_port_is_named_for_that(authority: Authority) -> None:
    files = authority.files("node", prefix="--peer-")
    files.cert.unlink()
    assert refusal(files).startswith(f"--peer-cert-file {files.cert} can't be read")


def test_a_key_of_another_certificate_is_named_with_both_files(authority: Authority) -> None:
    files = authority.files("node")._replace(key=authority.issue("other").key)
    assert refusal(files) == f"--key-file {files.key} does not belong to --cert-file {files.cert}"


@pytest.mark.parametrize(("field", "option"), [("cert", "--cert-file"), ("ca", "--trusted-ca-file")])
@pytest.mark.parametrize("content", ["nonsense", "-----BEGIN CERTIFICATE-----\n", "\u00e9"])
def test_what_is_no_certificate_is_named(authority: Authority, field: str, option: str, content: str) -> None:
    files = authority.files("node")
    getattr(files, field).write_text(content)
    assert refusal(files).startswith(f"{option} {getattr(files, field)} contains no readable PEM certificate")


@pytest.mark.parametrize(
    ("content", "problem"), [("", "is empty"), ("nonsense", "contains no readable PEM certificate or key")]
)
def test_what_is_no_key_is_named(authority: Authority, content: str, problem: str) -> None:
    files = authority.files("node")
    files.key.write_text(content)
    assert refusal(files).startswith(f"--key-file {files.key} {problem}")


def test_nobody_is_asked_for_the_password_of_a_key(authority: Authority) -> None:
    files = authority.files("node")
    key = load_pem_private_key(files.key.read_bytes(), None)
    files.key.write_bytes(
        key.private_bytes(Encoding.PEM, PrivateFormat.TraditionalOpenSSL, BestAvailableEncryption(b"secret"))
    )
    assert refusal(files).startswith(f"--key-file {files.key} is encrypted, which is not supported")


@pytest.mark.parametrize(("mode", "is_told"), [(0o600, False), (0o640, False), (0o644, True)])
def test_a_key_that_others_can_read_is_told_of(
    authority: Authority, mode: int, is_told: bool, caplog: pytest.LogCaptureFixture
) -> None:
    files = authority.files("node")
    files.key.chmod(mode)
    Certificates(files)
    assert bool(told(caplog, "other users can access the key file")) is is_told


@pytest.mark.parametrize(
    ("not_before", "not_after", "event"),
    [
        (LONG_AGO, YESTERDAY, "certificate has expired"),
        (LONG_AGO, SOON, "certificate expires soon"),
        (SOON, None, "certificate is not valid yet"),
    ],
)
def test_a_certificate_that_others_will_refuse_is_told_of(
    authority: Authority,
    not_before: datetime,
    not_after: datetime | None,
    event: str,
    caplog: pytest.LogCaptureFixture,
) -> None:
    Certificates(authority.files("node", not_before=not_before, not_after=not_after))
    assert len(told(caplog, event)) == 1


def test_of_a_good_one_nothing_is_told(authority: Authority, caplog: pytest.LogCaptureFixture) -> None:
    Certificates(authority.files("node"))
    assert not caplog.records


def test_when_it_ends_can_be_exported(authority: Authority) -> None:
    found = Certificates(authority.files("node", not_before=LONG_AGO, not_after=SOON))
    assert found.counters.expires_at == SOON.replace(microsecond=0)


@pytest.mark.parametrize("ends", [[SOON], [YESTERDAY, LATER], [LATER, YESTERDAY]])
def test_certificate_ends_with_the_last_copy_of_its_ca(authority: Authority, ends: list[datetime]) -> None:
    authority.ca.write_bytes(b"".join(map(authority.renewed_until, ends)))
    assert Certificates(authority.files("node")).counters.expires_at == max(ends).replace(microsecond=0)


def test_warning_names_the_ca_that_expires(authority: Authority, caplog: pytest.LogCaptureFixture) -> None:
    authority.ca.write_bytes(authority.renewed_until(SOON))
    Certificates(authority.files("node"))
    assert str(authority.ca) in "".join(told(caplog, "certificate expires soon"))


def test_another_ca_may_expire(authority: Authority, caplog: pytest.LogCaptureFixture, tmp_path: Path) -> None:
    authority.ca.write_bytes(Authority(tmp_path).renewed_until(YESTERDAY))
    Certificates(authority.files("node"))
    assert not caplog.records


def test_no_text_of_it_has_the_key(authority: Authority) -> None:
    found = Certificates(authority.files("node"))
    assert "PRIVATE" not in f"{found!r} {found.current!r}"


@pytest.mark.parametrize(("serves_clients", "lines"), [(True, 1), (False, 0)])
def test_key_that_grpc_rejects_is_logged_for_clients(
    authority: Authority, serves_clients: bool, lines: int, caplog: pytest.LogCaptureFixture
) -> None:
    pair = authority.issue_for(ed25519.Ed25519PrivateKey.generate())
    Certificates(TlsFiles(pair.cert, pair.key, None, "--"), serves_clients=serves_clients)
    found = told(caplog, "many gRPC clients can't connect")
    assert len(found) == lines
    assert all("its key is Ed25519" in line for line in found)


# Changes


def test_a_change_is_taken_up(authority: Authority, caplog: pytest.LogCaptureFixture) -> None:
    async def story() -> None:
        async with watched(Certificates(authority.files("node"))) as found:
            before = found.current
            authority.issue("node")
            await until(lambda: found.current is not before)
            assert found.current.cert_pem == found.files.cert.read_bytes() != before.cert_pem
            assert found.counters.reloads == 1

    run(story())
    assert len(told(caplog, "new certificates are in use")) == 1


def test_a_new_key_that_others_can_read_is_told_of(authority: Authority, caplog: pytest.LogCaptureFixture) -> None:
    async def story() -> None:
        async with watched(Certificates(authority.files("node"))) as found:
            authority.issue("node").key.chmod(0o644)
            await until(lambda: found.counters.reloads)

    run(story())
    assert len(told(caplog, "other users can access the key file")) == 1


def test_a_new_authority_is_taken_up(authority: Authority, tmp_path: Path) -> None:
    async def story() -> None:
        async with watched(Certificates(authority.files("node"))) as found:
            other = Authority(tmp_path / "other")
            other.ca.replace(authority.ca)
            await until(lambda: found.counters.reloads)
            assert found.current.ca_pem == authority.ca.read_bytes()

    run(story())


def test_a_link_that_leads_elsewhere_is_a_change(authority: Authority, tmp_path: Path) -> None:
    link = tmp_path / "current"
    first, second = authority.issue("first"), authority.issue("second")
    link.mkdir()
    for name, target in (("cert", first.cert), ("key", first.key)):
        (link / name).symlink_to(target)

    async def story() -> None:
        async with watched(Certificates(TlsFiles(link / "cert", link / "key", None, "--"))) as found:
            for name, target in (("cert", second.cert), ("key", second.key)):
                (link / "new").symlink_to(target)
                (link / "new").replace(link / name)
            await until(lambda: found.counters.reloads)
            assert found.current.cert_pem == second.cert.read_bytes()

    run(story())


@pytest.mark.parametrize("broken", ["cert", "key", "ca"])
def test_what_is_broken_leaves_the_old_ones_in_use_and_is_told_once(
    authority: Authority, broken: str, caplog: pytest.LogCaptureFixture
) -> None:
    async def story() -> None:
        async with watched(Certificates(authority.files("node"))) as found:
            before = found.current
            await asyncio.to_thread(getattr(found.files, broken).write_text, "nonsense")
            await until(lambda: found.counters.failed_reloads)
            # Several more looks at the same: nothing more is told.
            await asyncio.sleep(10 * certificates.POLL_SECONDS)
            assert found.current is before
            assert (found.counters.reloads, found.counters.failed_reloads) == (0, 1)

    run(story())
    (line,) = told(caplog, "new certificates can't be used: the old ones stay in use")
    assert f"{broken}." in line or f"{broken}-file" in line


def test_half_a_new_pair_leaves_the_old_one_in_use_until_the_other_half_is_there(
    authority: Authority, tmp_path: Path
) -> None:
    async def story() -> None:
        files = authority.files("node")
        new = Authority(tmp_path / "other").issue("node")
        async with watched(Certificates(files)) as found:
            before = found.current
            new.cert.replace(files.cert)
            await until(lambda: found.counters.failed_reloads)
            assert found.current is before
            new.key.replace(files.key)
            await until(lambda: found.counters.reloads)
            assert found.current.key_pem == files.key.read_bytes()

    run(story())


def test_a_file_that_is_gone_for_a_while_leaves_the_old_ones_in_use(authority: Authority) -> None:
    async def story() -> None:
        async with watched(Certificates(authority.files("node"))) as found:
            before = found.current
            found.files.cert.unlink()
            await until(lambda: found.counters.failed_reloads)
            assert found.current is before
            authority.issue("node")
            await until(lambda: found.counters.reloads)

    run(story())


def test_what_could_not_be_read_is_tried_again_although_no_file_was_written(
    authority: Authority, caplog: pytest.LogCaptureFixture
) -> None:
    """As when its owner or its mode is put right, or when there are file handles again."""

    def replace_within(path: Path, content: bytes) -> None:
        """In a way that `stat` does not tell."""
        before = path.stat()
        path.write_bytes(content.ljust(before.st_size)[: before.st_size])
        os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))

    async def story() -> None:
        files = authority.files("node")
        async with watched(Certificates(files)) as found:
            authority.issue("node")
            good = files.key.read_bytes()
            files.key.write_bytes(b"x" * len(good))
            await until(lambda: found.counters.failed_reloads)
            replace_within(files.key, good)
            await until(lambda: found.counters.reloads)
            assert found.current.key_pem == good
            assert found.counters.failed_reloads == 1

    run(story())


def test_the_end_of_a_certificate_is_told_while_a_node_runs(
    authority: Authority, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(certificates, "EXPIRY_CHECKS", SOON - SOON)

    async def story() -> None:
        async with watched(Certificates(authority.files("node", not_before=LONG_AGO, not_after=SOON))):
            await until(lambda: len(told(caplog, "certificate expires soon")) > 1)

    run(story())


def own_files(folder: Path) -> TlsFiles:
    make = partial(self_signed_files, folder, "kv", ["localhost"])
    return TlsFiles(*make(), None, "--", make)


def test_own_certificate_is_renewed_before_it_ends(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(self_signed, "VALIDITY", self_signed.RENEWAL - timedelta(days=1))
        found = Certificates(own_files(tmp_path))

    async def story() -> None:
        async with watched(found):
            await until(lambda: found.counters.reloads)

    run(story())
    assert self_signed.is_fresh(found.current.starts_at, found.current.expires_at)
    assert found.counters.reloads == 1


def test_renewal_that_fails_is_logged_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    attempts: list[None] = []

    def fail() -> None:
        attempts.append(None)
        raise DataDirectoryError("no space left")

    with monkeypatch.context() as patch:
        patch.setattr(self_signed, "VALIDITY", self_signed.RENEWAL)
        found = Certificates(own_files(tmp_path)._replace(renew=fail))

    async def story() -> None:
        async with watched(found):
            await until(lambda: len(attempts) > 3)

    run(story())
    assert len(told(caplog, "certificate can't be renewed")) == 1
