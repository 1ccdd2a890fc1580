"""The text of addresses: host:port, with an IPv6 host in brackets, and URLs, which have a scheme before that.

This module checks addresses from people and other nodes once. All other code has strings that were parsed.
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
"""The port in the address of a Unix socket, whose host is its path."""

_UNIX_URL: Final = re.compile(r"unix(?P<tls>s?):(?://)?(?P<path>[^\s,?#]{1,107})")
"""Linux allows 107 bytes in the path of a socket."""

MAX_HOST_CHARACTERS: Final = 253
"""Characters of the longest name in DNS. Addresses are in the records of members and in every reply, so their length
must have a limit."""


MAX_CLIENT_URLS: Final = 16
"""URLs that a member advertises to clients. They are in its record, as its name is."""


def ensure_member_name(name: str) -> None:
    """Raise `ConfigurationError` unless a member can have this name."""
    if len(name) > MAX_HOST_CHARACTERS or not name.isprintable():
        raise ConfigurationError(
            f"{name[:40]!r} is not a name: expected up to {MAX_HOST_CHARACTERS} printable characters"
        )


class Address(NamedTuple):
    """The address of a listener. The host is without brackets; the text has them where they are necessary."""

    host: str
    port: int

    @property
    def is_unix(self) -> bool:
        """Return whether this is a Unix socket."""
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
    """Return the URL in `text`. Raise `ConfigurationError` unless it is http:// or https:// and an address."""
    scheme, _, address = text.strip().partition("://")
    if scheme.lower() in {"http", "https"}:
        with suppress(ConfigurationError):
            return Url(parse_address(address.removesuffix("/"), min_port=min_port), scheme.lower() == "https")
    raise ConfigurationError(f"{text[:300]!r} is not a node's URL: expected http://host:port or https://host:port")


def parse_client_url(text: str, *, min_port: int = 0) -> Url:
    """Return a URL for clients, which may also be unix://PATH, or unixs://PATH with TLS. Raise as `parse_url`."""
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
    """Return the endpoints in one string with commas, or in several strings: each once, in order.

    Raise `ConfigurationError` if there is none, or if one does not parse.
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
    """Return whether `host` stands for every interface of its machine, and so for no host on another machine."""
    return host in {"0.0.0.0", "::"}


def reachable_endpoint(advertised: str, answered_by: str) -> str | None:
    """Return the endpoint at which `advertised` can be reached from here; None if it is not an address.

    A node that advertises 0.0.0.0 has not named its host. Its most likely host is the one that is known to run a node:
    the sender of the reply.
    """
    try:
        address = parse_address(advertised)
    except ConfigurationError:
        return None
    if is_wildcard(address.host):
        return str(Address(parse_address(answered_by).host, address.port))
    return str(address)
