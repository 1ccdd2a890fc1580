"""The parent side of running a command under `meteora lock`. `supervisor` is the child side.

Invariant: the parent releases a held lock only after the supervisor has exited. The lease can still expire or be
revoked earlier.
"""

import asyncio
import os
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Callable, Coroutine, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Any, Final

import click

from meteora.cli import supervisor
from meteora.client import AsyncClient, AsyncLock, LockLost

KILL_SHARE: Final = 0.05
"""Grace period between SIGTERM and SIGKILL after a lock is lost, as a fraction of its TTL. If renewals have failed,
this is half of the time left before the lease can expire.
"""

REPEAT_SECONDS: Final = 0.25
"""Seconds during which repeated signals are ignored. `timeout` and a closing terminal each send two signals."""

_SIGNAL_STATUS: Final = 128
"""Offset that shells add to the signal number to form the exit status of a killed command."""

_SI_KERNEL: Final = 0x80
"""Linux's `si_code` of a signal from a terminal."""


class LockedCommand:
    """A command to run under a lock, with the signal handling for it."""

    def __init__(self, words: Sequence[str]) -> None:
        self._words = words
        self._is_running = False

    async def until_signalled(self, client: AsyncClient, work: Coroutine[Any, Any, int]) -> int:
        """Run `work`, which takes the lock and calls `run`, and return a shell-style exit status.

        A termination signal cancels `work`, unless it is a repeat within `REPEAT_SECONDS`, or comes from the keyboard
        while the command is running.
        """
        task = asyncio.create_task(work)
        stops: list[int] = []
        typed: set[int] = set()
        ignore_until = 0.0

        def receive(number: int, is_typed: bool) -> None:
            nonlocal ignore_until
            if is_typed:
                typed.add(number)
            # A running command receives Ctrl-C directly from the terminal and handles it itself.
            if not (is_typed and self._is_running) and supervisor.now() >= ignore_until:
                ignore_until = supervisor.now() + REPEAT_SECONDS
                stops.append(number)
                task.cancel()

        with _receiving_signals(receive):
            await asyncio.wait([task])
        status = _SIGNAL_STATUS + stops[0] if task.cancelled() else task.result()
        if signal.SIGINT in typed and status == _SIGNAL_STATUS + signal.SIGINT:
            # A shell aborts its script or loop only if the child was killed by the signal.
            await client.close()
            signal.signal(signal.SIGINT, signal.SIG_DFL)
            signal.raise_signal(signal.SIGINT)
        return status

    async def run(self, lock: AsyncLock) -> int:
        """Run the command until it exits or this task is cancelled. Return its shell-style exit status."""
        self._is_running = True
        supervisor.adopt_orphans(is_on=True)
        try:
            report = await _supervise(self._words, lock)
        finally:
            supervisor.adopt_orphans(is_on=False)
            self._is_running = False
        if report == supervisor.LOST:
            lock.check()
            raise LockLost(f"lock {lock.name} is lost: it was renewed too late", lock.lease_id)
        try:
            code = int(report)
        except ValueError:
            raise click.ClickException(f"{self._words[0]} can't be run: {report}") from None
        return code if code >= 0 else _SIGNAL_STATUS - code


async def _supervise(words: Sequence[str], lock: AsyncLock) -> str:
    """Run a supervisor and return its report.

    A first cancellation stops the command gracefully while the lock is held. The supervisor treats a second one as loss
    of the lock.
    """
    grace_seconds = lock.lease.ttl_seconds * KILL_SHARE
    channel, other_end = socket.socketpair()
    with channel:
        with other_end:
            others = supervisor.descendants()
            process = _start(words, lock, other_end, grace_seconds)
        channel.setblocking(False)
        report = asyncio.create_task(asyncio.to_thread(_report_of, process, channel, set(others)))
        cancelled: asyncio.CancelledError | None = None
        message: float | None
        while not report.done():
            try:
                await asyncio.wait([report], timeout=grace_seconds)
                message = supervisor.now() + lock.seconds_left
            except asyncio.CancelledError as error:
                message = None if cancelled or not lock.seconds_left else supervisor.STOP
                cancelled = error
            with suppress(OSError):  # The supervisor has exited.
                if message is None:
                    channel.shutdown(socket.SHUT_WR)
                else:
                    channel.send(supervisor.MESSAGE.pack(message))
    if cancelled:
        raise cancelled
    return report.result()


def _start(
    words: Sequence[str], lock: AsyncLock, channel: socket.socket, grace_seconds: float
) -> subprocess.Popen[bytes]:
    channel.set_inheritable(True)
    arguments = map(str, (channel.fileno(), supervisor.now() + lock.seconds_left, grace_seconds))
    try:
        return subprocess.Popen(
            [sys.executable, "-I", "-S", supervisor.__file__, *arguments, *words],
            env={**os.environ, "METEORA_FENCE": str(lock.fence)},
            close_fds=False,
        )
    except OSError as error:
        raise click.ClickException(f"{words[0]} can't be run: {error.strerror}") from error


def _report_of(process: subprocess.Popen[bytes], channel: socket.socket, others: set[int]) -> str:
    """Wait for the supervisor's report. If it dies without one, kill its orphans: all children except `others`."""
    process.wait()
    with suppress(OSError):
        if report := channel.recv(4096):
            return report.decode()
    supervisor.halt_descendants(signal.SIGKILL, others)
    return str(-signal.SIGKILL)


@contextmanager
def _receiving_signals(receive: Callable[[int, bool], object]) -> Iterator[None]:
    """Call `receive` on the loop with each termination signal and whether it came from the keyboard.

    Ignored signals stay ignored. The sender is known only on Linux, through `sigwaitinfo`, which requires the signals
    to be blocked in all threads. The caller must enter this context before starting any other thread.
    """
    loop = asyncio.get_running_loop()
    stopping = (signal.SIGTERM, signal.SIGHUP, *supervisor.KEYBOARD)
    # SIGURG wakes the thread for shutdown.
    numbers = {signal.SIGURG, *(number for number in stopping if signal.getsignal(number) != signal.SIG_IGN)}
    is_over = False

    def listen() -> None:
        while True:
            number, code = signal.sigwaitinfo(numbers)[:2] if sys.platform == "linux" else (signal.sigwait(numbers), 0)
            if number != signal.SIGURG:
                loop.call_soon_threadsafe(receive, number, number in supervisor.KEYBOARD and code == _SI_KERNEL)
            elif is_over:
                return

    mask = signal.pthread_sigmask(signal.SIG_BLOCK, numbers)
    thread = threading.Thread(target=listen, name="meteora signals", daemon=True)
    thread.start()
    try:
        yield
    finally:
        is_over = True
        assert thread.ident is not None
        signal.pthread_kill(thread.ident, signal.SIGURG)
        thread.join()
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)
