"""Methods of the blocking client for programs that coordinate their work.

The client's background thread runs the asyncio client's watches, leases and locks. These are their blocking
counterparts.
"""

import threading
from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import AbstractContextManager, suppress
from functools import cached_property, partial
from typing import Any, Concatenate, Generic, ParamSpec, Self, TypeVar, overload

from meteora.client._generated.calls import Calls
from meteora.client._generated.fence import FencedWriter
from meteora.client.core.processes import Home
from meteora.client.entries import Change, Condition, Write
from meteora.client.errors import LockLost
from meteora.client.recipes.announcement import AsyncAnnouncement, announcing
from meteora.client.recipes.background import Background
from meteora.client.recipes.blocks import block
from meteora.client.recipes.handles import IN_BLOCK, LockHandle, Source
from meteora.client.recipes.jobs import AsyncJob, taking
from meteora.client.recipes.lease import AsyncLease, leasing
from meteora.client.recipes.lock import AsyncLock, Stop, Stopped, locking
from meteora.client.recipes.lock_kinds import EXCLUSIVE, READER, Hold, LockKind, one_of
from meteora.client.recipes.mirror import AsyncMirror, LiveMapping, State, mirror_source
from meteora.client.recipes.residents import F, is_following
from meteora.client.recipes.settings import Parse
from meteora.client.recipes.shared import AsyncShared, shared_source
from meteora.client.recipes.shared_calls import SharedCall
from meteora.client.recipes.shared_state import SharedMapping, Snapshot
from meteora.client.recipes.watch import ChangeStream, watching
from meteora.clocks import monotonic
from meteora.errors import NotApplied


class Lease:
    """A lease of the cluster. It ends, with its keys, when this process stops renewing it."""

    def __init__(self, lease: AsyncLease, lost: threading.Event | None = None) -> None:
        self.lease_id = lease.lease_id
        """The id that the cluster knows the lease by."""
        self.ttl_seconds = lease.ttl_seconds
        """The time after the last renewal at which the cluster ends the lease."""
        self._home = Home()
        self._lost = lost or threading.Event()
        self._lease = lease

    @property
    def lost(self) -> threading.Event:
        """Set when the lease is lost or revoked. Nothing can interrupt a thread, so the block must check this."""
        if self._home.is_here:
            return self._lost
        lost = threading.Event()
        lost.set()
        return lost

    @property
    def seconds_left(self) -> float:
        """The time for which the lease is certain; 0 once it is lost."""
        return self._lease.seconds_left

    def check(self) -> None:
        """Raise the error of the loss if the lease is lost: for the last line before work outside the cluster."""
        self._lease.check()


class Lock(FencedWriter, Lease):
    """A lock that is held. Its writes are applied only while it is held.

    `fence` is its number, higher than that of each earlier holder: external resources can reject a lower one.
    """

    def __init__(self, calls: Calls, lock: AsyncLock, lost: threading.Event | None = None) -> None:
        FencedWriter.__init__(self, calls, lock.name, lock.lease_id, lock.fence, lock.key)
        Lease.__init__(self, lock.lease, lost)
        self.lease = Lease(lock.lease, self._lost)
        """The lease that the lock ends with."""


class Job(Lock):
    """An entry that no other client works on."""

    def __init__(self, calls: Calls, job: AsyncJob, lost: threading.Event | None = None) -> None:
        super().__init__(calls, job, lost)
        self.item = job.item
        """The entry to process."""
        self._job = job

    def transaction(self, *writes: Write, when: Sequence[Condition] = ()) -> int:
        """As `Lock` does it."""
        revision = super().transaction(*writes, when=when)
        self._job._note(writes, revision)  # noqa: SLF001  it is the same job
        return revision


class Changes(Iterator[Change]):
    """The changes of some keys, in their order. None is left out: the iteration raises `HistoryGone` before that."""

    def __init__(self, background: Background, changes: ChangeStream) -> None:
        self._background = background
        self._changes = changes
        self._home = Home()

    @property
    def revision(self) -> int:
        """The revision up to which all changes were returned. A later watch can go on `after` it."""
        return self._changes.revision

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Change:
        self._home.ensure_here("watch")
        while (change := self._changes.pop()) is None:
            if not self._background.run(self._changes.receive):
                raise StopIteration
        return change


class _Lasting(Generic[F]):
    """A mirror or shared state that is open in its block. Without a block, it opens on first use in each process."""

    _name: str

    def __init__(self, background: Background, source: Source[F]) -> None:
        self._background = background
        self._source = source
        self._opened: tuple[Home, F] | None = None
        self._block: AbstractContextManager[F] | None = None
        self._has_had_block = False

    def __enter__(self) -> Self:
        if self._block is not None:
            raise RuntimeError(IN_BLOCK)
        opening = _staying(self._background, self._source)
        self._opened = Home(), opening.__enter__()
        self._block, self._has_had_block = opening, True
        return self

    def __exit__(self, *ending: Any) -> None:
        opened, self._block = self._block, None
        assert opened is not None
        opened.__exit__(*ending)

    def _open(self) -> tuple[Home, F]:
        opened = self._opened
        if opened is None or not (self._has_had_block or (opened[0].is_here and is_following(opened[1]))):
            opened = self._opened = Home(), self._background.follow(self._source)
        return opened

    def _here(self) -> F:
        """Return the asyncio object. Raise in a child process that was forked in the block."""
        home, value = self._open()
        if self._has_had_block:
            home.ensure_here(self._name)
        return value


@block("client.mirror(...) as mirror")
def _staying(background: Background, source: Source[F]) -> Generator[F, None, None]:
    yield from background.stay(source.context, lambda value, _: value)


class Mirror(_Lasting[AsyncMirror], LiveMapping):
    """The entries under a prefix, by their keys without it, kept up to date."""

    _name = "mirror"

    @property
    def now(self) -> State:
        """Return all entries at one revision. Later changes make another state."""
        return self._here().now

    @property
    def settings(self) -> Any:
        """Return the last valid result of `parse`. Raises the error of `parse` if no values were valid so far."""
        return self._here().settings

    @property
    def age_seconds(self) -> float:
        """Return how old the state may be. It has all changes that were acknowledged earlier than that.

        The age stays below about ten seconds, and rises while no node answers.
        """
        return self._open()[1].age_seconds

    @property
    def revision(self) -> int:
        """Return the revision up to which the state has all changes."""
        return self._open()[1].revision

    def reach(self, revision: object, wait_seconds: float | None = None) -> State:
        """Return the state once it has all changes up to a write. Pass what the write has returned.

            settings.reach(client.put("settings/greeting", "Hello"))

        Anything but a revision stands for all writes that were acknowledged before this call. Raises `TimeoutError`
        after `wait_seconds`.
        """
        return self._background.run(partial(self._here().reach, revision, wait_seconds))

    def next_state(self, seen: State | None = None, wait_seconds: float | None = None) -> State:
        """Return the state once it is another one than `seen`. Raises `TimeoutError` after `wait_seconds`."""
        return self._background.run(partial(self._here().next_state, seen, wait_seconds))

    def states(self, wait_seconds: float | None = None) -> Generator[State, None, None]:
        """Yield the state, and then the newest one whenever it has changed.

        A slow reader misses states between, and never the last. The iteration ends after `wait_seconds` without a
        change.
        """
        seen: State | None = None
        while True:
            try:
                seen = self.next_state(seen, wait_seconds)
            except TimeoutError:
                return
            yield seen

    def until(self, condition: Callable[[State], object], wait_seconds: float | None = None) -> State:
        """Return the first state for which `condition` is true. Raises `TimeoutError` after `wait_seconds`."""
        end_seconds = None if wait_seconds is None else monotonic() + wait_seconds
        state = self.now
        while not condition(state):
            left_seconds = None if end_seconds is None else max(0.0, end_seconds - monotonic())
            if left_seconds == 0:
                raise TimeoutError
            state = self.next_state(state, left_seconds)
        return state


P = ParamSpec("P")
T = TypeVar("T")


class Shared(_Lasting[AsyncShared], SharedMapping):
    """The JSON values under a prefix, by their keys without it. Reads are local, and include this object's writes."""

    _name = "shared state"

    def __init__(self, background: Background, shared: Source[AsyncShared]) -> None:
        super().__init__(background, shared)

    @property
    def now(self) -> Snapshot:
        """Return all values at one instant. Later changes make another snapshot."""
        return self._here().now

    @property
    def settings(self) -> Any:
        """Return the last valid result of `parse`. Raises the error of `parse` if no values were valid so far."""
        return self._here().settings

    def run(self, function: Callable[Concatenate[Any, P], T], /, *args: P.args, **kwargs: P.kwargs) -> T:
        """Call `function(state, ...)`, commit its changes of `state` atomically, and return its result.

        The function runs in the client's own thread, and again after a conflict. So it must be short, and change
        nothing but `state`. If it raises, nothing changes. At the deadline, raises `NotApplied` or `OutcomeUnknown`.
        """
        shared, call = self._here(), SharedCall(function, args, kwargs)
        # If the client is closed, only the call knows whether its writes were sent.
        with suppress(NotApplied):
            self._background.run(lambda: shared._submit(call))  # noqa: SLF001  it is the same state
        return call.outcome()


class Announcement:
    """A key that is there for as long as its block runs."""

    def __init__(self, background: Background, announcement: AsyncAnnouncement) -> None:
        self._background = background
        self._announcement = announcement
        self._home = Home()

    def set(self, value: bytes | str) -> None:
        """Give the key another value. It still ends with the block."""
        self._home.ensure_here("announcement")
        self._background.run(lambda: self._announcement.set(value))


class Coordination:
    """The part of a client for watches, leases and locks. It needs a cluster with revisions."""

    _make_calls = Calls
    _calls: Calls

    @cached_property
    def _background(self) -> Background:
        return Background(self._calls)

    def close(self) -> None:
        """End all connections. Requests in progress end with an error that says what is known of their outcome."""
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
        """Watch a key, or all keys that begin with `prefix`, while a block runs.

            with client.watch(prefix="settings/", wait_seconds=60) as changes:
                for change in changes:
                    print(change.key, change.entry)

        The watch begins before the block, so the changes include the block's own writes; or it begins after a revision.
        Each change comes once and in order, also after a lost connection. Raises `HistoryGone` rather than omit one.
        The iteration ends after `wait_seconds` without a change, and can be begun again.
        """
        yield from self._background.stay(
            lambda calls: watching(calls, key, prefix, after, wait_seconds),
            lambda changes, _: Changes(self._background, changes),
        )

    @block("client.lease(...) as lease")
    def lease(self, *, ttl_seconds: float = 10.0) -> Generator[Lease, None, None]:
        """Hold a lease while a block runs. Keys that are put with it end with it.

            with client.lease(ttl_seconds=5) as lease:
                client.put("alive/host-3", "", lease=lease)
                while not lease.lost.is_set():
                    ...

        The cluster ends the lease after `ttl_seconds` without contact to this process. Before that, `lease.lost` is
        set, and the block raises `LeaseLost` at its end.
        """
        yield from self._background.stay(lambda calls: leasing(calls, ttl_seconds), Lease)

    def mirror(self, prefix: bytes | str, *, parse: Parse | None = None) -> Mirror:
        """Follow all keys that begin with `prefix`: a mapping of entries by the rest of their keys.

            with client.mirror("settings/") as settings:
                print(settings["greeting"].text)
                for state in settings.states():
                    configure(state)

        The mirror is complete when the block begins; all threads can use it. During an outage it keeps the last state,
        and `age_seconds` rises.

        Without a block, it can be a module's global. It then opens on first use in each process, and lasts until the
        client is closed.

        With `parse`, `mirror.settings` is the last valid result of `parse(**values)`; the values are text.
        """
        return Mirror(self._background, mirror_source(prefix, parse))

    def shared(
        self, prefix: bytes | str, *, timeout_seconds: float | None = None, parse: Parse | None = None
    ) -> Shared:
        """Share the JSON values under `prefix`: a mapping that plain functions change.

            def deposit(state, name, amount):
                state[name] = state.get(name, 0) + amount

            with client.shared("accounts/") as accounts:
                accounts.run(deposit, "ann", 5)
                print(accounts["ann"])

        Each `run` is atomic, durable and linearizable, and ends within `timeout_seconds`, by default the client's. All
        threads can use it. It can be a module's global, as a mirror can.

        With `parse`, `shared.settings` is the last valid result of `parse(**values)`.
        """
        seconds = self._calls.timeout_seconds if timeout_seconds is None else timeout_seconds
        return Shared(self._background, shared_source(prefix, seconds, parse))

    @block("client.announce(...) as announcement")
    def announce(
        self, key: bytes | str, value: bytes | str = b"", *, ttl_seconds: float = 10.0
    ) -> Generator[Announcement, None, None]:
        """Keep a key while a block runs, and for `ttl_seconds` at most after this process has died.

            with client.announce("services/web/host-3", "10.0.0.3:80"):
                serve()

        A key that was lost, as by an outage, is put again. The block is never disturbed.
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
        """Wait for the oldest entry under `prefix` that no other client works on, and claim it while a block runs.

            with client.take("jobs/") as job:
                job.put("results/" + job.item.text, work(job.item))

        The entry is deleted if the block ends well. If the block raises, the job comes back after a pause that doubles
        from 2 seconds to 5 minutes. After `max_attempts` it moves to `PREFIX.claims/#failed/`. A job is a lock, so what
        it writes is applied only while it is held. Raises `TimeoutError` if no job is free within `wait_seconds`.
        """
        yield from self._background.stay(
            lambda calls: taking(calls, prefix, ttl_seconds, wait_seconds, max_attempts), partial(Job, self._calls)
        )

    def lock(
        self, name: str, *, value: bytes | str = b"", ttl_seconds: float = 10.0, wait_seconds: float | None = None
    ) -> LockHandle[Lock]:
        """Hold a lock while a block runs. No other client has it then.

            with client.lock("locks/printer") as lock:
                lock.check()
                print_page(fence=lock.fence)
                lock.put("printer/last", "page 7")

        The lock's own `put`, `delete`, `update` and `transaction` are applied only while it is held. After
        `ttl_seconds` without contact to this process, another client gets the lock. Before that, `lock.lost` is set,
        and the block raises `LockLost` at its end. Others can read `value` with `leader`.

        Waits until the lock is free; after `wait_seconds` it raises `LockBusy`, or `timeout_seconds` later if no node
        answers. It does so at once if this thread has the lock. No name may contain another one, as `a/b` does `a`.

        In place of a block, the result's `acquire` returns the lock, and its `release` gives it back.
        """
        return LockHandle(name, partial(self._lock, name, value, ttl_seconds, wait_seconds))

    def semaphore(
        self,
        name: str,
        limit: int,
        *,
        value: bytes | str = b"",
        ttl_seconds: float = 10.0,
        wait_seconds: float | None = None,
    ) -> LockHandle[Lock]:
        """Hold one of `limit` places while a block runs: a lock that so many clients can have at a time.

            with client.semaphore("licences", 3) as place:
                place.check()
                render()

        Clients get their places in order. All must name the same limit. All else is as with `lock`.
        """
        return LockHandle(name, partial(self._lock, name, value, ttl_seconds, wait_seconds, kind=one_of(limit)))

    def read_lock(
        self, name: str, *, value: bytes | str = b"", ttl_seconds: float = 10.0, wait_seconds: float | None = None
    ) -> LockHandle[Lock]:
        """Hold a lock together with other readers while a block runs. No client has its `write_lock` then.

        Clients get the lock in order, so a reader waits for a writer that waits. All else is as with `lock`.
        """
        return LockHandle(name, partial(self._lock, name, value, ttl_seconds, wait_seconds, kind=READER))

    def write_lock(
        self, name: str, *, value: bytes | str = b"", ttl_seconds: float = 10.0, wait_seconds: float | None = None
    ) -> LockHandle[Lock]:
        """Hold a lock alone, without any `read_lock` of that name. This is `lock` by another name."""
        return self.lock(name, value=value, ttl_seconds=ttl_seconds, wait_seconds=wait_seconds)

    @block("client.lock(...) as lock")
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
    ) -> Generator[Lock, None, None]:
        hold = Hold((id(self), threading.get_ident()), name, value)
        hold.begin(kind)

        def wrap(lock: AsyncLock, lost: threading.Event) -> Lock:
            hold.lock = lock
            return Lock(self._calls, lock, lost)

        try:
            yield from self._background.stay(
                lambda calls: locking(
                    calls, name, value, ttl_seconds, wait_seconds, kind=kind, is_known=is_known, stop=stop
                ),
                wrap,
            )
        finally:
            # After an interruption the release goes on in the background, and the thread may wait for it.
            hold.lock = None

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
        """Run `act` whenever this client is elected: one client at a time leads under a name.

            def schedule(term):
                while not term.lost.wait(1):
                    term.update("ticks", lambda old: str(int(old or 0) + 1))

            client.lead("scheduler", schedule, value="host-3")

        A term is a lock that is held. `act` runs in the calling thread, and has to return once `term.lost` is set. Then
        it runs again after the next election. Returns what `act` returns if the term was not lost.

        The event `stop` ends the wait for an election, and the call returns None. It does not interrupt `act`.
        """
        term: Lock | None = None
        while True:
            try:
                with self._lock(name, value, ttl_seconds, None, is_known=term is not None, stop=stop) as term:
                    return act(term)
            except Stopped:
                return None
            except LockLost as lost:
                if term is None or lost.lease_id != term.lease_id:
                    # It is another lock, within `act`.
                    raise
