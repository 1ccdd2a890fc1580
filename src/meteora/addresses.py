"""Parsing and formatting of addresses (host:port, with IPv6 hosts in brackets) and URLs.

Use these functions to validate addresses that come from users or other nodes.
"""

import ipaddress
import re
from collections.abc import Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from meteora.errors import ConfigurationError

_HOST_AND_PORT: Final = re.compile(r"(?:\[(?P<ipv6>[^\[\]]+)\]|(?P<name>[^\s\[\]:/,@=]+)):(?P<port>[0-9]{1,5})")

MAX_PORT: Final = 65_535

UNIX_PORT: Final = -1
"""Sentinel port that marks a Unix socket address. The host field holds the path."""

_UNIX_URL: Final = re.compile(r"unix(?P<tls>s?):(?://)?(?P<path>[^\s,?#]{1,107})")
"""A Unix socket URL. Linux limits socket paths to 107 bytes."""

MAX_HOST_CHARACTERS: Final = 253
"""Maximum length of a DNS name. A limit is needed because addresses appear in member records and responses."""


MAX_CLIENT_URLS: Final = 16
"""Maximum number of client URLs that a member advertises. They are stored in its member record."""


def ensure_member_name(name: str) -> None:
    """Raise `ConfigurationError` unless `name` is a valid member name."""
    if len(name) > MAX_HOST_CHARACTERS or not name.isprintable():
        raise ConfigurationError(
            f"{name[:40]!r} is not a name: expected up to {MAX_HOST_CHARACTERS} printable characters"
        )


class Address(NamedTuple):
    """A listener's address. `host` has no brackets; `str()` adds them for IPv6."""

    host: str
    port: int

    @property
    def is_unix(self) -> bool:
        """Whether this is a Unix socket."""
        return self.port == UNIX_PORT

    def __str__(self) -> str:
        if self.is_unix:
            return self.host
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


class Url(NamedTuple):
    """An address, and whether its connections use TLS."""

    address: Address
    is_tls: bool = False

    def __str__(self) -> str:
        return f"{'unix' if self.address.is_unix else 'http'}{'s' if self.is_tls else ''}://{self.address}"


def parse_url(text: str, *, min_port: int = 1) -> Url:
    """Parse a URL. Raise `ConfigurationError` unless it is http:// or https:// followed by an address."""
    scheme, _, address = text.strip().partition("://")
    if scheme.lower() in {"http", "https"}:
        with suppress(ConfigurationError):
            return Url(parse_address(address.removesuffix("/"), min_port=min_port), scheme.lower() == "https")
    raise ConfigurationError(f"{text[:300]!r} is not a node's URL: expected http://host:port or https://host:port")


def parse_client_url(text: str, *, min_port: int = 0) -> Url:
    """Parse a client URL like `parse_url`, but also accept unix://PATH and, for TLS, unixs://PATH."""
    if (match := _UNIX_URL.fullmatch(text.strip())) and text.strip().isprintable():
        return Url(Address(match["path"], UNIX_PORT), bool(match["tls"]))
    return parse_url(text, min_port=min_port)


def parse_address(text: str, *, min_port: int = 1) -> Address:
    """Return the address in `text`. Raise `ConfigurationError` if it is not host:port or [IPv6]:port."""
    host = text.strip().rpartition(":")[0].strip("[]")
    if len(host) > MAX_HOST_CHARACTERS:
        raise ConfigurationError(
            f"{text[:20]!r}... is not an address: a host has at most {MAX_HOST_CHARACTERS} characters"
        )
    match = _HOST_AND_PORT.fullmatch(text.strip())
    if match is None or not min_port <= int(match["port"]) <= MAX_PORT:
        raise ConfigurationError(f"{text!r} is not an address: expected host:port or [IPv6]:port, port 1-{MAX_PORT}")
    if match["ipv6"] is not None and not is_ipv6(match["ipv6"]):
        raise ConfigurationError(f"{text!r} is not an address: {match['ipv6']!r} is not an IPv6 address")
    return Address(match["ipv6"] or match["name"], int(match["port"]))


def parse_endpoints(endpoints: str | Sequence[str]) -> tuple[str, ...]:
    """Parse a comma-separated string or a sequence of endpoints, preserving order and dropping duplicates.

    Raise `ConfigurationError` if there are no endpoints or one is invalid.
    """
    texts = endpoints.split(",") if isinstance(endpoints, str) else endpoints
    parsed = tuple(dict.fromkeys(str(parse_address(text)) for text in texts if text.strip()))
    if not parsed:
        raise ConfigurationError("no endpoint is given: expected a comma-separated list of host:port")
    return parsed


def is_ipv6(host: str) -> bool:
    """Return whether `host`, without brackets, is an IPv6 address."""
    try:
        ipaddress.IPv6Address(host)
    except ValueError:
        return False
    return True


def is_wildcard(host: str) -> bool:
    """Return whether `host` is `0.0.0.0` or `::`, which mean all interfaces and identify no remote host."""
    return host in {"0.0.0.0", "::"}


def reachable_endpoint(advertised: str, answered_by: str) -> str | None:
    """Return the endpoint to dial for `advertised`, or None if it is not a valid address.

    A wildcard such as 0.0.0.0 does not identify a host. The best guess is then the host of `answered_by`, the node that
    sent the response.
    """
    try:
        address = parse_address(advertised)
    except ConfigurationError:
        return None
    if is_wildcard(address.host):
        return str(Address(parse_address(answered_by).host, address.port))
    return str(address)
