"""Asynchronous DNS lookups that do not block each other.

A lookup can't be cancelled, and takes many seconds if no name server responds. uvloop runs only two at a time, so
retries for one unreachable peer would delay all other names. Here each lookup gets its own thread, and concurrent
callers with the same query share it. The threads are daemons, so they don't delay shutdown.
"""

import asyncio
import ipaddress
import socket
from collections.abc import Callable
from concurrent.futures import Future
from functools import partial
from threading import Thread
from typing import Any, Final, TypeVar

_T = TypeVar("_T")

MAX_LOOKUPS: Final = 256
"""Maximum number of distinct concurrent lookups. Each needs a thread."""

_running: Final[dict[object, Future[Any]]] = {}


async def addresses_of(host: str, port: int) -> list[tuple[int, Any]]:
    """Resolve a host to (family, socket address) pairs. Raises `OSError` or `ValueError`."""
    look_up = partial(socket.getaddrinfo, host, port, type=socket.SOCK_STREAM)
    found = look_up() if _is_address(host) else await _shared((host, port), look_up)
    return [(family, address) for family, _, _, _, address in found]


async def name_of(address: str) -> str:
    """Return the reverse DNS name of an IP address. Raises `OSError` if it has none."""
    name, _ = await _shared(address, partial(socket.getnameinfo, (address, 0), socket.NI_NAMEREQD))
    return name


def _is_address(host: str) -> bool:
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True


async def _shared(key: object, look_up: Callable[[], _T]) -> _T:
    if key not in _running and len(_running) >= MAX_LOOKUPS:
        raise OSError(f"{MAX_LOOKUPS} other DNS lookups are pending")
    new: Future[_T] = Future()
    new.set_running_or_notify_cancel()  # Prevents a cancelled caller from cancelling the shared future.
    result: Future[_T] = _running.setdefault(key, new)
    if result is new:
        new.add_done_callback(lambda _: _running.pop(key))
        try:
            Thread(target=_run, args=(look_up, new), name="meteora looks up", daemon=True).start()
        except RuntimeError as error:
            new.set_exception(OSError(f"the name can't be looked up: {error}"))
    return await asyncio.wrap_future(result)


def _run(look_up: Callable[[], _T], result: Future[_T]) -> None:
    try:
        result.set_result(look_up())
    except Exception as error:  # noqa: BLE001  propagated to the callers
        result.set_exception(error)
