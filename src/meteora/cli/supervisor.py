"""A helper process between `meteora lock` and its command. It terminates the command if the lock is lost.

The command stays in the process group of `meteora lock`, so terminals, pipelines and shells treat it as usual. That
group may contain other processes, so the supervisor signals its own descendants instead, and adopts their orphans.

The supervisor runs in its own session, so it keeps running if `meteora lock` is suspended or killed. It reads lock
deadlines or `STOP` from a socket, and treats EOF as loss of the lock. Before exiting, it writes the command's return
code, `LOST`, or the reason that the command failed to start.

This file must import only the standard library, because it runs as a script and must start quickly.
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
"""Message that makes the supervisor send SIGTERM, then wait for the processes to exit while the lock is held."""
LOST: Final = "lost"

KEYBOARD: Final = (signal.SIGINT, signal.SIGQUIT)
"""Signals that a terminal sends to the whole process group."""

CHECK_SECONDS: Final = 0.25
"""Maximum poll timeout in seconds. It is short because poll timeouts do not advance while the machine is suspended."""

_PR_SET_PDEATHSIG: Final = 1
_PR_SET_CHILD_SUBREAPER: Final = 36


def now() -> float:
    """Return the time in seconds on a system-wide clock. On Linux, it keeps running during suspend."""
    return time.clock_gettime(getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC))


def adopt_orphans(*, is_on: bool) -> None:
    """Set whether this process is a subreaper, which adopts orphaned descendants. This works only on Linux."""
    _prctl(_PR_SET_CHILD_SUBREAPER, is_on)


def _prctl(option: int, value: int) -> None:
    if sys.platform == "linux":
        # libc reads four `unsigned long` arguments after the option.
        ctypes.CDLL(None).prctl(option, *map(ctypes.c_ulong, (value, 0, 0, 0)))


def descendants(without: Collection[int] = ()) -> dict[int, list[bytes]]:
    """Map each descendant's pid to its `stat` fields after the process name, with parents before children.

    Skip the children listed in `without` and their descendants. Without /proc, the result is empty.
    """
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
    """Send SIGSTOP or SIGKILL to the descendants, including new ones. Return the pids that were signalled.

    Skip the children listed in `without` and their descendants.
    """
    halted: dict[int, None] = {}
    while reached := _send((pid for pid in descendants(without) if pid not in halted), number):
        halted |= dict.fromkeys(reached)
    return list(halted)


def _gets_terminal_signal(fields: Sequence[bytes], group: int, number: int) -> bool:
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
        """Send SIGTERM if time remains, then SIGKILL at the deadline. Return once all processes have exited."""
        number = -(self._command.returncode or 0)
        if number in KEYBOARD:
            # Foreground processes got the same signal and may be cleaning up. Daemons and background jobs did not.
            deaf = (
                pid for pid, fields in descendants().items() if not _gets_terminal_signal(fields, self._group, number)
            )
            _send(deaf, signal.SIGTERM)
            while self._reap() and not self._must_end():
                self._wait(self._held_until - now())
        grace_seconds = self._grace_seconds if self._is_lost else 0.0
        if now() < self._held_until + grace_seconds:
            # Send SIGSTOP first, so that no process can fork a child that would miss SIGTERM.
            _send(reversed(self._halt(signal.SIGSTOP)), signal.SIGTERM, signal.SIGCONT)
        while self._reap() and (left_seconds := self._held_until + grace_seconds - now()) > 0:
            self._wait(left_seconds)
        while self._reap():
            self._halt(signal.SIGKILL)
            self._wait(CHECK_SECONDS)

    def _halt(self, number: int) -> list[int]:
        """Call `halt_descendants`. On a system without /proc, signal only the command."""
        return halt_descendants(number) or _send(
            [self._command.pid] if self._command.returncode is None else [], number
        )

    def _reap(self) -> bool:
        """Reap exited children. Return whether any children remain."""
        try:
            while (ended := os.waitpid(-1, os.WNOHANG))[0]:
                if ended[0] == self._command.pid:
                    self._command.returncode = os.waitstatus_to_exitcode(ended[1])
        except ChildProcessError:
            return False
        return True

    def _wait(self, seconds: float) -> None:
        """Wait up to `seconds` for a message or for a child to exit."""
        for descriptor, _ in self._events.poll(1000 * max(min(seconds, CHECK_SECONDS), 0.0)):
            data = os.read(descriptor, 1024 * MESSAGE.size)
            if descriptor == self._channel:
                self._handle_messages(data)
        self._is_lost |= now() >= self._held_until

    def _handle_messages(self, data: bytes) -> None:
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
