"""Checks of a certificate against a host, by the rules of etcd, which are those of Go's `crypto/x509`."""

import asyncio
import ipaddress
import re
from collections.abc import Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from meteora.lookups import addresses_of, name_of

NAMES_AT_ONCE: Final = 32
"""Lookups at a time for one certificate. Its names must leave room for those of the peers."""

_LABEL: Final = r"[a-z0-9_][a-z0-9_-]*"
_HOST_NAME: Final = re.compile(rf"{_LABEL}(\.{_LABEL})*")


class Hosts(NamedTuple):
    """The hosts in a certificate's subjectAltName. A common name, a URI or an e-mail address names no host."""

    dns_names: Sequence[str] = ()
    addresses: Sequence[str] = ()

    def include(self, host: str) -> bool:
        """Return whether the certificate is for a name or an IP address. A wildcard stands for the first label."""
        if address := _address(host.removeprefix("[").removesuffix("]")):
            return address in map(_address, self.addresses)
        # Only ASCII has upper and lower case here: Python's `lower` would make a k of the Kelvin sign.
        name, patterns = _lower(host), set(map(_lower, self.dns_names))
        relative = name.removesuffix(".")
        if name in patterns and name not in {"", "."}:
            return True
        _, dot, domain = relative.partition(".")
        return bool(_HOST_NAME.fullmatch(relative)) and (
            relative in patterns or bool(dot and f"*.{domain}" in patterns)
        )

    async def lead_to(self, address: str) -> bool:
        """Return whether a name resolves to an address, or the address to one of the names."""
        address = _address(address)
        names = [name for name in self.dns_names if not name.startswith("*.")]
        places = asyncio.Semaphore(NAMES_AT_ONCE)
        lookups = [asyncio.ensure_future(_resolves_to(name, address, places)) for name in names]
        lookups.append(asyncio.ensure_future(self._have_name_of(address)))
        try:
            for lookup in asyncio.as_completed(lookups):
                with suppress(OSError, ValueError):
                    if await lookup:
                        return True
            return False
        finally:
            for lookup in lookups:
                lookup.cancel()
            await asyncio.gather(*lookups, return_exceptions=True)

    async def _have_name_of(self, address: str) -> bool:
        name = (await name_of(address)).removesuffix(".")
        return any(name.endswith(each[1:]) if each.startswith("*.") else name == each for each in self.dns_names)


async def _resolves_to(name: str, address: str, places: asyncio.Semaphore) -> bool:
    async with places:
        return address in [_address(str(each[0])) for _, each in await addresses_of(name, 0)]


def _lower(name: str) -> str:
    return re.sub("[A-Z]", lambda letter: letter[0].lower(), name)


def _address(text: str) -> str:
    """Return an IP address in its one short form, as IPv4 if it is mapped from that; empty if the text is none."""
    try:
        address = ipaddress.ip_address(text.partition("%")[0])
    except ValueError:
        return ""
    return str(getattr(address, "ipv4_mapped", None) or address)
