"""Helpers for running servers as subprocesses on this host."""

import os
import signal
import socket
import subprocess
import sys
import time
import weakref
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import nullcontext
from pathlib import Path
from typing import Any, Final, Self

from meteora.clocks import monotonic

LOOPBACK: Final = "127.0.0.1"

START: Final = (sys.executable, "-m", "meteora", "start")
"""The `meteora start` command for the current interpreter."""

STOP_SECONDS: Final = 20.0
"""Timeout in seconds for a server to stop: more than a leadership transfer normally takes."""

POLL_SECONDS: Final = 0.02


class Process:
    """A command that can be started, stopped and started again."""

    def __init__(
        self, command: Sequence[str], log: Path | None, environment: Mapping[str, str] | None = None, **options: Any
    ) -> None:
        """Prepare the command. Output is appended to `log`, or inherited if it is None. `options` go to `Popen`."""
        self.command = list(command)
        self.log = log
        self.environment = dict(neutral_environment() if environment is None else environment)
        self._options = options
        self._process: subprocess.Popen[bytes] | None = None

    def start(self) -> Self:
        """Start the command, without waiting until it serves."""
        self._process = self._spawn()
        return self

    def _spawn(self) -> subprocess.Popen[bytes]:
        with self.log.open("ab") if self.log else nullcontext() as log:
            return subprocess.Popen(
                self.command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=self.environment, **self._options
            )

    @property
    def process(self) -> subprocess.Popen[bytes]:
        """The most recently started process."""
        assert self._process is not None
        return self._process

    @property
    def is_running(self) -> bool:
        """Whether the process was started and has not exited."""
        return self._process is not None and self._process.poll() is None

    @property
    def output(self) -> str:
        """The contents of the log file, across restarts."""
        return self.log.read_text(errors="replace") if self.log and self.log.exists() else ""

    def kill(self) -> None:
        """Send SIGKILL if the process is running, and wait for it to exit."""
        if self.is_running:
            self.process.kill()
            self.process.wait()

    def stop(self, number: signal.Signals = signal.SIGTERM, timeout_seconds: float = STOP_SECONDS) -> int:
        """Send a signal, and return the exit status. Raises `subprocess.TimeoutExpired` on timeout."""
        self.process.send_signal(number)
        return self.wait(timeout_seconds)

    def wait(self, timeout_seconds: float = STOP_SECONDS) -> int:
        """Wait for the process to exit, and return its status. Raises `subprocess.TimeoutExpired` on timeout."""
        return self.process.wait(timeout_seconds)


def stop_all(processes: Iterable[Process]) -> None:
    """Stop the processes together, and kill those that don't stop in time."""
    running = [each for each in processes if each.is_running]
    for each in running:
        each.process.terminate()
    deadline = monotonic() + STOP_SECONDS
    for each in running:
        try:
            each.wait(max(deadline - monotonic(), 0))
        except subprocess.TimeoutExpired:
            each.kill()


def neutral_environment() -> dict[str, str]:
    """Return the environment without Meteora's settings and without this process's systemd notification socket."""
    return {name: value for name, value in os.environ.items() if not name.startswith(("METEORA_", "NOTIFY_SOCKET"))}


def local_options(node_id: int, raft_port: int, kv_port: int, folder: Path, first_raft_port: int) -> list[str]:
    """Return the options for one node of a loopback cluster. The first node bootstraps, and the others join."""
    options = ["-i", str(node_id), "-a", LOOPBACK, "-r", str(raft_port), "-k", str(kv_port)]
    options += ["-d", str(folder / str(node_id) / "data")]
    return options if raft_port == first_raft_port else [*options, "-p", f"{LOOPBACK}:{first_raft_port}"]


class ReservedPorts:
    """Ports that stay reserved for their servers, even while the servers are down.

    A socket is bound to each port but never listens. Linux then lets a server with SO_REUSEADDR listen there, but does
    not assign the port as an ephemeral port.
    """

    def __init__(self) -> None:
        self._releases: list[Callable[[], object]] = []

    def reserve(self) -> int:
        """Reserve a free port and return it."""
        holder, owner = socket.socket(), os.getpid()
        # A forked child may have reused the descriptor's number.
        release = weakref.finalize(self, lambda: holder.close() if os.getpid() == owner else holder.detach())
        self._releases.append(release)
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        holder.bind(("", 0))
        return int(holder.getsockname()[1])

    def close(self) -> None:
        """Release all ports."""
        while self._releases:
            self._releases.pop()()


def wait_until(condition: Callable[[], object], what: str, timeout_seconds: float) -> float:
    """Poll until `condition` holds, and return the elapsed seconds. Raises `TimeoutError`, which quotes `what`."""
    began_at = monotonic()
    while not condition():
        if monotonic() - began_at > timeout_seconds:
            raise TimeoutError(f"timed out after {timeout_seconds:g} s waiting until {what}")
        time.sleep(POLL_SECONDS)
    return monotonic() - began_at
