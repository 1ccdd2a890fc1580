"""The active acquisitions (`Hold`) of one lock handle, and the choice of which one a call releases.

A `with` statement and the result of `acquire` each refer to their own acquisition. The handle's `release` and a manual
`__exit__` call must choose one. Rules:

- A call prefers an acquisition by the same wrapping context manager, generator, thread or task, even if that lock is
  lost. Otherwise it could release the next holder's lock.
- `release` never releases a lock that another caller acquired in a `with` statement.
- A call that is recognized as cleanup after a failed `acquire` or `__enter__` never releases another caller's lock.

Threads and signal handlers share this state without a mutex, relying on atomic `dict` operations.
"""

import inspect
import sys
import warnings
import weakref
from contextvars import ContextVar
from dataclasses import dataclass, field
from enum import Enum, auto
from traceback import walk_stack
from types import CodeType, FrameType
from typing import Any, Final, Generic, TypeVar

from meteora.client.core.arguments import as_bytes
from meteora.client.core.processes import OwnerProcess
from meteora.client.errors import LockBusy
from meteora.client.recipes.client_loop import log_warning
from meteora.client.recipes.lock_kinds import LockKind, describe

MAX_LOST: Final = 1000
"""Soft limit on the lost locks from `acquire` that a handle remembers for `release`, which may never be called."""

B = TypeVar("B")


class AcquireMethod(Enum):
    """The mechanism that acquired a lock."""

    ACQUIRE = auto()
    STATEMENT = auto()
    ENTER = auto()
    """A manual call to `__enter__`."""


@dataclass(eq=False)
class Hold:
    """One acquisition of a lock."""

    way: AcquireMethod
    caller: object
    """An identifier of the thread or task that requested the lock."""
    generator: object
    """An identifier of the generator that requested the lock, or None. It may be resumed in any thread or task."""
    wrapper: int | None
    """The `id` of the application's context manager whose `__enter__` requested the lock, or None."""
    holds: "weakref.ref[Holds[Any]]"
    home: OwnerProcess = field(default_factory=OwnerProcess)
    lock: Any = None
    """The `Lock` or `AsyncLock` from acquisition until release, and None otherwise."""
    is_released: bool = False
    """Whether `_end_first` has started to release this acquisition, for example in a call to `release`."""

    @property
    def is_held(self) -> bool:
        """Whether the lock has been acquired, and is neither released nor lost."""
        lock = self.lock
        return lock is not None and lock.seconds_left > 0


_begun: Final[ContextVar[tuple[weakref.ref[Hold], ...]]] = ContextVar("meteora_holds", default=())
"""The lock acquisitions of the current context, oldest first. Some may have been released.

This is not thread-local, because a web server thread may serve other requests while one request holds a lock.
"""

_failed: Final[ContextVar[tuple[object, CodeType, int] | None]] = ContextVar("meteora_failed", default=None)
"""The handle token, code object and line number of this context's last failed `acquire` or `__enter__`, or None."""


def _of_context() -> list[Hold]:
    return [hold for each in _begun.get() if (hold := each()) is not None and hold.lock is not None]


def _generators(frame: FrameType) -> list[object]:
    """Return ids for the caller's running generators, innermost first, then None. The ids keep no frame alive."""
    found: list[object] = []
    flags = inspect.CO_GENERATOR | inspect.CO_ASYNC_GENERATOR
    for each, _ in walk_stack(frame):
        if each.f_code.co_flags & flags:
            found.append((id(each), each.f_code))
        elif each.f_code.co_flags & inspect.CO_COROUTINE:
            # Skip plain generators outside a coroutine: they run the event loop, so all tasks share them.
            flags = inspect.CO_ASYNC_GENERATOR
    return [*found, None]


def _wrapper(frame: FrameType) -> int | None:
    """Return `id(self)` if the frame is a context manager's enter or exit method, and None otherwise."""
    code = frame.f_code
    if code.co_name in {"__enter__", "__exit__", "__aenter__", "__aexit__"} and code.co_argcount:
        return id(frame.f_locals.get(code.co_varnames[0]))
    return None


class Holds(Generic[B]):
    """The active acquisitions of one lock handle, each with the context manager that holds its lock."""

    is_exiting = staticmethod(sys.is_finalizing)
    """A reference to `sys.is_finalizing` that stays valid after Python clears module globals at shutdown."""

    def __init__(
        self, client: object, name: str, value: bytes | str, kind: LockKind, wait_seconds: float | None
    ) -> None:
        self.queue = id(client), name
        self.is_used = False
        self.value = value
        self._name = name
        self._kind = kind
        self._waits_for_own = kind.is_semaphore and wait_seconds is not None
        """Whether a caller may wait for slots that it acquired itself, like a producer waiting for consumers."""
        self._open: dict[Hold, B] = {}
        self._token = object()
        """A stand-in for this handle in exceptions and context variables, which must not keep the handle alive."""

    def __del__(self) -> None:
        if self.is_exiting():
            return
        if not self.is_used:
            message = f"lock {self._name} was never acquired: use it in a `with` block, or call `acquire`"
            warnings.warn(message, ResourceWarning, stacklevel=2, source=self)
        elif any(each.way is not AcquireMethod.ACQUIRE and each.is_held for each in self._open):
            log_warning("releasing lock of garbage-collected handle", lock=self._name, remedy="use `with` or `acquire`")

    def begin(self, way: AcquireMethod, caller: object, frame: FrameType) -> Hold:
        """Start an acquisition. Raise `LockBusy` if the caller could deadlock on a lock it holds through this client.

        This includes a second read lock, which could queue behind a writer.
        """
        self.is_used = True
        self._pop_failure()
        own = [
            describe(self._name, lock.key, as_bytes(holds.value))
            for each in _of_context()
            if each.caller == caller and (lock := each.lock) and lock.seconds_left
            if (holds := each.holds()) and holds.queue == self.queue
            if not (self._waits_for_own and each.way is AcquireMethod.ACQUIRE)
        ]
        if len(own) >= self._kind.limit:
            message = f"{own[0]}, which is this task or thread: locks are not reentrant"
            if self._kind.is_semaphore and way is AcquireMethod.ACQUIRE and not self._waits_for_own:
                message += ". If other threads or tasks release the slots, set `wait_seconds`, which can be `math.inf`"
            raise LockBusy(message)
        return Hold(way, caller, _generators(frame)[0], _wrapper(frame), weakref.ref(self))

    def add(self, hold: Hold, block: B, lock: object) -> None:
        """Record a successful acquisition."""
        if len(self._open) > MAX_LOST:
            lost = [each for each in self._open.copy() if each.way is AcquireMethod.ACQUIRE and not each.is_held]
            for each in lost[:-MAX_LOST]:
                self.pop(each)
        hold.lock = lock
        self._open[hold] = block
        _begun.set(tuple(map(weakref.ref, [*_of_context(), hold])))

    def pop(self, hold: Hold) -> B | None:
        """Remove an acquisition. Return its context manager for the caller to exit, or None if it is not active."""
        hold.lock = None
        return self._open.pop(hold, None)

    def note_failure(self, error: BaseException, frame: FrameType) -> None:
        """Record that the `acquire` or `__enter__` call from `frame` failed."""
        vars(error)["_meteora_handle"] = self._token
        _failed.set((self._token, frame.f_code, frame.f_lineno))

    def to_release(self, caller: object, frame: FrameType) -> list[Hold]:
        """Return the acquisitions that a `release` call from `frame` may release, best match first."""
        if self._follows_failure(frame):
            return self._choose(caller, frame, AcquireMethod.ACQUIRE, ())
        if chosen := self._choose(caller, frame, AcquireMethod.ACQUIRE, (AcquireMethod.ACQUIRE,)):
            return chosen
        opened = list(self._open.copy())
        if (
            len(opened) != 1
            or opened[0].way is not AcquireMethod.ENTER
            or opened[0].wrapper not in {None, _wrapper(frame)}
        ):
            return []
        log_warning(
            "releasing a lock that another caller acquired with `__enter__`", lock=self._name, remedy="use `acquire`"
        )
        return opened

    def to_exit(self, caller: object, frame: FrameType, entered: Hold | None) -> list[Hold]:
        """Return the acquisitions that an `__exit__` call may release, best match first.

        `entered` is None for a manual call. Otherwise it is the `with` statement's acquisition, which was released
        early.
        """
        if entered is None:
            foreign = () if self._follows_failure(frame) else (AcquireMethod.ENTER, AcquireMethod.ACQUIRE)
            return self._choose(caller, frame, AcquireMethod.ENTER, foreign)
        # The block has released its lock, and may have acquired it again.
        return [
            each for each in self._choose(caller, frame, AcquireMethod.ACQUIRE, ()) if each.way is AcquireMethod.ACQUIRE
        ]

    def not_acquired(self) -> RuntimeError:
        """Return the error for a call that finds no lock to release."""
        return RuntimeError(
            f"lock {self._name} can't be released: the caller has not acquired it, or it was released already"
        )

    def _choose(
        self, caller: object, frame: FrameType, fitting: AcquireMethod, foreign: tuple[AcquireMethod, ...]
    ) -> list[Hold]:
        """Return the caller's acquisitions, plus any others made by a method in `foreign`, best match first."""
        opened, running, wrapper = self._open.copy(), _generators(frame), _wrapper(frame)
        known = dict.fromkeys(each for each in reversed(_of_context()) if each in opened)
        own = {
            each
            for each in known
            # A `with` block in a suspended generator is not the caller's, even if it began in the same thread.
            if each.caller == caller and (each.way is AcquireMethod.ACQUIRE or each.generator in running)
        }
        resumed = {each for each in opened if each.generator is not None and each.generator == running[0]}
        allowed = own | resumed | {each for each in opened if each.way in foreign}

        def distance(hold: Hold) -> tuple[bool, ...]:
            return (
                not hold.home.is_here,
                wrapper is None or hold.wrapper != wrapper,
                hold not in resumed,
                hold not in own,
                hold.way is not fitting,
                hold not in known,
                hold.caller != caller,
            )

        # Break ties by the newest acquisition in this context, or else the oldest one.
        return sorted((each for each in {**known, **opened} if each in allowed), key=distance)

    def _pop_failure(self) -> tuple[CodeType, int] | None:
        """Return and clear the code object and line of this context's last failed acquisition on this handle."""
        failed = _failed.get()
        if failed is None or failed[0] is not self._token:
            return None
        _failed.set(None)
        return failed[1:]

    def _follows_failure(self, frame: FrameType) -> bool:
        """Return whether `frame` appears to be cleaning up after a failed `acquire` or `__enter__`."""
        failed, wrapper = self._pop_failure(), _wrapper(frame)
        if wrapper is not None and any(each.wrapper == wrapper for each in self._open.copy()):
            return False
        # Require a different line, because a thread pool makes the calls of unrelated callers from one line.
        if failed is not None and failed[0] is frame.f_code and failed[1] != frame.f_lineno:
            return True
        error = sys.exception()
        causes = [] if error is None else [error, error.__cause__, error.__context__]
        return any(getattr(each, "_meteora_handle", None) is self._token for each in causes)
