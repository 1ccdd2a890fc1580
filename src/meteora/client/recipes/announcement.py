"""Ephemeral keys that a process keeps alive during a `with` block, such as service registry entries.

A background task maintains the key and never interrupts the block. It puts the key again:

- with a new lease, if the lease was lost;
- if its watch reports that the key was deleted, or overwritten without a lease.
"""

import asyncio
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator
from contextlib import suppress
from typing import Final

from meteora.client.aio.calls import AsyncCalls
from meteora.client.core.arguments import as_bytes
from meteora.client.core.etcd_methods import TRANSACTION
from meteora.client.core.outcome import CLIENT_CLOSED
from meteora.client.core.retry import RETRY_SECONDS, TRANSIENT
from meteora.client.entries import Put, revision_of, transaction_of
from meteora.client.errors import HistoryGone, LeaseLost
from meteora.client.recipes.blocks import async_block
from meteora.client.recipes.lease import HeldLease, grant
from meteora.client.recipes.upkeep import upkeep_of
from meteora.client.recipes.watch import watching
from meteora.errors import NotApplied, PermissionDenied, RequestError

REFUSED_SECONDS: Final = 2.0
"""Seconds before a retry after a non-transient error, such as a missing permission."""


class AsyncAnnouncement(ABC):
    """An ephemeral key that exists for the duration of an `async with` block."""

    @abstractmethod
    async def set(self, value: bytes | str) -> None:
        """Update the key's value. The key is still deleted when the block exits."""


class _Keeper(AsyncAnnouncement):
    """The implementation of `AsyncAnnouncement`, which keeps one key alive."""

    def __init__(self, calls: AsyncCalls, key: bytes | str, value: bytes | str, ttl_seconds: float) -> None:
        self._calls = calls
        self._key = as_bytes(key)
        self._value = as_bytes(value)
        self._ttl_seconds = ttl_seconds
        self._lease: HeldLease | None = None
        self._is_put = asyncio.Event()
        self._putting = asyncio.Lock()
        """Serializes puts, so that the newest value is written last."""

    async def set(self, value: bytes | str) -> None:
        """See `AsyncAnnouncement.set`."""
        self._value = as_bytes(value)
        if self._lease is not None:
            # If the lease is lost, the background task puts the key again with the new value.
            with suppress(LeaseLost):
                await self._put(self._lease)

    async def _put(self, lease: HeldLease) -> int:
        async with self._putting:
            request = transaction_of([Put(self._key, self._value, lease)], [])
            return revision_of(await self._calls.write(TRANSACTION, request), [])

    async def keep(self) -> None:
        """Keep the key alive until this task is cancelled or the client closes. Raise if the first put fails."""
        while True:
            try:
                lease = await grant(self._calls, self._ttl_seconds)
                async with lease.hold():
                    await self._keep_with(lease)
            except RequestError as error:
                if not self._is_put.is_set():
                    raise
                if self._calls.pool.is_closed:
                    return
                if not isinstance(error, LeaseLost):
                    await self._calls.pool.pause(RETRY_SECONDS if isinstance(error, TRANSIENT) else REFUSED_SECONDS)

    async def _keep_with(self, lease: HeldLease) -> None:
        """Put the key with `lease`, and again whenever the watch reports it as deleted or without a lease."""
        self._lease = lease
        revision = await self._put(lease)
        self._is_put.set()
        while True:
            try:
                async with watching(self._calls, self._key, after=revision) as changes:
                    async for change in changes:
                        if change.entry is None or not change.entry.lease_id:
                            await self._put(lease)
            except HistoryGone:
                revision = await self._put(lease)
            except PermissionDenied:
                # A user with write-only permission can't watch the key, but the key must stay alive.
                await self._calls.pool.pause(REFUSED_SECONDS)

    async def until_put(self) -> None:
        """Wait until the first put has succeeded."""
        await self._is_put.wait()


@async_block("client.announce(...) as announcement")
async def announcing(
    calls: AsyncCalls, key: bytes | str, value: bytes | str, ttl_seconds: float
) -> AsyncIterator[AsyncAnnouncement]:
    """Keep a key alive for the duration of the block."""
    announcement = _Keeper(calls, key, value, ttl_seconds)
    keeping = calls.pool.start(announcement.keep())
    putting = calls.pool.start(announcement.until_put())
    try:
        await asyncio.wait([keeping, putting], return_when=asyncio.FIRST_COMPLETED)
        if keeping.cancelled() or putting.cancelled():
            raise NotApplied(CLIENT_CLOSED.reason)
        if keeping.done():
            keeping.result()
        with upkeep_of(calls).use():
            yield announcement
    finally:
        putting.cancel()
        keeping.cancel()
        await asyncio.wait([keeping, putting])
