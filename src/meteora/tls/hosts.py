"""Matching of certificates against hosts, following etcd and Go's `crypto/x509`."""

import asyncio
import ipaddress
import re
from collections.abc import Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from meteora.lookups import addresses_of, name_of

NAMES_AT_ONCE: Final = 32
"""Maximum concurrent forward DNS lookups per certificate check, so that they don't starve lookups of peer addresses."""

_LABEL: Final = r"[a-z0-9_][a-z0-9_-]*"
_HOST_NAME: Final = re.compile(rf"{_LABEL}(\.{_LABEL})*")


class Hosts(NamedTuple):
    """The hosts in a certificate's subjectAltName. Common names, URIs and email addresses don't count."""

    dns_names: Sequence[str] = ()
    addresses: Sequence[str] = ()

    def include(self, host: str) -> bool:
        """Return whether the certificate covers a name or IP address. A wildcard matches the first label."""
        if address := _address(host.removeprefix("[").removesuffix("]")):
            return address in map(_address, self.addresses)
        # Fold only ASCII case: Python's `lower` would turn the Kelvin sign into k.
        name, patterns = _lower(host), set(map(_lower, self.dns_names))
        relative = name.removesuffix(".")
        if name in patterns and name not in {"", "."}:
            return True
        _, dot, domain = relative.partition(".")
        return bool(_HOST_NAME.fullmatch(relative)) and (
            relative in patterns or bool(dot and f"*.{domain}" in patterns)
        )

    async def match_by_dns(self, address: str) -> bool:
        """Return whether a DNS name resolves to `address`, or its reverse lookup matches a DNS name."""
        address = _address(address)
        names = [name for name in self.dns_names if not name.startswith("*.")]
        places = asyncio.Semaphore(NAMES_AT_ONCE)
        lookups = [asyncio.ensure_future(_resolves_to(name, address, places)) for name in names]
        lookups.append(asyncio.ensure_future(self._match_reverse_lookup(address)))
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

    async def _match_reverse_lookup(self, address: str) -> bool:
        name = (await name_of(address)).removesuffix(".")
        return any(name.endswith(each[1:]) if each.startswith("*.") else name == each for each in self.dns_names)


async def _resolves_to(name: str, address: str, places: asyncio.Semaphore) -> bool:
    async with places:
        return address in [_address(str(each[0])) for _, each in await addresses_of(name, 0)]


def _lower(name: str) -> str:
    return re.sub("[A-Z]", lambda letter: letter[0].lower(), name)


def _address(text: str) -> str:
    """Normalize an IP address, unwrapping IPv4-mapped addresses. Return an empty string if it is invalid."""
    try:
        address = ipaddress.ip_address(text.partition("%")[0])
    except ValueError:
        return ""
    return str(getattr(address, "ipv4_mapped", None) or address)
