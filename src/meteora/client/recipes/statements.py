"""The `with` statements of a context manager that many threads and tasks share. No I/O.

Python passes nothing from `__enter__` to `__exit__`, and a framework may call them in different threads. But a `with`
statement looks `__exit__` up just before it calls `__enter__`, and so does an `ExitStack`. So each look-up makes a
`Statement`, which `__enter__` fills.
"""

import sys
import weakref
from collections.abc import Callable
from contextvars import ContextVar
from functools import partial
from types import FrameType
from typing import Any, Final


class Statement:
    """One look-up of `__exit__`."""

    def __init__(self, frame: FrameType, manager: object) -> None:
        self.entered: Any = None
        """The object that `__enter__` has left for `__exit__`. None if the program calls these by itself."""
        self.place = id(frame), frame.f_code
        self.line = frame.f_lineno
        self.manager_id = None if manager is None else id(manager)
        """None if the look-up was in the class, as that of an `ExitStack`."""
        self.exit: weakref.ref[Callable[..., Any]]

    def when_dropped(self, callback: Callable[[], object] | None) -> None:
        """Call `callback` once the `with` is over, even if `__exit__` never ran. None cancels that."""
        bound = self.exit()
        if bound is not None and self.manager_id is not None:
            # The garbage collector skips a reference that is garbage, too. It then closes the block's generator.
            vars(bound)["watcher"] = None if callback is None else weakref.ref(bound, lambda _: callback())


_latest: Final[ContextVar[Statement | None]] = ContextVar("meteora_statement", default=None)


class Exit:
    """An `__exit__` or `__aexit__` whose method also gets the argument `statement`."""

    def __init__(self, method: Callable[..., Any]) -> None:
        self._method = method

    def __get__(self, manager: object, kind: type | None = None) -> Callable[..., Any]:
        statement = Statement(calling_frame(), manager)
        # No frame refers to a partial while it runs. So no traceback keeps it beyond its statement.
        bound = partial(self._method.__get__(manager, kind), statement=statement)
        statement.exit = weakref.ref(bound)
        _latest.set(statement)
        return bound


def beginning(frame: FrameType, manager: object) -> Statement | None:
    """Return the statement for which a frame calls `__enter__`; None if the program calls that by itself."""
    statement = _latest.get()
    _latest.set(None)
    if statement is None or statement.exit() is None or statement.place != (id(frame), frame.f_code):
        return None
    if statement.manager_id is None:
        return statement
    # A look-up on another line is the program's own, which may drop it while it holds the lock.
    return statement if (statement.manager_id, statement.line) == (id(manager), frame.f_lineno) else None


def calling_frame() -> FrameType:
    """Return the frame that has called the caller; the caller's own if it is the first of its thread."""
    frame = sys._getframe(1)  # noqa: SLF001  a documented function
    return frame.f_back or frame
