"""A live copy between two stores with etcd's API, which follows the source's changes until it is stopped.

The copier transfers all keys at one revision, then replays all later events, granting their leases first. When stopped,
it reads the source's revision, catches up to it, and compares both stores.

Rule: a copy succeeds only if that comparison finds no difference.
"""

import asyncio
from collections.abc import Callable
from contextlib import aclosing, closing
from math import inf
from time import monotonic
from typing import TYPE_CHECKING, Final, NamedTuple

from meteora.migrate.comparison import compare
from meteora.migrate.etcd_store import EtcdStore, Warn
from meteora.migrate.feed import Feed
from meteora.migrate.leases import CopiedLeases
from meteora.migrate.long_revisions import ensure_revision
from meteora.migrate.targets import CopyTarget, by_revision, in_parts

if TYPE_CHECKING:
    from meteora.client._generated.client import Client
    from meteora.client.async_client import AsyncClient

LIST_SECONDS: Final = 5.0
"""Seconds between polls of the source's lease list."""


class Copied(NamedTuple):
    """The revision and size of the initial copy."""

    revision: int
    keys: int
    leases: int


class Copier:
    """A job that copies `source` to `target_store`, writing through `target`."""

    def __init__(
        self, source: EtcdStore, target: CopyTarget, target_store: EtcdStore, warn: Warn = lambda _: None
    ) -> None:
        self._source = source
        self._target = target
        self._target_store = target_store
        self._warn = warn
        self._leases = CopiedLeases(source, target_store)
        self.revision = 0
        """The last source revision that was copied."""
        self.compared_keys = 0
        """The number of keys that the final comparison verified."""

    async def run(self, stopped: asyncio.Event, on_begun: Callable[[Copied], object]) -> int:
        """Copy until `stopped` is set, then catch up and compare. Return the last source revision copied.

        `on_begun` is called after the initial copy of the keys and leases. Raises `RequestError` on failure.
        """
        try:
            async with asyncio.TaskGroup() as tasks:
                renewing = tasks.create_task(self._leases.keep())
                on_begun(await self._copy_keys())
                await self._follow(stopped)
                await self._compare()
                renewing.cancel()
        except ExceptionGroup as errors:
            raise errors.exceptions[0] from None
        return self.revision

    async def _copy_keys(self) -> Copied:
        """Copy all keys at one revision, and all leases."""
        if not await self._target_store.has_auth() and await self._source.has_auth():
            self._warn("auth is enabled at the source, but not in the copy: every client can read and change its keys")
        revision, count = await self._source.revision(), 0
        async with aclosing(self._source.pages(revision)) as pages:
            async for page in pages:
                count += len(page)
                await self._leases.ensure(each.lease for each in page)
                await self._target.store_keys(revision, page)
        await self._target.end_keys(revision)
        await self._leases.sync_with_source()
        self.revision = revision
        return Copied(revision, count, len(self._leases))

    async def _follow(self, stopped: asyncio.Event) -> None:
        """Replay later revisions, at least up to the source's revision at the time `stopped` is set."""
        last, list_at = inf, monotonic() + LIST_SECONDS
        with closing(Feed(self._source, self.revision)) as feed:
            while self.revision < last:
                for events in in_parts(by_revision(await feed.next())):
                    await self._leases.ensure(each.kv.lease for each in events)
                    await self._target.replay_events(events, self._leases)
                    self.revision = events[-1].kv.mod_revision
                if monotonic() >= list_at:
                    await self._leases.sync_with_source()
                    list_at = monotonic() + LIST_SECONDS
                if stopped.is_set() and last == inf:
                    last = await self._source.revision()

    async def _compare(self) -> None:
        """Raise a `RequestError` unless the copy equals the source at the last revision that was copied."""
        await self._leases.sync_with_source()
        await self._leases.compare()
        revision, fields = await self._target_store.revision(), ["value", "lease"]
        if self._target.keeps_revisions:
            ensure_revision(revision, self.revision)
            fields += ["mod_revision", "create_revision", "version"]
        self.compared_keys = await compare(self._source, self.revision, self._target_store, revision, fields)
        if (latest := await self._source.revision()) > self.revision:
            self._warn(
                f"the copy lacks revisions {self.revision + 1} to {latest}, which were written to the source after "
                "copying stopped"
            )
        await self._leases.renew()


def store_of(client: "AsyncClient | Client", warn: Warn = lambda _: None) -> EtcdStore:
    """Return a store for the client's cluster, with its own connections."""
    calls = client._calls  # noqa: SLF001  the same cluster and login
    return EtcdStore(calls.target, calls.login, warn)
