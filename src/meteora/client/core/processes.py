"""Fork-safe per-process state.

Rule: a child must not use its parent's connections, locks or counters. A lock may be held by a thread that does not
exist in the child, and a write to an inherited connection could land in the middle of the parent's frame. A child also
must not close an inherited file descriptor: a daemon closes them all, and its own files then reuse their numbers.
"""

import os
import socket
import weakref
from collections.abc import Callable
from typing import Final, Generic, TypeVar

T = TypeVar("T")

FORKED: Final = "it belongs to the process that forked this one"
"""The reason reported when a child process uses its parent's lease or lock."""

_forks = 0
"""Number of forks between the original process and this process, counting those that ran Python's fork hooks."""


def _count_fork() -> None:
    global _forks  # noqa: PLW0603  one counter per process
    _forks += 1


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_count_fork)


def this_process() -> tuple[int, int]:
    """Return a key that distinguishes this process from its ancestors.

    The fork count alone misses forks made in C, as by uWSGI. The process id alone could be reused from a dead ancestor.
    """
    return _forks, os.getpid()


class OwnerProcess:
    """The process that owns an object. A forked child inherits a copy of the object, but can't use it."""

    def __init__(self) -> None:
        self._process = this_process()

    @property
    def is_here(self) -> bool:
        """Whether the current process is the owner."""
        return self._process == this_process()

    def ensure_here(self, name: str) -> None:
        """Raise `RuntimeError` unless the current process is the owner. `name` describes the object in the message."""
        if not self.is_here:
            raise RuntimeError(
                f"this {name} belongs to the process that forked this one: open a new {name} in the child process"
            )


class PerProcess(Generic[T]):
    """A value that each process creates on first use. Thread-safe."""

    def __init__(self, make: Callable[[], T]) -> None:
        self._make = make
        self._values: dict[tuple[int, int], T] = {}

    def get(self) -> T:
        """Return the current process's value."""
        process = this_process()
        value = self._values.get(process)
        # Avoid a lock, which could be held during a fork. If threads race, the first value wins.
        return self._values.setdefault(process, self._make()) if value is None else value


def finalize_socket(owner: object, sock: socket.socket, close: Callable[[], object] = lambda: None) -> None:
    """Call `close` when `owner` is garbage-collected or at exit. In a child process, only detach the socket."""
    home = OwnerProcess()
    weakref.finalize(owner, lambda: close() if home.is_here else sock.detach())
