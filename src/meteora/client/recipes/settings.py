"""Application settings: the last valid result of calling `parse` on the values under a prefix.

Rules:

- The blocking client normally parses the initial values in the thread that opens the mirror, and updates in a worker
  thread. A forked child with inherited settings also uses a worker, so that a signal handler's exception is not
  mistaken for invalid values.
- Once valid settings exist, `Parser.latest` waits only briefly for `parse`.
- Waiting for `parse` in another thread has a timeout, because `parse` may need an import or lock that the waiter holds.
- The last call to finish has the newest values, because `parse` may have side effects such as setting a log level.
"""

import threading
from collections.abc import Callable
from contextlib import suppress
from contextvars import copy_context
from copy import copy
from functools import partial
from inspect import isasyncgenfunction, iscoroutinefunction, isgeneratorfunction
from itertools import count
from typing import Any, Final, NamedTuple

from meteora.client.core.arguments import key_text
from meteora.client.core.prefixes import Prefix
from meteora.client.core.threads import Flag
from meteora.client.recipes.client_loop import SerialWorkQueue, client_loop, log_warning
from meteora.clocks import monotonic

Parse = Callable[..., object]
"""A function that takes each value as a keyword argument, and raises if the values are invalid."""

Read = Callable[[], dict[str, bytes]]
"""A thread-safe function that returns the raw values of one mirror snapshot."""

READ_SECONDS: Final = 0.1
"""Maximum seconds that `Parser.latest` waits for a pending `parse` call in another thread.

The wait is useful because the reader may already have seen the new raw values.
"""

TAKE_OVER_SECONDS: Final = 5.0
"""Seconds that a caller waits for `parse` in another thread before calling `parse` itself."""

_numbers: Final = count(1)


class _Version(NamedTuple):
    """The raw values of one mirror snapshot, with a sequence number."""

    number: int
    read: Read


class Settings:
    """The settings of one mirror or shared state. The last valid result survives a fork."""

    def __init__(self, prefix: Prefix, parse: Parse | None, decode: Callable[[bytes], object]) -> None:
        if parse is not None and not callable(parse):
            raise TypeError(f"parse is {parse!r}: expected a function or a class")
        if iscoroutinefunction(parse) or isasyncgenfunction(parse) or isgeneratorfunction(parse):
            raise TypeError(f"parse is {parse!r}: expected a function without `async` or `yield`")
        self.has_function = parse is not None
        self.valid: tuple[object] | None = None
        self.error: BaseException = AttributeError("`settings` is not available: pass a function as `parse`")
        self._prefix = key_text(prefix)
        self._parse = parse
        self._decode = decode
        self._stored: dict[str, bytes] | None = None
        self._newest = _Version(0, dict)
        self._freshest = [self]
        """A one-element list, shared by all copies, that points to the copy with the latest valid result."""

    def inherited(self) -> "Settings":
        """Return a copy for another mirror, with the last valid result from any event loop."""
        return copy(self._freshest[0])

    def update(
        self, version: _Version, is_interruption: Callable[[BaseException], bool], *, is_repeat: bool = False
    ) -> None:
        """Parse the values if needed. An exception marks them as invalid, unless `is_interruption` is true for it."""
        assert self._parse is not None
        stored, valid, error = version.read(), None, None
        is_new = stored != self._stored
        if is_new or is_repeat or self.valid is None:
            try:
                valid = (self._parse(**{name: self._decode(raw) for name, raw in stored.items()}),)
            except BaseException as raised:
                if is_interruption(raised):
                    raise
                error = raised
        # Another thread may have parsed a newer version. Python does not switch threads between this check and the
        # assignment below.
        if version.number < self._newest.number:
            self.update(self._newest, is_interruption, is_repeat=stored != self._stored)
            return
        self._newest, self._stored, self.valid = version, stored, valid or self.valid
        if valid is not None or self.valid is self._freshest[0].valid:
            self._freshest[0] = self
        if error is not None:
            self.error = error
            if is_new:
                log_warning("settings are invalid", prefix=self._prefix, cause=error)


class Parser:
    """The scheduler that decides which thread runs `parse` for an open mirror."""

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._parse_queue = SerialWorkQueue(max_waiting=1)
        self._version: _Version | None = None
        self._unclaimed: dict[int, bool] = {}
        """The numbers of versions left for a calling thread to parse: the initial one, or an interrupted one."""
        self._parsed = 0
        """The number of the latest version that `parse` has finished with."""
        self._waiters: dict[Flag, int] = {}
        """Each waiting caller's flag, and the version number that it waits for."""
        self._parsing_since: dict[int, float] = {}
        """The start time of each running `parse` call, by thread id."""

    def inherit(self, earlier: "Parser") -> None:
        """Start from a copy of another mirror's settings. That mirror may still be running on a different loop."""
        self._settings = earlier._settings.inherited()  # noqa: SLF001  the same class

    def offer(self, read: Read) -> None:
        """Parse a new state's values, or schedule them for parsing. Only the event loop calls this."""
        if not self._settings.has_function:
            return
        is_first = self._version is None and self._settings.valid is None
        version = self._version = _Version(next(_numbers), read)
        if client_loop() is None:
            self._parse(version, lambda error: isinstance(error, KeyboardInterrupt | SystemExit))
        elif is_first:
            self._unclaimed[version.number] = True
        else:
            self._parse_queue.add(partial(copy_context().run, self._parse_change))

    def _parse_change(self) -> None:
        """Parse the current state in a worker thread, after a bounded wait for the initial `parse` call."""
        if self._parsing_since:
            self._wait_for(1, TAKE_OVER_SECONDS - self.busy_seconds)
        assert self._version is not None
        self._parse(self._version, lambda _: False)

    def finish(self) -> None:
        """Block until the current state is parsed, unless called from `parse`. Application threads call this."""
        version = self._pending()
        if version and (
            self._unclaimed.pop(version.number, False) or not self._wait_for(version.number, TAKE_OVER_SECONDS)
        ):
            try:
                self._parse(version, _interrupts_caller)
            except BaseException:
                self._unclaimed[version.number] = True
                raise

    def _pending(self) -> _Version | None:
        """Return the current version if it is not parsed yet. Return None when called from inside `parse`."""
        version = self._version
        if version is None or version.number <= self._parsed or threading.get_ident() in self._parsing_since:
            return None
        return version

    def _wait_for(self, number: int, seconds: float) -> bool:
        """Wait up to `seconds` until version `number` or a later one is parsed. Return False on timeout."""
        parsed = Flag()
        try:
            self._waiters[parsed] = number
            return number <= self._parsed or (seconds > 0 and parsed.wait(seconds))
        finally:
            self._waiters.pop(parsed, None)

    def _parse(self, version: _Version, is_interruption: Callable[[BaseException], bool]) -> None:
        thread = threading.get_ident()
        try:
            self._parsing_since[thread] = monotonic()
            self._settings.update(version, is_interruption)
        finally:
            self._parsing_since.pop(thread, None)
        self._parsed = max(self._parsed, version.number)
        for waiter, number in self._waiters.copy().items():
            if number <= version.number:
                waiter.set()

    @property
    def busy_seconds(self) -> float:
        """Seconds since the oldest running `parse` call started, or 0 if there is none."""
        starts = self._parsing_since.copy()
        return monotonic() - min(starts.values()) if starts else 0.0

    @property
    def latest(self) -> Any:
        """The last valid settings. Raises the exception from `parse` if it has never succeeded."""
        settings = self._settings
        if version := self._pending():
            with suppress(AssertionError):  # gevent forbids blocking in its hub, where signal handlers run.
                self._wait_for(version.number, READ_SECONDS - self.busy_seconds)
        if settings.valid is None and self._version is not None:
            if threading.get_ident() in self._parsing_since:
                raise RuntimeError(
                    "there are no settings until `parse` returns: don't read them from `parse`, or from a log filter "
                    "or handler that it triggers"
                )
            # Retry, because the cause may have been temporary, such as an unfinished import.
            self._parse(self._version, _interrupts_caller)
        if settings.valid is None:
            raise settings.error.with_traceback(None)
        return settings.valid[0]


def _interrupts_caller(error: BaseException) -> bool:
    """Return whether an exception may be an exit from a signal handler or a gevent timeout."""
    return not isinstance(error, Exception)
