"""Lease archiving. Watches report neither grants nor revocations, so the writer polls the cluster."""

import asyncio
from typing import Final

from meteora.archive.blocks import Numbers
from meteora.client.core.etcd_methods import LEASES
from meteora.errors import RequestError
from meteora.migrate.etcd_store import EtcdStore
from meteora.migrate.leases import for_each, ttl_at
from meteora.observability.logs import get_logger
from meteora.pb.etcd import rpc_pb2

LIST_SECONDS: Final = 10.0
"""Seconds between polls of the lease list."""

_log = get_logger("archive")


class ArchivedLeases:
    """One writer's view of the leases. One task runs `poll_leases`; the task that builds blocks calls the rest."""

    def __init__(self, store: EtcdStore) -> None:
        self._store = store
        self._recent: dict[int, int] = {}
        """TTLs fetched since the last poll. The cache is short-lived because a client may reuse a lease id."""
        self._listed: dict[int, int] | None = None
        self._listed_revision = 0
        self._archived: dict[int, int] | None = None
        self._has_news = False

    async def ttls(self, leases: set[int]) -> Numbers:
        """Return the id and granted TTL of each given lease that is cached or still exists."""
        recent = self._recent

        async def ask(lease: int) -> None:
            if ttl_seconds := await ttl_at(self._store, lease):
                recent[lease] = ttl_seconds

        await for_each(ask, leases - recent.keys())
        return [(lease, recent[lease]) for lease in leases if lease in recent]

    async def poll_leases(self) -> None:
        """Poll the lease list until cancelled. Polls are skipped while a changed list waits for its block."""
        while True:
            recent, self._recent = self._recent, {}
            if not self._has_news:
                try:
                    await self._list((self._listed or {}) | recent)
                except RequestError as error:
                    # A failed poll must not stop the archiving of revisions.
                    _log.warning("the leases can't be listed", error=str(error))
            await asyncio.sleep(LIST_SECONDS)

    async def _list(self, known: dict[int, int]) -> None:
        response = await self._store.ask(LEASES, rpc_pb2.LeaseLeasesRequest())
        leases = {each.ID for each in response.leases}
        known.update(await self.ttls(leases - known.keys()))
        self._listed = {lease: known[lease] for lease in leases if lease in known}
        self._listed_revision, self._has_news = response.header.revision, self._listed != self._archived

    def has_lease_update(self, revision: int) -> bool:
        """Return whether a block that ends at `revision` must include a lease list."""
        return self._has_news and self._listed_revision <= revision

    def take_lease_update(self, revision: int) -> tuple[Numbers, bool]:
        """Return `Facts.leases` and `Facts.has_all_leases` for a block that ends with this revision."""
        if self._listed is None or not self.has_lease_update(revision):
            return [], False
        before, self._archived, self._has_news = self._archived, self._listed, False
        if before is None:
            return list(self._listed.items()), True
        ended = dict.fromkeys(before.keys() - self._listed.keys(), 0)
        return [*(self._listed.items() - before.items()), *ended.items()], False
