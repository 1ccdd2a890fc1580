"""A program's settings: the last valid result of its function for the values under a prefix.

Rules:

- The blocking client parses the first values in the thread that opens the mirror, and later ones in a worker thread.
  A child with inherited settings uses a worker, too: else a signal handler's error would pass for invalid values.
- A read of valid settings waits only briefly for the function.
- No thread waits long for another thread's call of the function, which may need an import or a lock of the waiter.
- The call that ends last has the newest values: the function may apply them, as by setting a log level.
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
from meteora.client.recipes.client_loop import Errands, client_loop, log_warning
from meteora.clocks import monotonic

Parse = Callable[..., object]
"""A function that takes each value as a keyword argument, and raises if the values are invalid."""

Read = Callable[[], dict[str, bytes]]
"""A function that returns the values of one state, in any thread."""

READ_SECONDS: Final = 0.1
"""Seconds of a call of `parse` during which reads wait for it: a reader may have seen its values in the mirror."""

TAKE_OVER_SECONDS: Final = 5.0
"""Seconds that a caller waits for `parse` in another thread. Then it calls the function itself."""

_numbers: Final = count(1)


class _Version(NamedTuple):
    """The values of one state."""

    number: int
    read: Read


class Settings:
    """The settings of one mirror or shared state. They outlast a fork, and so do the last valid ones."""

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
        """The one among these settings and their copies that has the last valid result. They all share the list."""

    def inherited(self) -> "Settings":
        """Return a copy for another mirror, with the last valid result of any event loop."""
        return copy(self._freshest[0])

    def update(
        self, version: _Version, is_interruption: Callable[[BaseException], bool], *, is_repeat: bool = False
    ) -> None:
        """Parse values that have changed. Any error but an interruption of the program means that they are invalid."""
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
        # Another thread may have overtaken this one. Python switches no threads between the test and the assignment.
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
    """The part of an open mirror that decides which thread updates its settings."""

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._errands = Errands(max_waiting=1)
        self._version: _Version | None = None
        self._unclaimed: dict[int, bool] = {}
        """The number of the first version, while no caller parses it."""
        self._parsed = 0
        """The number of the latest version that the function is done with."""
        self._waiters: dict[Flag, int] = {}
        """The callers that wait, with the numbers of their versions."""
        self._parsing_since: dict[int, float] = {}
        """The start of each running call of the function, by its thread."""

    def inherit(self, earlier: "Parser") -> None:
        """Begin with another mirror's settings. They are copied: it may still run, on another loop and revision."""
        self._settings = earlier._settings.inherited()  # noqa: SLF001  the same class

    def offer(self, read: Read) -> None:
        """Have the values of a new state parsed. Only the event loop calls this."""
        if not self._settings.has_function:
            return
        is_first = self._version is None and self._settings.valid is None
        version = self._version = _Version(next(_numbers), read)
        if client_loop() is None:
            self._parse(version, lambda error: isinstance(error, KeyboardInterrupt | SystemExit))
        elif is_first:
            self._unclaimed[version.number] = True
        else:
            self._errands.add(partial(copy_context().run, self._parse_change))

    def _parse_change(self) -> None:
        """Parse the present state in a worker thread, once the call for the first values has returned."""
        if self._parsing_since:
            self._wait_for(1, TAKE_OVER_SECONDS - self.busy_seconds)
        assert self._version is not None
        self._parse(self._version, lambda _: False)

    def finish(self) -> None:
        """Return once the function is done with the present state. The blocking client's callers call this."""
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
        """Return the present version if the function is not done with it, unless the function itself asks."""
        version = self._version
        if version is None or version.number <= self._parsed or threading.get_ident() in self._parsing_since:
            return None
        return version

    def _wait_for(self, number: int, seconds: float) -> bool:
        """Wait until the function is done with a version, or a later one. Return whether it is."""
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
        """Return for how long the oldest call of the function has run."""
        starts = self._parsing_since.copy()
        return monotonic() - min(starts.values()) if starts else 0.0

    @property
    def latest(self) -> Any:
        """Return the last valid settings. Raise the function's error if there never were any."""
        settings = self._settings
        if version := self._pending():
            with suppress(AssertionError):  # gevent refuses a wait in its hub, where signal handlers run.
                self._wait_for(version.number, READ_SECONDS - self.busy_seconds)
        if settings.valid is None and self._version is not None:
            if threading.get_ident() in self._parsing_since:
                raise RuntimeError(
                    "there are no settings until `parse` returns: don't read them from `parse`, or from a log filter "
                    "or handler that it triggers"
                )
            # The cause may have passed, such as an unfinished import.
            self._parse(self._version, _interrupts_caller)
        if settings.valid is None:
            raise settings.error.with_traceback(None)
        return settings.valid[0]


def _interrupts_caller(error: BaseException) -> bool:
    """Return whether an error may be an exit from a signal handler, or a timeout of gevent."""
    return not isinstance(error, Exception)
