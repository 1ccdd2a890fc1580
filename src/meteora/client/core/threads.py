"""Thread primitives that work with signal handlers and gevent.

A signal handler can raise between any two calls. `threading.Event` and `concurrent.futures.Future` may then leave their
internal lock held, which blocks the other thread forever. A `Flag` has no such lock.

gevent turns threads into greenlets on one thread, but asyncio needs an OS thread for each event loop.
"""

import sys
import threading
from collections.abc import Callable
from contextlib import closing, suppress
from importlib import import_module
from typing import Any


class Flag(threading.Event):
    """An event whose `set` never blocks. It wakes threads and greenlets, from any thread."""

    def __init__(self) -> None:
        self._is_set = False
        self._waiters: set[Callable[[], object]] = set()

    def __repr__(self) -> str:
        return f"<Flag: {'set' if self._is_set else 'unset'}>"

    __str__ = __repr__

    def is_set(self) -> bool:
        """Return whether the flag is set."""
        return self._is_set

    def set(self) -> None:
        """Set the flag, and wake all waiters."""
        self._is_set = True
        for wake in self._waiters.copy():
            # Another flag may have woken the waiter.
            with suppress(RuntimeError):
                wake()

    def clear(self) -> None:
        """Reset the flag."""
        self._is_set = False

    def wait(self, timeout: float | None = None, *others: "Flag") -> bool:
        """Wait until this flag or one of `others` is set, for `timeout` seconds at most. Return `is_set`."""
        flags, woken = (self, *others), threading.Lock()
        woken.acquire()

        def sleep(wake: Callable[[], object]) -> None:
            try:
                for flag in flags:
                    flag._waiters.add(wake)  # noqa: SLF001  the same class
                if not any(map(Flag.is_set, flags)):
                    woken.acquire(timeout=-1 if timeout is None else max(timeout, 0.0))
            finally:
                for flag in flags:
                    flag._waiters.discard(wake)  # noqa: SLF001  the same class

        if gevent := _gevent():
            hub = gevent.get_hub().loop
            # Without an active watcher, gevent treats waiting for another thread as a deadlock.
            with closing(hub.async_()) as watcher:
                watcher.start(lambda: None)
                sleep(lambda: hub.run_callback_threadsafe(lambda: woken.release() if woken.locked() else None))
        else:
            sleep(woken.release)
        return self._is_set


def ensure_threads_start() -> None:
    """Raise `RuntimeError` during interpreter shutdown, as `Thread.start` does in 3.12. In 3.11 it would hang."""
    if sys.is_finalizing():
        raise RuntimeError("the client can't start a thread during interpreter shutdown")


def start_thread(work: Callable[[], object], name: str) -> Callable[[float], object]:
    """Run `work` in a daemon OS thread. Return a function that joins the thread with a timeout."""
    ensure_threads_start()
    gevent = _gevent()
    if gevent is None:
        thread = threading.Thread(target=work, name=name, daemon=True)
        thread.start()
        return thread.join
    # gevent imports its loop and its resolver on first use, and deadlocks if two threads do that at once.
    _ = gevent.get_hub().resolver
    ended = Flag()

    def run() -> None:
        try:
            work()
        finally:
            gevent.get_hub().destroy(destroy_loop=True)
            ended.set()

    gevent.monkey.get_original("_thread", "start_new_thread")(run, ())
    return ended.wait


def _gevent() -> Any:
    """Return the gevent module if it has monkey-patched `threading`, and None otherwise."""
    monkey = sys.modules.get("gevent.monkey")
    return import_module("gevent") if monkey and monkey.is_module_patched("threading") else None
