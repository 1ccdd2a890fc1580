"""The leases of a store, kept the same in a copy of it.

Owners renew their leases at the source until they switch to the copy. So the copier renews them in the copy. If a lease
ended there, it would delete keys that the source still has.

Rule: only events delete keys. A list of leases belongs to no revision, and a member may answer it from an old state.
So a lease that the list lacks ends in the copy only once it has no keys there.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass
from time import monotonic
from typing import Final, TypeVar

from meteora.client.core.etcd_methods import LEASE_GRANT, LEASE_KEEP_ALIVE, LEASE_REVOKE, LEASE_TIME_TO_LIVE, LEASES
from meteora.client.errors import LeaseLost
from meteora.errors import ChangeRefused, OutcomeUnknown, RequestError
from meteora.migrate.etcd_store import EtcdStore
from meteora.pb.etcd import rpc_pb2

STEP_SECONDS: Final = 0.25
"""Seconds between two checks for leases that are due."""

RENEWALS: Final = 3
"""Renewals within the time to live of a lease."""

ENDED_TTL_SECONDS: Final = 60
"""Time to live in the copy for a lease that has ended at the source, while later events still refer to it."""

AT_ONCE: Final = 100
"""Requests about leases at a time."""

_Item = TypeVar("_Item")


async def for_each(work: Callable[[_Item], Awaitable[None]], items: Iterable[_Item], at_once: int = AT_ONCE) -> None:
    """Do `work` for several items at a time. The first error cancels the rest."""
    left = list(items)

    async def worker() -> None:
        while left:
            await work(left.pop())

    try:
        async with asyncio.TaskGroup() as workers:
            for _ in range(min(len(left), at_once)):
                workers.create_task(worker())
    except ExceptionGroup as errors:
        raise errors.exceptions[0] from None


async def ttl_at(store: EtcdStore, lease: int) -> int:
    """Return the seconds that a lease was granted for; 0 if it has ended."""
    return (await store.ask(LEASE_TIME_TO_LIVE, rpc_pb2.LeaseTimeToLiveRequest(ID=lease))).grantedTTL


@dataclass(slots=True)
class _Lease:
    """A lease of the copy."""

    ttl_seconds: int
    renew_at: float
    """Time of the next renewal, in seconds of `monotonic`."""


class CopiedLeases:
    """The leases of `source`, copied to `target`. One task runs `keep`; the one that writes keys calls the rest."""

    def __init__(self, source: EtcdStore, target: EtcdStore) -> None:
        self._source = source
        self._target = target
        self._leases: dict[int, _Lease] = {}

    def __len__(self) -> int:
        return len(self._leases)

    async def ensure(self, leases: Iterable[int]) -> None:
        """Grant the leases that the copy lacks, with the time to live that they have at the source."""
        await for_each(self._grant, {each for each in leases if each and each not in self._leases})

    async def list_anew(self) -> None:
        """Copy new leases of the source, and revoke the ended ones that have no keys in the copy."""
        listed = {each.ID for each in (await self._source.ask(LEASES, rpc_pb2.LeaseLeasesRequest())).leases}
        await self.ensure(listed)
        await for_each(self._revoke_unused, self._leases.keys() - listed)

    async def compare(self) -> None:
        """Raise a `RequestError` if a lease with keys has another time to live at the source. Correct other leases."""
        await for_each(self._compare, self._leases)

    async def keys(self, lease: int) -> list[bytes]:
        """Return the keys of a lease in the copy, in their order."""
        found = await self._target.ask(LEASE_TIME_TO_LIVE, rpc_pb2.LeaseTimeToLiveRequest(ID=lease, keys=True))
        return sorted(found.keys)

    async def revoke(self, lease: int) -> None:
        """End a lease in the copy, with its keys."""
        del self._leases[lease]
        try:
            await self._target.ask(LEASE_REVOKE, rpc_pb2.LeaseRevokeRequest(ID=lease))
        except (LeaseLost, OutcomeUnknown):
            # An etcd rejects a repeated revocation if the first one was applied.
            if await ttl_at(self._target, lease):
                raise

    async def keep(self) -> None:
        """Renew the leases of the copy until cancelled. This never waits for the source, which may be away."""
        while True:
            now = monotonic()
            await for_each(self._renew, (lease for lease, each in self._leases.items() if each.renew_at <= now))
            await asyncio.sleep(STEP_SECONDS)

    async def renew(self) -> None:
        """Renew all leases. Raise `LeaseLost` if one has ended."""
        await for_each(self._renew, self._leases)

    async def _grant(self, lease: int) -> None:
        ttl_seconds = await ttl_at(self._source, lease) or ENDED_TTL_SECONDS
        renew_at = monotonic() + ttl_seconds / RENEWALS
        try:
            await self._target.ask(LEASE_GRANT, rpc_pb2.LeaseGrantRequest(ID=lease, TTL=ttl_seconds))
        except ChangeRefused:
            # The lease exists: an earlier attempt was answered too late, or the store had it before.
            if await ttl_at(self._target, lease) != ttl_seconds:
                raise ChangeRefused(f"the target has lease {lease:x} with a different TTL: revoke it") from None
            renew_at = 0.0
        self._leases[lease] = _Lease(ttl_seconds, renew_at)

    async def _revoke_unused(self, lease: int) -> None:
        if not await self.keys(lease):
            await self.revoke(lease)

    async def _compare(self, lease: int) -> None:
        if await ttl_at(self._source, lease) in (0, self._leases[lease].ttl_seconds):
            return
        if await self.keys(lease):
            raise RequestError(f"the source has granted lease {lease:x} again, with a different TTL")
        await self.revoke(lease)
        await self._grant(lease)

    async def _renew(self, lease: int) -> None:
        known = self._leases.get(lease)
        response = await self._target.ask(LEASE_KEEP_ALIVE, rpc_pb2.LeaseKeepAliveRequest(ID=lease))
        if known is None or self._leases.get(lease) is not known:
            # The copier has revoked it.
            return
        if not response.TTL:
            raise LeaseLost(f"lease {lease:x} has expired in the copy but not at the source", lease)
        known.renew_at = monotonic() + response.TTL / RENEWALS
