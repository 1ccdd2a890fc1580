"""Per-statement state for a context manager that many threads and tasks share. No I/O.

Python passes nothing from `__enter__` to `__exit__`, and a framework may call them in different threads. However, a
`with` statement looks up `__exit__` just before it calls `__enter__`, and so does an `ExitStack`. Each lookup therefore
creates a `Statement`, which `__enter__` fills in.
"""

import sys
import weakref
from collections.abc import Callable
from contextvars import ContextVar
from functools import partial
from types import FrameType
from typing import Any, Final


class Statement:
    """The state for one lookup of `__exit__`."""

    def __init__(self, frame: FrameType, manager: object) -> None:
        self.entered: Any = None
        """The object that `__enter__` stored for `__exit__`, or None."""
        self.place = id(frame), frame.f_code
        self.line = frame.f_lineno
        self.manager_id = None if manager is None else id(manager)
        """The context manager's `id`, or None for a lookup on the class, which `ExitStack` uses."""
        self.exit: weakref.ref[Callable[..., Any]]

    def when_dropped(self, callback: Callable[[], object] | None) -> None:
        """Call `callback` when the `with` statement ends, even if `__exit__` never ran. None removes the callback.

        This has no effect for an `ExitStack`.
        """
        bound = self.exit()
        if bound is not None and self.manager_id is not None:
            # The garbage collector skips the callback if the weak reference is itself garbage. In that case it closes
            # the block's generator instead.
            vars(bound)["watcher"] = None if callback is None else weakref.ref(bound, lambda _: callback())


_latest: Final[ContextVar[Statement | None]] = ContextVar("meteora_statement", default=None)


class Exit:
    """A descriptor for `__exit__` or `__aexit__` that passes an extra `statement` argument to the method."""

    def __init__(self, method: Callable[..., Any]) -> None:
        self._method = method

    def __get__(self, manager: object, kind: type | None = None) -> Callable[..., Any]:
        statement = Statement(calling_frame(), manager)
        # No frame references a running `partial`, so a traceback can't keep it alive after its statement.
        bound = partial(self._method.__get__(manager, kind), statement=statement)
        statement.exit = weakref.ref(bound)
        _latest.set(statement)
        return bound


def beginning(frame: FrameType, manager: object) -> Statement | None:
    """Return the statement for which `frame` is calling `__enter__`, or None for a manual call."""
    statement = _latest.get()
    _latest.set(None)
    if statement is None or statement.exit() is None or statement.place != (id(frame), frame.f_code):
        return None
    if statement.manager_id is None:
        return statement
    # A lookup on a different line is manual, and the application may discard it while still holding the lock.
    return statement if (statement.manager_id, statement.line) == (id(manager), frame.f_lineno) else None


def calling_frame() -> FrameType:
    """Return the frame of the caller's caller, or the caller's own frame if it is the outermost one."""
    frame = sys._getframe(1)  # noqa: SLF001  a documented function
    return frame.f_back or frame
