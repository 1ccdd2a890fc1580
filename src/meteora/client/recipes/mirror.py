"""A mirror: a local mapping that a watch keeps in sync with the store.

Rules:

- Each state is an immutable snapshot at one revision, so a reader can keep it.
- A mirror that misses changes reloads all entries. Its readers see the difference as one new state.
- During an outage, a mirror serves the last state and reports its maximum age. A global mirror that reopens during an
  outage, after a fork or on another event loop, starts with its previous state unless it had failed.
- etcd's progress notifications don't bound staleness and may never arrive. Against etcd, the mirror reads the current
  revision and checks its state against it.
- After its block exits, a mirror keeps the last state, but reading entries warns and `next_state` raises rather than
  wait.
"""

import asyncio
from abc import abstractmethod
from collections.abc import AsyncGenerator, AsyncIterator, Callable, ItemsView, Iterator, Mapping, ValuesView
from contextlib import asynccontextmanager, suppress
from inspect import isawaitable
from itertools import islice
from math import inf
from types import MappingProxyType
from typing import Any, Final, Generic, cast

from meteora.client.aio.calls import AsyncCalls
from meteora.client.aio.reader import read_entries
from meteora.client.aio.retrying import retry_forever
from meteora.client.core.arguments import checked_wait, is_met, key_text
from meteora.client.core.etcd_methods import READ_TRANSACTION
from meteora.client.core.outcome import CLIENT_CLOSED
from meteora.client.core.prefixes import Prefix
from meteora.client.core.retry import MAX_PAUSE_SECONDS, TRANSIENT
from meteora.client.entries import Change, Count, Entry, change_of
from meteora.client.errors import HistoryGone
from meteora.client.recipes.blocks import block_ended, warn_after_block
from meteora.client.recipes.handles import Source
from meteora.client.recipes.internal_keys import is_internal, is_queued
from meteora.client.recipes.mirror_monitor import PROBE_SECONDS, Monitor
from meteora.client.recipes.mirror_state import MirrorState
from meteora.client.recipes.parsed import Parsed_co
from meteora.client.recipes.settings import Parse, Parser, Settings
from meteora.client.recipes.watch import SILENCE_SECONDS, ChangeStream, read_revision
from meteora.errors import NotApplied, RequestError
from meteora.pb.etcd import rpc_pb2

CHANGES_PER_CHUNK: Final = 5_000
"""Changes that a mirror applies from one batch before it yields to the event loop, so that lease renewals can run."""

EVENT_SECONDS: Final = 0.002
"""Initial seconds that `reach` waits before requesting progress, as the revision may affect only other keys."""

State = Mapping[str, Entry]
"""The entries at one revision. Keys omit the prefix."""


class LiveMapping(Mapping[str, Entry]):
    """A live view of the latest state. An iterator keeps using the state that it started with."""

    @property
    @abstractmethod
    def now(self) -> State:
        """The latest state."""

    def __getitem__(self, key: str) -> Entry:
        return self.now[key]

    def __iter__(self) -> Iterator[str]:
        return iter(self.now)

    def __len__(self) -> int:
        return len(self.now)

    def items(self) -> ItemsView[str, Entry]:
        """Return a view of the keys with their entries."""
        return _Items(self)

    def values(self) -> ValuesView[Entry]:
        """Return a view of the entries."""
        return _Values(self)


class _Items(ItemsView[str, Entry]):
    _mapping: LiveMapping

    def __iter__(self) -> Iterator[tuple[str, Entry]]:
        return iter(self._mapping.now.items())


class _Values(ValuesView[Entry]):
    _mapping: LiveMapping

    def __iter__(self) -> Iterator[Entry]:
        return iter(self._mapping.now.values())


class AsyncMirror(LiveMapping, Generic[Parsed_co]):
    """A live local copy of the entries under a prefix. Its keys omit the prefix."""

    def __init__(self, calls: AsyncCalls, prefix: Prefix, settings: Settings) -> None:
        self._calls = calls
        self._parser = Parser(settings)
        self._monitor: Monitor
        self._has_ended = False
        self._prefix = prefix
        self._entries = MirrorState()
        self._state: State = {}
        self._error: RequestError | None = None
        """The error that stopped the mirror, or None."""
        self._changed = asyncio.Event()
        """An event that is set and replaced when the mirror advances or stops."""
        self._revision = 0
        self._listed_at = -inf
        """Start time of the last completed read of all entries, on the lease clock."""
        self._complete_until = 0.0
        """The lease clock time up to which the state includes all acknowledged changes."""

    @property
    def now(self) -> State:
        """An immutable snapshot of all entries at one revision."""
        if self._error is not None:
            raise self._error
        if self._has_ended:
            warn_after_block("mirror")
        return self._state

    @property
    def settings(self) -> Parsed_co:
        """The last valid result of `parse`. Raises the exception from `parse` if it has never succeeded."""
        _ = self.now
        return cast("Parsed_co", self._read_settings())

    def _read_settings(self) -> Any:
        if not self._has_ended:
            self._monitor.note_read()
        return self._parser.latest

    @property
    def _is_following(self) -> bool:
        return self._error is None and not self._has_ended

    @property
    def age_seconds(self) -> float:
        """The maximum staleness in seconds. The state includes every change acknowledged longer ago than this.

        The age normally stays below about ten seconds, and increases while no node responds.
        """
        return self._calls.lease_clock() - self._complete_until

    @property
    def revision(self) -> int:
        """The revision up to which the state includes all changes."""
        return self._revision

    async def reach(self, revision: object, wait_seconds: float | None = None) -> State:
        """Wait until the mirror includes a write, and return the state. Pass the write's return value.

            await settings.reach(await client.put("settings/greeting", "Hello"))

        If the argument is not a revision, waits for all writes that were acknowledged before this call. Raises
        `TimeoutError` after `wait_seconds`.
        """
        checked_wait(wait_seconds)
        if not isinstance(revision, int) or isinstance(revision, Count | bool) or revision < 0:
            if isawaitable(revision):
                raise TypeError("the write was not awaited: `await` it and pass the result")
            revision = 0
        if revision and revision <= self._revision:
            return self.now
        began_at, pause_seconds = self._calls.lease_clock(), EVENT_SECONDS
        async with asyncio.timeout(wait_seconds):
            revision = revision or await read_revision(self._calls, self._prefix.first_key)
            # A later listing includes all earlier writes, even if it comes from a new cluster with lower revisions.
            while self._revision < revision and self._listed_at <= began_at and self._is_following:
                try:
                    async with asyncio.timeout(pause_seconds):
                        await self._changed.wait()
                except TimeoutError:
                    self._ask_progress()
                    pause_seconds = min(4 * pause_seconds, MAX_PAUSE_SECONDS)
        return self.now

    @abstractmethod
    def _ask_progress(self) -> None:
        """Request a progress notification from the node."""

    async def next_state(self, seen: State | None = None, wait_seconds: float | None = None) -> State:
        """Wait for a state newer than `seen`, and return it. Raises `TimeoutError` after `wait_seconds`."""
        async with asyncio.timeout(checked_wait(wait_seconds)):
            while self._state is seen and self._error is None:
                if self._has_ended:
                    raise block_ended("mirror")
                await self._changed.wait()
        return self.now

    async def states(self, wait_seconds: float | None = None) -> AsyncGenerator[State, None]:
        """Yield the current state, and then the latest state after each change.

        A slow consumer skips intermediate states, but always gets the latest one. Iteration stops after `wait_seconds`
        without a change.
        """
        seen: State | None = None
        while True:
            try:
                seen = await self.next_state(seen, wait_seconds)
            except TimeoutError:
                return
            yield seen

    async def until(self, condition: Callable[[State], object], wait_seconds: float | None = None) -> State:
        """Wait for a state that satisfies `condition`, and return it. Raises `TimeoutError` after `wait_seconds`."""
        state = self.now
        async with asyncio.timeout(checked_wait(wait_seconds)):
            while not is_met(condition(state)):
                state = await self.next_state(state)
        return state

    def _show(self, entries: MirrorState, revision: int) -> None:
        if entries is not self._entries:
            self._entries = entries
            self._state = MappingProxyType(entries)
            self._update_settings()
        self._revision = revision
        self._wake()

    def _update_settings(self) -> None:
        entries = self._entries
        # A lock key with a value looks the same as a service registry entry, so it counts as data.
        self._parser.offer(
            lambda: {
                name: each.value for name, each in entries.items() if each.value or not is_queued(name, each.lease_id)
            }
        )

    def _wake(self) -> None:
        self._changed.set()
        self._changed = asyncio.Event()


class Follower(AsyncMirror):
    """A mirror that keeps itself up to date."""

    def __init__(self, calls: AsyncCalls, prefix: Prefix, settings: Settings) -> None:
        super().__init__(calls, prefix, settings)
        self._monitor = Monitor(calls, key_text(self._prefix), self._parser, self._obstacle, self._catch_up)
        self._changes = ChangeStream(calls, self._prefix.first_key, self._prefix.end, 0)
        self._skipped: set[str] = set()
        """The names of the internal keys that the state omits."""
        self._confirming: asyncio.Task[None] | None = None
        self._needs_listing = True
        self.cluster_id = 0
        """The id of the cluster that the entries were read from, or 0 until this mirror has read them."""

    @asynccontextmanager
    async def following(self, earlier: AsyncMirror | None) -> AsyncIterator[None]:
        """Load the entries and keep them in sync during the block.

        In an outage, start from the state of `earlier`, unless it is None or has failed.
        """
        if earlier is not None:
            self._parser.inherit(earlier._parser)  # noqa: SLF001  the same class
        if earlier is None or earlier._error is not None:  # noqa: SLF001  the same class
            await self._load()
        else:
            await self._load_or_inherit(earlier)
        self._monitor.start()
        following = self._calls.pool.start(self._follow())
        following.add_done_callback(self._note_close)
        try:
            yield
        finally:
            self._has_ended = True
            self._wake()
            tasks = [each for each in (following, self._confirming, self._monitor.stop()) if each is not None]
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks)

    async def _load_or_inherit(self, earlier: AsyncMirror) -> None:
        try:
            if self._monitor.is_outage_known:
                await read_revision(
                    self._calls, self._prefix.first_key, min(PROBE_SECONDS, self._calls.timeout_seconds)
                )
            await self._load()
        except TRANSIENT as error:
            if self._calls.pool.is_closed:
                raise
            self._complete_until, revision = earlier._complete_until, earlier.revision  # noqa: SLF001  the same class
            changes = (Change(each.key, each, revision) for each in earlier._entries.values())  # noqa: SLF001  likewise
            self._show(await self._changed_by(MirrorState(), set(), changes), revision)
            self._monitor.note_outage(error)

    async def _load(self) -> None:
        """Read all entries, and prepare a watch from the revision of the read."""
        listed_at = self._calls.lease_clock()
        entries, revision = await read_entries(self._calls, self._prefix)
        changes = ChangeStream(self._calls, self._prefix.first_key, self._prefix.end, revision)
        changes.pin_cluster()
        skipped: set[str] = set()
        state = await self._changed_by(MirrorState(), skipped, (Change(each.key, each, revision) for each in entries))
        self._skipped = skipped
        self._listed_at, self._needs_listing, self.cluster_id = listed_at, False, self._calls.routes.cluster_id
        self._changes = changes
        self._changes.on_progress = self._note_progress
        self._changes.on_etcd_progress_request = self._begin_confirming
        self._show(state, revision)
        self._note_complete(listed_at)

    async def _follow(self) -> None:
        """Keep the state up to date until the task is cancelled or a permanent error occurs."""
        try:
            while True:
                try:
                    if self._needs_listing:
                        await retry_forever(self._calls, self._load)
                    events = await self._changes.next_batch()
                    state = await self._changed_by(self._entries, self._skipped, map(change_of, events))
                    self._show(state, self._changes.revision)
                    await self._rest()
                except HistoryGone:
                    self._needs_listing = True
        except RequestError as error:
            self._fail(error)
        except BaseException:
            # A `SystemExit` in `parse` stops only this task, and the application may run its loop again.
            self._has_ended |= not self._calls.pool.is_closed
            raise
        finally:
            self._changes.close()

    def _note_close(self, _: object) -> None:
        if self._is_following and self._calls.pool.is_closed:
            self._fail(NotApplied(CLIENT_CLOSED.reason))

    def _fail(self, error: RequestError) -> None:
        self._error = error
        self._monitor.stop()
        self._wake()

    def _obstacle(self) -> str | None:
        return "the mirror must read all its keys again" if self._needs_listing else self._changes.obstacle

    async def _catch_up(self) -> None:
        """Wait for all acknowledged writes, even if the cluster was replaced by one with lower revisions."""
        asked_at = self._calls.lease_clock()
        await self.reach(None)
        while self._is_following and self.cluster_id != self._calls.routes.cluster_id:
            await self._changed.wait()
        self._note_complete(asked_at)

    def _note_complete(self, until: float) -> None:
        self._complete_until = max(self._complete_until, until)
        self._monitor.note_current()

    async def _rest(self) -> None:
        """Let a subclass pause between two states."""

    async def _changed_by(self, state: MirrorState, skipped: set[str], changes: Iterator[Change]) -> MirrorState:
        """Return the state after applying `changes`, yielding to the event loop between chunks."""
        named = (self._named(change, skipped) for change in changes)
        for number, part in enumerate(iter(lambda: list(islice(named, CHANGES_PER_CHUNK)), [])):
            if number:
                await asyncio.sleep(0)
            state = state.changed(part)
        return state

    def _note_progress(self, complete_until: float | None) -> None:
        if complete_until is not None:
            self._note_complete(complete_until)
        self._revision = self._changes.revision
        self._wake()

    def _ask_progress(self) -> None:
        self._changes.hurry()

    def _begin_confirming(self) -> None:
        if not self._has_ended and (self._confirming is None or self._confirming.done()):
            self._confirming = self._calls.pool.start(self._confirm())

    async def _confirm(self) -> None:
        """Update the revision and age with reads, because etcd's progress notifications are unreliable."""
        asked_at = self._calls.lease_clock()
        with suppress(RequestError):
            revision = await read_revision(self._calls, self._prefix.first_key)
            if self._changes.trusts_progress:
                with suppress(TimeoutError):
                    await self.reach(revision, SILENCE_SECONDS)
            while self._revision < revision and self._listed_at <= asked_at:
                if self._error is not None:
                    return
                changed = self._changed
                if not await self._skip_if_unchanged():
                    # Events are still in flight.
                    with suppress(TimeoutError):
                        async with asyncio.timeout(MAX_PAUSE_SECONDS):
                            await changed.wait()
            self._note_complete(asked_at)

    async def _skip_if_unchanged(self) -> bool:
        """Advance to the cluster's revision if its entries match the mirror's. Return whether that succeeded."""
        entries, key, end = self._entries, self._prefix.first_key, self._prefix.end
        older = rpc_pb2.Compare(key=key, range_end=end, target="MOD", result="LESS", mod_revision=self._revision + 1)
        count = rpc_pb2.RequestOp(request_range=rpc_pb2.RangeRequest(key=key, range_end=end, count_only=True))
        response = await self._calls.ask(READ_TRANSACTION, rpc_pb2.TxnRequest(compare=[older], success=[count]))
        is_same = response.succeeded and response.responses[0].response_range.count == len(entries) + len(self._skipped)
        if not is_same or self._entries is not entries or self._changes.revision != self._revision:
            return False
        self._changes.skip_to(response.header.revision)
        self._note_progress(None)
        return True

    def _named(self, change: Change, skipped: set[str], /) -> tuple[str, Entry | None]:
        """Return a changed key's name and new entry. The entry is None for deleted keys and internal keys."""
        name, entry = self._prefix.name(change.key), change.entry
        if entry is not None and is_internal(name, entry.lease_id):
            skipped.add(name)
            return name, None
        skipped.discard(name)
        return name, entry


def mirror_source(prefix: Prefix, parse: Parse | None) -> Source[AsyncMirror]:
    """Return the factory for a mirror of `prefix`."""
    settings = Settings(prefix, parse, bytes.decode)

    @asynccontextmanager
    async def mirroring(calls: AsyncCalls, earlier: AsyncMirror | None) -> AsyncIterator[AsyncMirror]:
        mirror = Follower(calls, prefix, settings)
        async with mirror.following(earlier):
            yield mirror

    return Source(("mirror", prefix, parse), mirroring)
