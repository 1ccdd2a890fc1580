"""State that each process has of its own, although fork gives a child a copy of all memory.

Rule: a child never touches a connection, a lock or a counter of its parent. Locks may be held by threads that the child
does not have, and what the child writes to a connection would reach the parent's node in the middle of a frame.
Nor does a child close an inherited descriptor: a daemon closes them all, and its own files then get their numbers.
"""

import os
import socket
import weakref
from collections.abc import Callable
from typing import Final, Generic, TypeVar

T = TypeVar("T")

FORKED: Final = "it belongs to the process that forked this one"
"""Why a child process has no lease and no lock of its parent."""

_forks = 0
"""Forks that lie between the first process and this one."""


def _count_fork() -> None:
    global _forks  # noqa: PLW0603  a process has one number
    _forks += 1


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_count_fork)


def this_process() -> tuple[int, int]:
    """Return a key that no ancestor of this process has.

    The count of forks alone misses forks in C (uWSGI's); the process id alone could be that of an ancestor that ended.
    """
    return _forks, os.getpid()


class Home:
    """The process that an object belongs to. A child process has a copy of the object, which does not work."""

    def __init__(self) -> None:
        self._process = this_process()

    @property
    def is_here(self) -> bool:
        """Whether this is the process."""
        return self._process == this_process()

    def ensure_here(self, name: str) -> None:
        """Raise `RuntimeError` in another process. `name` says what the object is."""
        if not self.is_here:
            raise RuntimeError(
                f"this {name} belongs to the process that forked this one: open a new {name} in the child process"
            )


class PerProcess(Generic[T]):
    """A value that each process makes for itself when it first asks. Safe for threads."""

    def __init__(self, make: Callable[[], T]) -> None:
        self._make = make
        self._values: dict[tuple[int, int], T] = {}

    def get(self) -> T:
        """Return the value of this process."""
        process = this_process()
        value = self._values.get(process)
        # No lock, which could have been held during the fork: of several threads, the first sets the value for all.
        return self._values.setdefault(process, self._make()) if value is None else value


def finalize_socket(owner: object, sock: socket.socket, close: Callable[[], object] = lambda: None) -> None:
    """Call `close` when `owner` is collected or the program ends. In a child process, only forget the descriptor."""
    home = Home()
    weakref.finalize(owner, lambda: close() if home.is_here else sock.detach())
