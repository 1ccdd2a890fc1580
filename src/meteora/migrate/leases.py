"""Mirroring of a store's leases to its copy.

Clients renew their leases at the source until they switch over, so the copier renews the leases in the copy. A lease
that expired there would delete keys that the source still has.

Rule: only events delete keys. A lease list is not tied to a revision, and a member may serve a stale one. A lease
missing from the list is therefore revoked in the copy only once it has no keys there.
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
"""Seconds between checks for leases that need renewal."""

RENEWALS: Final = 3
"""Renewals per TTL period."""

ENDED_TTL_SECONDS: Final = 60
"""Fallback TTL for a lease that is gone at the source, but that keys or events still refer to."""

AT_ONCE: Final = 100
"""Default concurrency of one `for_each` call."""

_Item = TypeVar("_Item")


async def for_each(work: Callable[[_Item], Awaitable[None]], items: Iterable[_Item], at_once: int = AT_ONCE) -> None:
    """Run `work` on the items with bounded concurrency. The first error cancels the rest."""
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
    """Return a lease's granted TTL in seconds, or 0 if the lease no longer exists."""
    return (await store.ask(LEASE_TIME_TO_LIVE, rpc_pb2.LeaseTimeToLiveRequest(ID=lease))).grantedTTL


@dataclass(slots=True)
class _Lease:
    """A lease in the copy."""

    ttl_seconds: int
    renew_at: float
    """Monotonic time of the next renewal, in seconds."""


class CopiedLeases:
    """The leases of `source`, copied to `target`. One task runs `keep`; the task that writes keys calls the rest."""

    def __init__(self, source: EtcdStore, target: EtcdStore) -> None:
        self._source = source
        self._target = target
        self._leases: dict[int, _Lease] = {}

    def __len__(self) -> int:
        return len(self._leases)

    async def ensure(self, leases: Iterable[int]) -> None:
        """Grant the leases that the copy lacks, with the source's TTL or else `ENDED_TTL_SECONDS`."""
        await for_each(self._grant, {each for each in leases if each and each not in self._leases})

    async def sync_with_source(self) -> None:
        """Copy the source's new leases, and revoke leases that are gone at the source and have no keys in the copy."""
        listed = {each.ID for each in (await self._source.ask(LEASES, rpc_pb2.LeaseLeasesRequest())).leases}
        await self.ensure(listed)
        await for_each(self._revoke_unused, self._leases.keys() - listed)

    async def compare(self) -> None:
        """Regrant leases whose TTL differs from the source's. Raise `RequestError` if such a lease has keys."""
        await for_each(self._compare, self._leases)

    async def keys(self, lease: int) -> list[bytes]:
        """Return the sorted keys attached to a lease in the copy."""
        found = await self._target.ask(LEASE_TIME_TO_LIVE, rpc_pb2.LeaseTimeToLiveRequest(ID=lease, keys=True))
        return sorted(found.keys)

    async def revoke(self, lease: int) -> None:
        """Revoke a lease in the copy, which deletes its keys."""
        del self._leases[lease]
        try:
            await self._target.ask(LEASE_REVOKE, rpc_pb2.LeaseRevokeRequest(ID=lease))
        except (LeaseLost, OutcomeUnknown):
            # etcd rejects a retried revocation if the first attempt was applied.
            if await ttl_at(self._target, lease):
                raise

    async def keep(self) -> None:
        """Renew the copy's leases until cancelled. Never waits for the source, which may be unavailable."""
        while True:
            now = monotonic()
            await for_each(self._renew, (lease for lease, each in self._leases.items() if each.renew_at <= now))
            await asyncio.sleep(STEP_SECONDS)

    async def renew(self) -> None:
        """Renew all leases. Raise `LeaseLost` if one has expired."""
        await for_each(self._renew, self._leases)

    async def _grant(self, lease: int) -> None:
        ttl_seconds = await ttl_at(self._source, lease) or ENDED_TTL_SECONDS
        renew_at = monotonic() + ttl_seconds / RENEWALS
        try:
            await self._target.ask(LEASE_GRANT, rpc_pb2.LeaseGrantRequest(ID=lease, TTL=ttl_seconds))
        except ChangeRefused:
            # The lease exists: either a timed-out attempt was applied, or the target already had it.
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
            # The copier revoked the lease concurrently.
            return
        if not response.TTL:
            raise LeaseLost(f"lease {lease:x} has expired or was revoked in the copy", lease)
        known.renew_at = monotonic() + response.TTL / RENEWALS
