"""The blocking client's coordination methods.

They are blocking wrappers around the asyncio client's watches, leases and locks, which run in a background thread.
"""

import inspect
from collections.abc import Callable, Generator, Iterator
from contextlib import AbstractAsyncContextManager
from functools import cached_property, partial
from typing import Self, TypeVar, overload

from meteora.client._generated.calls import Calls
from meteora.client.aio.calls import AsyncCalls
from meteora.client.core.arguments import as_name
from meteora.client.core.prefixes import queue_prefix, state_prefix
from meteora.client.core.processes import OwnerProcess
from meteora.client.entries import Change
from meteora.client.errors import LockLost
from meteora.client.recipes.announcement import AsyncAnnouncement, announcing
from meteora.client.recipes.background import Background
from meteora.client.recipes.blocking_lock import Lease, Lock
from meteora.client.recipes.blocking_mirror import Mirror, Shared
from meteora.client.recipes.blocks import block
from meteora.client.recipes.holds import Holds
from meteora.client.recipes.job import Job
from meteora.client.recipes.jobs import taking
from meteora.client.recipes.lease import leasing
from meteora.client.recipes.lock import AsyncLock, Stop, Stopped, locking
from meteora.client.recipes.lock_handles import LockHandle
from meteora.client.recipes.lock_kinds import EXCLUSIVE, READER, LockKind, semaphore_kind
from meteora.client.recipes.mirror import mirror_source
from meteora.client.recipes.parsed import Parsed_co
from meteora.client.recipes.shared import shared_source
from meteora.client.recipes.watch import ChangeStream, watching

T = TypeVar("T")


class Changes(Iterator[Change]):
    """An ordered stream of changes to the watched keys. Iteration raises `HistoryGone` rather than skip a change."""

    def __init__(self, background: Background, changes: ChangeStream) -> None:
        self._background = background
        self._changes = changes
        self._home = OwnerProcess()

    @property
    def revision(self) -> int:
        """The revision up to which all changes have been returned. Pass it as `after` to resume in a new watch."""
        return self._changes.revision

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Change:
        self._home.ensure_here("watch")
        while (change := self._changes.pop()) is None:
            if not self._background.run(self._changes.receive):
                raise StopIteration
        return change


class Announcement:
    """An ephemeral key that exists for the duration of a `with` block."""

    def __init__(self, background: Background, announcement: AsyncAnnouncement) -> None:
        self._background = background
        self._announcement = announcement
        self._home = OwnerProcess()

    def set(self, value: bytes | str) -> None:
        """Update the key's value. The key is still deleted when the block exits."""
        self._home.ensure_here("announcement")
        self._background.run(lambda: self._announcement.set(value))


class Coordination:
    """The client mixin for watches, leases and locks. It requires a cluster that supports revisions."""

    _make_calls = Calls
    _calls: Calls

    @cached_property
    def _background(self) -> Background:
        return Background(self._calls)

    def close(self) -> None:
        """Close all connections. In-flight requests fail with an error that states whether their outcome is known."""
        self._background.close()
        self._calls.pool.close()

    @block("client.watch(...) as changes")
    def watch(
        self,
        key: bytes | str | None = None,
        *,
        prefix: bytes | str | None = None,
        after: int | None = None,
        wait_seconds: float | None = None,
    ) -> Generator[Changes, None, None]:
        """Watch a key, or all keys that start with `prefix`, for the duration of a `with` block.

            with client.watch(prefix="settings/", wait_seconds=60) as changes:
                for change in changes:
                    print(change.key, change.entry)

        The watch starts after the revision `after`. The default is the current revision, so the changes include the
        block's own writes. Each change is delivered once and in order, even across reconnects. Raises `HistoryGone`
        rather than skip a change. Iteration stops after `wait_seconds` without a change, and can be resumed.
        """
        yield from self._background.stay(
            lambda calls: watching(calls, key, prefix, after, wait_seconds),
            lambda changes, _: Changes(self._background, changes),
        )

    @block("client.lease(...) as lease")
    def lease(self, *, ttl_seconds: float = 10.0) -> Generator[Lease, None, None]:
        """Hold a lease for the duration of a `with` block. Keys attached to the lease are deleted with it.

            with client.lease(ttl_seconds=5) as lease:
                client.put("alive/host-3", "", lease=lease)
                while not lease.lost.is_set():
                    ...

        The lease expires if this process can't renew it for `ttl_seconds`, which may be rounded up. Unless the process
        is paused, the client sets `lease.lost` before the expiry. The block then raises `LeaseLost` on exit.
        """
        yield from self._background.stay(lambda calls: leasing(calls, ttl_seconds), Lease)

    def mirror(self, prefix: bytes | str, *, parse: Callable[..., Parsed_co] | None = None) -> Mirror[Parsed_co]:
        """Return a live local copy of the entries under `prefix`, as a mapping whose keys omit the prefix.

            with client.mirror("settings/") as settings:
                print(settings["greeting"].text)
                for state in settings.states():
                    configure(state)

        The mirror is fully loaded when the block starts, and is thread-safe. During an outage it keeps the last state,
        and `age_seconds` increases.

        You can also use it as a module-level global, without `with`. It then opens on first use in each process, and
        stays open until the client is closed.

        With `parse`, `mirror.settings` is the last valid result of `parse(**values)`, where the values are strings.
        """
        return Mirror(self._background, mirror_source(state_prefix(prefix), parse))

    def shared(
        self,
        prefix: bytes | str,
        *,
        timeout_seconds: float | None = None,
        parse: Callable[..., Parsed_co] | None = None,
    ) -> Shared[Parsed_co]:
        """Return the JSON values under `prefix` as a shared mapping that you update with plain functions.

            def deposit(state, name, amount):
                state[name] = state.get(name, 0) + amount

            with client.shared("accounts/") as accounts:
                accounts.run(deposit, "ann", 5)
                print(accounts["ann"])

        Each `run` is atomic, durable and linearizable. It times out after `timeout_seconds`, which defaults to the
        client's timeout. The mapping is thread-safe. Like a mirror, it can be a module-level global.

        With `parse`, `shared.settings` is the last valid result of `parse(**values)`.
        """
        seconds = self._calls.timeout_seconds if timeout_seconds is None else timeout_seconds
        return Shared(self._background, shared_source(state_prefix(prefix), seconds, parse))

    @block("client.announce(...) as announcement")
    def announce(
        self, key: bytes | str, value: bytes | str = b"", *, ttl_seconds: float = 10.0
    ) -> Generator[Announcement, None, None]:
        """Keep a key alive during a `with` block. If this process dies, the key expires after about `ttl_seconds`.

            with client.announce("services/web/host-3", "10.0.0.3:80"):
                serve()

        If the key expires, for example in an outage, the client puts it again. The block is never interrupted.
        """
        yield from self._background.stay(
            lambda calls: announcing(calls, key, value, ttl_seconds),
            lambda announcement, _: Announcement(self._background, announcement),
        )

    @block("client.take(...) as job")
    def take(
        self,
        prefix: bytes | str,
        *,
        ttl_seconds: float = 10.0,
        wait_seconds: float | None = None,
        max_attempts: int | None = None,
    ) -> Generator[Job, None, None]:
        """Wait for the oldest free job under `prefix`, and claim it for the duration of a `with` block.

            with client.take("jobs/") as job:
                job.put("results/" + job.item.text, work(job.item))

        The job is deleted if the block exits normally, unless another writer has changed it. If the block raises, the
        job returns to the queue, normally after a backoff that doubles from 2 seconds up to 5 minutes. After
        `max_attempts` attempts, it moves to the dead-letter queue `PREFIX.claims/#failed/`. A job is a lock, so writes
        through it are applied only while it is held. Raises `TimeoutError` if no job is free within `wait_seconds`.
        """
        queue = queue_prefix(prefix)
        yield from self._background.stay(
            lambda calls: taking(calls, queue, ttl_seconds, wait_seconds, max_attempts, is_for_thread=True),
            partial(Job, self._calls),
        )

    def lock(
        self, name: str, *, value: bytes | str = b"", ttl_seconds: float = 10.0, wait_seconds: float | None = None
    ) -> LockHandle:
        """Hold an exclusive lock for the duration of a `with` block.

            with client.lock("locks/printer") as lock:
                lock.check()
                print_page(fence=lock.fence)
                lock.put("printer/last", "page 7")

        The lock's own `put`, `delete`, `update` and `transaction` are applied only while it is held. The lock expires
        if this process can't renew it for `ttl_seconds`, which may be rounded up. Unless the process is paused, the
        client sets `lock.lost` before the expiry. The block then raises `LockLost` on exit. Other clients can read
        `value` with `leader`.

        Waits until the lock is free, and raises `LockBusy` after `wait_seconds`. If no node responds, the call can take
        `timeout_seconds` longer to fail. Locks are not reentrant: a thread that already holds the lock through this
        client gets `LockBusy` immediately. Lock names must not be nested, like `a` and `a/b`.

        To use the lock without `with`, call `acquire` on the result, and later `release` on the lock that it returns.
        """
        return self._lock(name, value, ttl_seconds, wait_seconds)

    def semaphore(
        self,
        name: str,
        limit: int,
        *,
        value: bytes | str = b"",
        ttl_seconds: float = 10.0,
        wait_seconds: float | None = None,
    ) -> LockHandle:
        """Hold one of a semaphore's `limit` slots for the duration of a `with` block.

            with client.semaphore("licences", 3) as place:
                place.check()
                render()

        Clients are served in order, and must all pass the same limit. Otherwise this works like `lock`.
        """
        return self._lock(name, value, ttl_seconds, wait_seconds, kind=semaphore_kind(limit))

    def read_lock(
        self, name: str, *, value: bytes | str = b"", ttl_seconds: float = 10.0, wait_seconds: float | None = None
    ) -> LockHandle:
        """Hold a shared lock during a `with` block. It admits other readers and excludes `write_lock`.

        Clients are served in order, so a reader waits behind a waiting writer. Otherwise this works like `lock`.
        """
        return self._lock(name, value, ttl_seconds, wait_seconds, kind=READER)

    def write_lock(
        self, name: str, *, value: bytes | str = b"", ttl_seconds: float = 10.0, wait_seconds: float | None = None
    ) -> LockHandle:
        """Hold an exclusive lock, which also excludes any `read_lock` of that name. This is an alias for `lock`."""
        return self.lock(name, value=value, ttl_seconds=ttl_seconds, wait_seconds=wait_seconds)

    def _lock(
        self,
        name: str,
        value: bytes | str,
        ttl_seconds: float,
        wait_seconds: float | None,
        *,
        kind: LockKind = EXCLUSIVE,
        is_known: bool = False,
        stop: Stop | None = None,
    ) -> LockHandle:
        name = as_name(name)

        def context(calls: AsyncCalls) -> AbstractAsyncContextManager[AsyncLock]:
            return locking(calls, name, value, ttl_seconds, wait_seconds, kind=kind, is_known=is_known, stop=stop)

        return LockHandle(Holds(self, name, value, kind, wait_seconds), partial(self._holding, context))

    @block("client.lock(...) as lock")
    def _holding(
        self, context: Callable[[AsyncCalls], AbstractAsyncContextManager[AsyncLock]]
    ) -> Generator[Lock, None, None]:
        yield from self._background.stay(context, partial(Lock, self._calls))

    @overload
    def lead(self, name: str, act: Callable[[Lock], T], *, value: bytes | str = ..., ttl_seconds: float = ...) -> T: ...

    @overload
    def lead(
        self,
        name: str,
        act: Callable[[Lock], T],
        *,
        value: bytes | str = ...,
        ttl_seconds: float = ...,
        stop: Stop | None,
    ) -> T | None: ...

    def lead(
        self,
        name: str,
        act: Callable[[Lock], T],
        *,
        value: bytes | str = b"",
        ttl_seconds: float = 10.0,
        stop: Stop | None = None,
    ) -> T | None:
        """Campaign in the leader election `name`, and run `act` each time this client is elected.

            def schedule(term):
                while not term.lost.wait(1):
                    term.update("ticks", lambda old: str(int(old or 0) + 1))

            client.lead("scheduler", schedule, value="host-3")

        `term` is a held lock, so there is one leader at a time. `act` runs in the calling thread and must return once
        `term.lost` is set. The client then campaigns again. If `act` returns while the term is still held, `lead`
        returns its result.

        Setting the `stop` event cancels the campaign, and the call returns None. It does not interrupt `act`.
        """
        if inspect.isgeneratorfunction(act) or inspect.isasyncgenfunction(act):
            raise TypeError("the function is a generator, so its body would run after its term has ended")
        term: Lock | None = None
        while True:
            try:
                with self._lock(name, value, ttl_seconds, None, is_known=term is not None, stop=stop) as term:
                    return _reject_coroutine(act(term))
            except Stopped:
                return None
            except LockLost as lost:
                if term is None or lost.lease_id != term.lease_id:
                    # The lost lock is a different one, acquired inside `act`.
                    raise


def _reject_coroutine(result: T) -> T:
    """Return the result of `act`. Reject a coroutine, which would run after the lock is released."""
    if inspect.iscoroutine(result):
        result.close()
        raise TypeError(
            "the function returned a coroutine, which would run after its term has ended: use `AsyncClient`"
        )
    return result
