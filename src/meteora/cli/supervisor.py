"""A small program between `meteora lock` and its command. It ends the command's processes when the lock ends.

The command stays in the process group of `meteora lock`, so terminals, pipelines and shells treat it as usual. That
group may have other members. So the supervisor signals its own descendants instead, and adopts their orphans.

The supervisor has a session of its own: it goes on when `meteora lock` is stopped or killed. On a socket, it reads the
times until which the lock is certain, or `STOP`; the end of that stream is the end of the lock. Before it exits, it
writes the command's return code, `LOST`, or the reason why the command did not start.

Rule: this file imports only the standard library, because it runs as a script and must start quickly.
"""

import ctypes
import os
import select
import signal
import struct
import subprocess
import sys
import time
from collections.abc import Collection, Iterable, Sequence
from contextlib import suppress
from typing import Final

MESSAGE: Final = struct.Struct("d")
STOP: Final = -1.0
"""A message: send SIGTERM, and wait for as long as the lock is held."""
LOST: Final = "lost"

KEYBOARD: Final = (signal.SIGINT, signal.SIGQUIT)
"""Signals that a terminal sends to the whole process group."""

CHECK_SECONDS: Final = 0.25
"""Seconds between checks of the clock. Timeouts stand still while the machine is suspended."""

_PR_SET_PDEATHSIG: Final = 1
_PR_SET_CHILD_SUBREAPER: Final = 36


def now() -> float:
    """Return seconds of a clock that all processes share, and that goes on while the machine is suspended."""
    return time.clock_gettime(getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC))


def adopt_orphans(*, is_on: bool) -> None:
    """Make this process the parent of descendants whose parents end, or stop that."""
    _prctl(_PR_SET_CHILD_SUBREAPER, is_on)


def _prctl(option: int, value: int) -> None:
    if sys.platform == "linux":
        # The C library reads four arguments after the option, each of the full width.
        ctypes.CDLL(None).prctl(option, *map(ctypes.c_ulong, (value, 0, 0, 0)))


def descendants(without: Collection[int] = ()) -> dict[int, list[bytes]]:
    """Return the ids of this process's descendants, parents first, with the fields of their `stat` after the name."""
    children: dict[int, list[tuple[int, list[bytes]]]] = {}
    with suppress(FileNotFoundError):
        for name in filter(str.isdigit, os.listdir("/proc")):  # noqa: PTH208  pathlib is slow to import
            with suppress(OSError, IndexError), open(f"/proc/{name}/stat", "rb") as stat:  # noqa: PTH123  likewise
                fields = stat.read().rpartition(b")")[2].split()
                children.setdefault(int(fields[1]), []).append((int(name), fields))
    found = [child for child in children.pop(os.getpid(), ()) if child[0] not in without]
    for pid, _ in found:
        found.extend(children.pop(pid, ()))
    return dict(found)


def halt_descendants(number: int, without: Collection[int] = ()) -> list[int]:
    """Send SIGSTOP or SIGKILL to all descendants, also to those that start during this call. Return their ids.

    Spare the children `without`, and their descendants.
    """
    halted: dict[int, None] = {}
    while reached := _send((pid for pid in descendants(without) if pid not in halted), number):
        halted |= dict.fromkeys(reached)
    return list(halted)


def _hears(fields: Sequence[bytes], group: int, number: int) -> bool:
    """Return whether a process gets a signal that a terminal sends to `group`."""
    own_group, terminal, ignored = (int(fields[index]) for index in (2, 4, 30))
    return own_group == group and terminal != 0 and not ignored >> (number - 1) & 1


def _send(pids: Iterable[int], *numbers: int) -> list[int]:
    """Send signals, and return the processes that got them."""
    reached = []
    for pid in pids:
        with suppress(ProcessLookupError, PermissionError):
            for number in numbers:
                os.kill(pid, number)
            reached.append(pid)
    return reached


class _Supervisor:
    """The parent of one command."""

    def __init__(self, channel: int, held_until: float, grace_seconds: float) -> None:
        self._channel = channel
        self._held_until = held_until
        self._grace_seconds = grace_seconds
        self._group = os.getpgrp()
        self._is_stopping = False
        self._is_lost = False
        self._command: subprocess.Popen[bytes]
        self._child_ended, wake = os.pipe()
        self._events = select.poll()
        for descriptor in (channel, self._child_ended):
            self._events.register(descriptor, select.POLLIN)
        os.set_inheritable(channel, False)
        os.set_blocking(wake, False)
        signal.set_wakeup_fd(wake, warn_on_full_buffer=False)
        signal.signal(signal.SIGCHLD, lambda *_: None)
        signal.pthread_sigmask(signal.SIG_SETMASK, signal.valid_signals() - {signal.SIGCHLD})

    def run(self, command: Sequence[str]) -> str:
        """Run the command, and return the report for `meteora lock`."""
        self._wait(0.0)
        if self._must_end():
            return LOST
        try:
            self._start(command)
        except OSError as error:
            return str(error.strerror)
        while self._reap() and self._command.returncode is None and not self._must_end():
            self._wait(self._held_until - now())
        code = self._command.returncode
        if code is None or code < 0 or self._must_end():
            self._end_all()
        return LOST if self._is_lost else str(self._command.returncode)

    def _must_end(self) -> bool:
        return self._is_stopping or self._is_lost

    def _start(self, command: Sequence[str]) -> None:
        def prepare() -> None:
            _prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
            signal.pthread_sigmask(signal.SIG_SETMASK, ())

        adopt_orphans(is_on=True)
        missed = signal.sigpending()
        self._command = subprocess.Popen(command, close_fds=False, preexec_fn=prepare)  # noqa: PLW1509  no threads here
        os.setsid()
        _send([self._command.pid], *missed)

    def _end_all(self) -> None:
        """Send SIGTERM, and SIGKILL when the time is over. Return when all processes have ended."""
        number = -(self._command.returncode or 0)
        if number in KEYBOARD:
            # The others got the same signal, and may be cleaning up. But daemons and background jobs miss it.
            deaf = (pid for pid, fields in descendants().items() if not _hears(fields, self._group, number))
            _send(deaf, signal.SIGTERM)
            while self._reap() and not self._must_end():
                self._wait(self._held_until - now())
        grace_seconds = self._grace_seconds if self._is_lost else 0.0
        if now() < self._held_until + grace_seconds:
            # A stopped process starts no child that would miss the signal.
            _send(reversed(self._halt(signal.SIGSTOP)), signal.SIGTERM, signal.SIGCONT)
        while self._reap() and (left_seconds := self._held_until + grace_seconds - now()) > 0:
            self._wait(left_seconds)
        while self._reap():
            self._halt(signal.SIGKILL)
            self._wait(CHECK_SECONDS)

    def _halt(self, number: int) -> list[int]:
        """Do as `halt_descendants`. On a system without /proc, halt only the command."""
        return halt_descendants(number) or _send(
            [self._command.pid] if self._command.returncode is None else [], number
        )

    def _reap(self) -> bool:
        """Collect the children that have ended. Return whether any are left."""
        try:
            while (ended := os.waitpid(-1, os.WNOHANG))[0]:
                if ended[0] == self._command.pid:
                    self._command.returncode = os.waitstatus_to_exitcode(ended[1])
        except ChildProcessError:
            return False
        return True

    def _wait(self, seconds: float) -> None:
        """Wait for a message or the end of a child, for `seconds` at most."""
        for descriptor, _ in self._events.poll(1000 * max(min(seconds, CHECK_SECONDS), 0.0)):
            data = os.read(descriptor, 1024 * MESSAGE.size)
            if descriptor == self._channel:
                self._take(data)
        self._is_lost |= now() >= self._held_until

    def _take(self, data: bytes) -> None:
        if not data:
            self._events.unregister(self._channel)
            self._held_until = min(self._held_until, now())
        for (message,) in MESSAGE.iter_unpack(data):
            if message == STOP:
                self._is_stopping = True
            elif not self._is_lost:
                self._held_until = message


def _main(channel: str, held_until: str, grace_seconds: str, *command: str) -> None:
    report = _Supervisor(int(channel), float(held_until), float(grace_seconds)).run(command)
    with suppress(OSError):
        os.write(int(channel), report.encode())


if __name__ == "__main__":
    _main(*sys.argv[1:])
