"""Happy Eyeballs (RFC 8305) for hosts with several addresses.

Addresses are tried in resolver order, alternating between IPv6 and IPv4. An unresponsive address delays the next
attempt by only `ATTEMPT_DELAY_SECONDS`, and the first connection wins. asyncio's event loop has this built in, but
uvloop does not.
"""

import asyncio
import socket
from collections.abc import Iterable, Sequence
from contextlib import suppress
from itertools import chain, zip_longest
from typing import Any, Final

from meteora.lookups import addresses_of

ATTEMPT_DELAY_SECONDS: Final = 0.25
"""Seconds to wait for a pending attempt before starting the next, as section 5 recommends."""

Address = tuple[int, Any]
"""Family and socket address."""


async def open_socket(host: str, port: int, source_host: str | None = None) -> socket.socket:
    """Return a socket connected to `host`. Raise `OSError` if all of its addresses fail.

    `source_host` is the source IP address. If it is not local or has the wrong family, the OS chooses the source
    address.
    """
    return await first_to_connect(interleave_families(await addresses_of(host, port)), source_host)


async def connect_protocol(protocol: asyncio.Protocol, sock: socket.socket, **options: Any) -> None:
    """Attach a protocol to a connected socket, passing `options` to the loop's `create_connection`.

    On failure or cancellation, call the protocol's `connection_lost`, because uvloop closes the socket without doing
    so.
    """
    try:
        await asyncio.get_running_loop().create_connection(lambda: protocol, sock=sock, **options)
    except BaseException:
        protocol.connection_lost(None)
        raise


async def first_to_connect(addresses: Sequence[Address], source_host: str | None = None) -> socket.socket:
    """Return a socket for the first address that connects. Raise `OSError` if all addresses fail."""
    loop = asyncio.get_running_loop()
    waiting = list(addresses)
    attempts: set[asyncio.Task[socket.socket]] = set()
    failures: list[OSError] = []
    try:
        while waiting or attempts:
            if waiting:
                attempts.add(loop.create_task(_connected(*waiting.pop(0), source_host)))
            timeout_seconds = ATTEMPT_DELAY_SECONDS if waiting else None
            done, _ = await asyncio.wait(attempts, timeout=timeout_seconds, return_when=asyncio.FIRST_COMPLETED)
            for attempt in done:
                attempts.discard(attempt)
                error = attempt.exception()
                if error is None:
                    return attempt.result()
                if not isinstance(error, OSError):
                    raise error
                failures.append(error)
    finally:
        await _give_up(attempts)
    raise cause_of(failures)


def interleave_families(addresses: Iterable[Address]) -> list[Address]:
    """Deduplicate addresses and interleave their families, starting with the first address."""
    by_family: dict[int, list[Address]] = {}
    for family, address in dict.fromkeys(addresses):
        by_family.setdefault(family, []).append((family, address))
    return [each for each in chain.from_iterable(zip_longest(*by_family.values())) if each is not None]


async def _connected(family: int, address: Any, source_host: str | None) -> socket.socket:
    connecting = socket.socket(family, socket.SOCK_STREAM)
    try:
        connecting.setblocking(False)
        if source_host:
            with suppress(OSError):
                connecting.bind((source_host, 0))
        await asyncio.get_running_loop().sock_connect(connecting, address)
    except BaseException:
        connecting.close()
        raise
    return connecting


async def _give_up(attempts: set[asyncio.Task[socket.socket]]) -> None:
    """Cancel the remaining attempts, and close the sockets of any that have already connected."""
    for attempt in attempts:
        attempt.cancel()
    for outcome in await asyncio.gather(*attempts, return_exceptions=True):
        if isinstance(outcome, socket.socket):
            outcome.close()


def cause_of(failures: Sequence[OSError]) -> OSError:
    """Combine the failures into one error, without duplicate reasons."""
    if len({failure.errno for failure in failures}) == 1:
        return failures[0]
    return OSError("; ".join(dict.fromkeys(str(failure.strerror or failure) for failure in failures)))
