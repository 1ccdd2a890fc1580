"""A port's certificates, which are validated at startup and reloaded when their files change.

Invariants:

- The active certificate, key and CA were loaded together, and the key matches the certificate. If a new set fails to
  load or changes during the reload, the old set stays active.
- A reload never affects open connections. Each new connection uses the current certificates.
"""

import asyncio
import ssl
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

from meteora.errors import ConfigurationError, MeteoraError
from meteora.observability.logs import OnceLog, get_logger
from meteora.pem import PemFile, certificates_in, load_pair, read_pem, why_not_for_grpc
from meteora.tls.contexts import HTTP2, Restrictions, client_context, server_context
from meteora.tls.counters import TlsCounters
from meteora.tls.self_signed import is_fresh

if TYPE_CHECKING:
    from cryptography import x509

POLL_SECONDS: Final = 1.0
"""Seconds between file checks. An external change is loaded once two consecutive checks find the same files."""

EXPIRY_WARNING: Final = timedelta(days=30)
"""How long before a certificate expires the node starts logging warnings."""

EXPIRY_CHECKS: Final = timedelta(days=1)
"""Interval between certificate expiry checks."""

RENEWAL_LOG_SECONDS: Final = 3600.0
"""Seconds between two log lines about a certificate that can't be renewed."""

_OTHERS: Final = 0o007

_log = get_logger("tls")


class TlsFiles(NamedTuple):
    """A port's certificate files, and the prefix of the options that configured them."""

    cert: Path
    """The chain: the port's certificate first, then the intermediate certificates up to the CA, if there are any."""
    key: Path
    ca: Path | None
    """The CA that must have signed the remote certificate, or None if no certificate is required."""
    prefix: str
    """Option name prefix: `--` or `--peer-`."""
    renew: Callable[[], object] | None = None
    """Blocking function that replaces a certificate that expires soon. None unless the node generated the files."""

    @property
    def all(self) -> tuple[Path, ...]:
        """The paths of all configured files."""
        return (self.cert, self.key) if self.ca is None else (self.cert, self.key, self.ca)


@dataclass(frozen=True, slots=True, kw_only=True)
class Loaded:
    """A set of certificates that were loaded together, with their SSL contexts."""

    server: ssl.SSLContext = field(repr=False)
    client: ssl.SSLContext = field(repr=False)
    cert_pem: bytes = field(repr=False)
    key_pem: bytes = field(repr=False)
    ca_pem: bytes | None = field(repr=False)
    starts_at: datetime
    expires_at: datetime
    ca_expires_at: datetime | None
    """Expiry time of the trusted CA whose name matches the chain's issuer, or None if none is found."""
    why_not_for_grpc: str | None
    """The reason why gRPC's C library can't use the certificate's key type, or None if it can."""


class Certificates:
    """A port's active certificates. `keep_current` reloads them when the files change."""

    def __init__(
        self,
        files: TlsFiles,
        *,
        alpn: Sequence[str] = (HTTP2,),
        checks_address: bool = True,
        serves_clients: bool = False,
        restrictions: Restrictions | None = None,
    ) -> None:
        """Load the files, or raise `ConfigurationError`. This call blocks.

        `alpn` lists the port's protocols in order of preference. `checks_address` enables hostname verification for
        outgoing connections if a CA is configured. `serves_clients` means that the port serves arbitrary gRPC clients,
        not only nodes.
        """
        self.files = files
        self.counters = TlsCounters()
        self._alpn = tuple(alpn)
        self._checks_address = checks_address
        self._serves_clients = serves_clients
        self._restrictions = restrictions or Restrictions()
        self._renewal_log = OnceLog(_log, again_after_seconds=RENEWAL_LOG_SECONDS)
        self._tried = _fingerprint(files)
        self._changed_to: object = None
        self._failure = ""
        """The error from the last load attempt, or an empty string if it succeeded."""
        self.current = self._load()
        self._warn_of_files(self.current)
        self._note_expiry()

    async def keep_current(self) -> None:
        """Reload the files whenever they change, until cancelled."""
        while True:
            await asyncio.sleep(POLL_SECONDS)
            try:
                loaded = await asyncio.to_thread(self._load_changed)
            except Exception:  # noqa: BLE001  a loading bug must not stop the polling
                _log.exception("certificates can't be checked", cert=self.files.cert)
                continue
            if loaded is not None:
                self.current = loaded
                self.counters.reloads += 1
                _log.info("new certificates are in use", cert=self.files.cert, expires=f"{loaded.expires_at:%Y-%m-%d}")
                self._note_expiry()
            elif datetime.now(UTC) >= self._next_expiry_check:
                self._note_expiry()

    def _load_changed(self) -> Loaded | None:
        """Renew the certificate if due, and load changed files once stable. Return None if nothing new was loaded."""
        if self.files.renew is not None and not is_fresh(self.current.starts_at, self.current.expires_at):
            self._renew(self.files.renew)
        found = _fingerprint(self.files)
        if found == self._tried and not self._failure:
            self._changed_to = None
            return None
        if found != self._changed_to:
            self._changed_to = found
            return None
        try:
            loaded = self._load()
        except ConfigurationError as error:
            loaded, cause = None, str(error)
        else:
            cause = ""
        if _fingerprint(self.files) != found:
            return None  # The files were still being written.
        is_news = (found, cause) != (self._tried, self._failure)
        # Failed loads are retried, because the fingerprint does not change when a file becomes readable.
        self._tried, self._failure = found, cause
        if loaded is not None:
            self._warn_of_files(loaded)
        elif is_news:
            self.counters.failed_reloads += 1
            _log.error("new certificates can't be used: the old ones stay in use", cause=cause)
        return loaded

    def _renew(self, renew: Callable[[], object]) -> None:
        try:
            renew()
        except MeteoraError as error:
            self._renewal_log.error("certificate can't be renewed", self.files.cert, cause=error)
        else:
            self._changed_to = _fingerprint(self.files)  # Only `renew` writes these files, so they are complete.

    def _load(self) -> Loaded:
        files = self.files
        cert, key = self._read("cert-file", files.cert), self._read("key-file", files.key)
        ca = None if files.ca is None else self._read("trusted-ca-file", files.ca)
        chain = certificates_in(cert)
        server, client = server_context(ca, self._alpn), client_context(ca, checks_address=self._checks_address)
        for context in (server, client):
            self._restrictions.apply(context)
            load_pair(context, cert, key)
        return Loaded(
            server=server,
            client=client,
            cert_pem=cert.content,
            key_pem=key.content,
            ca_pem=None if ca is None else ca.content,
            starts_at=max(each.not_valid_before_utc for each in chain),
            expires_at=min(each.not_valid_after_utc for each in chain),
            ca_expires_at=_issuer_expiry(chain[-1], server),
            why_not_for_grpc=why_not_for_grpc(chain[0]),
        )

    def _read(self, option: str, path: Path) -> PemFile:
        return read_pem(path, f"{self.files.prefix}{option}")

    def _warn_of_files(self, loaded: Loaded) -> None:
        if self._serves_clients and loaded.why_not_for_grpc:
            _log.warning("many gRPC clients can't connect", cert=self.files.cert, cause=loaded.why_not_for_grpc)
        try:
            mode = self.files.key.stat().st_mode & 0o777
        except OSError:
            return  # The file has just been removed; the next check reports that.
        if mode & _OTHERS:
            _log.warning(
                "other users can access the key file: run chmod o-rwx on it", key=self.files.key, mode=f"{mode:03o}"
            )

    def _note_expiry(self) -> None:
        now, loaded = datetime.now(UTC), self.current
        self._next_expiry_check = now + EXPIRY_CHECKS
        expires_at = self.counters.expires_at = min(loaded.expires_at, loaded.ca_expires_at or loaded.expires_at)
        file = self.files.cert if expires_at == loaded.expires_at else self.files.ca
        warn: Callable[..., None] = _log.warning
        where = {"cert": file, "expires": f"{expires_at:%Y-%m-%d %H:%M}Z"}
        if expires_at <= now:
            warn("certificate has expired: replace the file, clients reject it", **where)
        elif expires_at - now < EXPIRY_WARNING:
            warn("certificate expires soon: replace the file, the node reloads it", **where)
        if loaded.starts_at > now:
            warn("certificate is not valid yet", cert=self.files.cert, starts=f"{loaded.starts_at:%Y-%m-%d %H:%M}Z")


def _issuer_expiry(certificate: "x509.Certificate", context: ssl.SSLContext) -> datetime | None:
    """Return the latest expiry of the trusted CAs that match the issuer. A renewed CA may appear twice."""
    from cryptography import x509  # noqa: PLC0415

    # `cryptography` is stricter than OpenSSL, so skip a bundle's unrelated CAs and ignore parse errors.
    with suppress(ValueError, x509.InvalidVersion):
        name = certificate.issuer.public_bytes()
        named = [
            x509.load_der_x509_certificate(each) for each in context.get_ca_certs(binary_form=True) if name in each
        ]
        return max((each.not_valid_after_utc for each in named if each.subject == certificate.issuer), default=None)
    return None


def _fingerprint(files: TlsFiles) -> object:
    """Return each file's device, inode, size and modification time, or its errno, to detect changes."""
    return tuple(map(_state_of, files.all))


def _state_of(path: Path) -> object:
    try:
        found = path.stat()
    except OSError as error:
        return error.errno
    return found.st_dev, found.st_ino, found.st_size, found.st_mtime_ns
