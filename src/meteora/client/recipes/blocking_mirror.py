"""The mirrors and the shared state of the blocking client."""

from collections.abc import Callable, Coroutine, Generator
from contextlib import AbstractContextManager, suppress
from contextvars import ContextVar
from functools import partial
from typing import Any, Concatenate, Generic, ParamSpec, Self, TypeVar, cast

from meteora.client.core.arguments import checked_number, is_met
from meteora.client.core.processes import OwnerProcess
from meteora.client.recipes.background import Background
from meteora.client.recipes.blocks import block
from meteora.client.recipes.handles import IN_BLOCK, Source
from meteora.client.recipes.mirror import AsyncMirror, LiveMapping, State
from meteora.client.recipes.parsed import Parsed_co
from meteora.client.recipes.residents import F, finish_parsing, is_following
from meteora.client.recipes.shared import AsyncShared
from meteora.client.recipes.shared_calls import SharedCall
from meteora.client.recipes.shared_state import SharedMapping, Snapshot
from meteora.clocks import monotonic
from meteora.errors import NotApplied

P = ParamSpec("P")
T = TypeVar("T")


class _LazyHandle(Generic[F]):
    """Base class of `Mirror` and `Shared`, which open in a `with` block or else on first use in each process."""

    _name: str

    def __init__(self, background: Background, source: Source[F]) -> None:
        self._background = background
        self._source = source
        self._opened: tuple[OwnerProcess, F] | None = None
        self._block: AbstractContextManager[F] | None = None
        self._has_had_block = False

    def __enter__(self) -> Self:
        if self._block is not None:
            raise RuntimeError(IN_BLOCK)
        opening = _open_context(self._background, self._source)
        self._opened = OwnerProcess(), opening.__enter__()
        self._block, self._has_had_block = opening, True
        return self

    def __exit__(self, *ending: Any) -> None:
        opened, self._block = self._block, None
        assert opened is not None
        opened.__exit__(*ending)

    def _open(self) -> tuple[OwnerProcess, F]:
        opened = self._opened
        if opened is None or not (self._has_had_block or (opened[0].is_here and is_following(opened[1]))):
            value = self._background.follow(self._source, opened[1] if opened else None)
            opened = self._opened = OwnerProcess(), _parsed(value)
        return opened

    def _here(self) -> F:
        """Return the asyncio object. Raise in a child process that was forked in the block."""
        home, value = self._open()
        if self._has_had_block:
            home.ensure_here(self._name)
        return value


@block("client.mirror(...) as mirror")
def _open_context(background: Background, source: Source[F]) -> Generator[F, None, None]:
    yield from background.stay(lambda calls: source.context(calls, None), lambda value, _: _parsed(value))


def _parsed(value: F) -> F:
    finish_parsing(value)
    return value


class Mirror(_LazyHandle[AsyncMirror], LiveMapping, Generic[Parsed_co]):
    """A live local copy of the entries under a prefix. Its keys omit the prefix."""

    _name = "mirror"

    @property
    def now(self) -> State:
        """An immutable snapshot of all entries at one revision."""
        return self._here().now

    @property
    def settings(self) -> Parsed_co:
        """The last valid result of `parse`. Raises the exception from `parse` if it has never succeeded."""
        return cast("Parsed_co", self._here().settings)

    @property
    def age_seconds(self) -> float:
        """The maximum staleness in seconds. The state includes every change acknowledged longer ago than this.

        The age normally stays below about ten seconds, and increases while no node responds.
        """
        return self._open()[1].age_seconds

    @property
    def revision(self) -> int:
        """The revision up to which the state includes all changes."""
        return self._open()[1].revision

    def reach(self, revision: object, wait_seconds: float | None = None) -> State:
        """Wait until the mirror includes a write, and return the state. Pass the write's return value.

            settings.reach(client.put("settings/greeting", "Hello"))

        If the argument is not a revision, waits for all writes that were acknowledged before this call. Raises
        `TimeoutError` after `wait_seconds`.
        """
        return self._wait(lambda mirror: mirror.reach(revision, wait_seconds))

    def next_state(self, seen: State | None = None, wait_seconds: float | None = None) -> State:
        """Wait for a state newer than `seen`, and return it. Raises `TimeoutError` after `wait_seconds`."""
        return self._wait(lambda mirror: mirror.next_state(seen, wait_seconds))

    def _wait(self, wait: Callable[[AsyncMirror], Coroutine[Any, Any, T]]) -> T:
        """Run `wait` on the loop, and return its result once the settings have caught up with the mirror."""
        mirror = self._here()
        state = self._background.run(partial(wait, mirror))
        finish_parsing(mirror)
        return state

    def states(self, wait_seconds: float | None = None) -> Generator[State, None, None]:
        """Yield the current state, and then the latest state after each change.

        A slow consumer skips intermediate states, but always gets the latest one. Iteration stops after `wait_seconds`
        without a change.
        """
        seen: State | None = None

        async def wait(mirror: AsyncMirror) -> State | None:
            # Catch the timeout on the loop. In the calling thread, a `TimeoutError` could come from a signal handler.
            with suppress(TimeoutError):
                return await mirror.next_state(seen, wait_seconds)
            return None

        while (seen := self._wait(wait)) is not None:
            yield seen

    def until(self, condition: Callable[[State], object], wait_seconds: float | None = None) -> State:
        """Wait for a state that satisfies `condition`, and return it. Raises `TimeoutError` after `wait_seconds`."""
        end_seconds = None if wait_seconds is None else monotonic() + checked_number("wait_seconds", wait_seconds)
        state = self.now
        finish_parsing(self._here())
        while not is_met(condition(state)):
            left_seconds = None if end_seconds is None else max(0.0, end_seconds - monotonic())
            if left_seconds == 0:
                raise TimeoutError
            state = self.next_state(state, left_seconds)
        return state


_running_for: ContextVar[Background | None] = ContextVar("running_for", default=None)
"""The client's `Background` inside a function passed to `Shared.run`, and None otherwise."""


class Shared(_LazyHandle[AsyncShared], SharedMapping, Generic[Parsed_co]):
    """The JSON values under a prefix. Keys omit the prefix. Reads are local and include this object's writes."""

    _name = "shared state"

    def __init__(self, background: Background, shared: Source[AsyncShared]) -> None:
        super().__init__(background, shared)

    @property
    def now(self) -> Snapshot:
        """An immutable, consistent snapshot of all values."""
        return self._here().now

    @property
    def settings(self) -> Parsed_co:
        """The last valid result of `parse`. Raises the exception from `parse` if it has never succeeded."""
        return cast("Parsed_co", self._here().settings)

    def run(self, function: Callable[Concatenate[Any, P], T], /, *args: P.args, **kwargs: P.kwargs) -> T:
        """Call `function(state, ...)`, commit its changes to `state` atomically, and return its result.

        The function runs in a worker thread and may run more than once, for example after a conflict. It must be fast
        and modify only `state`. If it raises, nothing changes. Raises `NotApplied` or `OutcomeUnknown` on timeout.
        """
        if _running_for.get() is self._background:
            raise RuntimeError("a function passed to `shared.run` can't wait for its own client: use only its `state`")
        shared, call = self._here(), SharedCall(function, args, kwargs)
        call.context.run(_running_for.set, self._background)
        # If the client was closed, `call.outcome()` raises the right error, depending on whether the writes were sent.
        with suppress(NotApplied):
            self._background.run(lambda: shared._submit(call))  # noqa: SLF001  it is the same state
        finish_parsing(shared)
        return call.outcome()
