"""The folder, the ports and the processes of one check, and the time and memory of its steps."""

import re
import shutil
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple

from meteora.embedded.process import Process, ReservedPorts

METEORA = (sys.executable, "-m", "meteora")

GB = 10**9
SPARE_BYTES = 2 * GB
"""Disk space for the logs, and for the reserve below which a node refuses puts."""

POLL_SECONDS = 0.2
PATIENCE_SECONDS = 1800.0
"""Limit of a wait, and as much again for each GB. It only ends a run that hangs."""


class CheckFailed(Exception):
    """A check has found a fault, or can't run on this machine."""


class Step(NamedTuple):
    seconds: float
    peak_mib: float
    """Peak resident memory of the largest process."""

    def __str__(self) -> str:
        return f"{self.seconds:.1f} s, {self.peak_mib:.0f} MiB"


class Run:
    """The processes of one check, with their files in `folder`."""

    def __init__(self, folder: Path, free_port: Callable[[], int], size_bytes: int) -> None:
        self.folder = folder
        self.free_port = free_port
        self.steps: dict[str, Step] = {}
        self.servers: list[Process] = []
        """Processes that must keep running."""
        self._max_wait_seconds = PATIENCE_SECONDS * (1 + size_bytes / GB)
        self._peak_mib = 0.0

    def start(self, name: str, command: Sequence[str]) -> Process:
        """Start a server."""
        server = Process(command, self.folder / f"{name}.log")
        self.servers.append(server)
        return server.start()

    def stop_servers(self) -> None:
        """Stop one server after the other, by SIGTERM."""
        while self.servers:
            self.servers[-1].stop(timeout_seconds=self._max_wait_seconds)
            self.servers.pop()

    def execute(self, *command: object, at_each_poll: Callable[[], None] = lambda: None) -> None:
        """Run a command, which must succeed."""
        process = Process(list(map(str, command)), self.folder / "commands.log")

        def has_ended() -> bool:
            at_each_poll()
            # The peak that wait4 returns would include the memory of this process at the fork.
            self._note_peak(process)
            return not process.is_running

        try:
            process.start()
            self.wait_until(has_ended, f"{' '.join(process.command)} ends")
        finally:
            process.kill()
        if process.wait():
            raise CheckFailed(f"a command failed: {_last_words(process)}")

    def wait_until(self, condition: Callable[[], object], what: str, poll_seconds: float = POLL_SECONDS) -> None:
        """Poll until `condition` holds. Fail as soon as a server exits."""
        deadline = time.monotonic() + self._max_wait_seconds
        while not condition():
            self._check_servers()
            if time.monotonic() > deadline:
                raise CheckFailed(f"not within {self._max_wait_seconds:.0f} s: {what}")
            time.sleep(poll_seconds)

    @contextmanager
    def step(self, name: str) -> Iterator[None]:
        """Measure a step, and print it as progress."""
        self._check_servers()
        for server in self.servers:
            Path(f"/proc/{server.process.pid}/clear_refs").write_text("5")  # Resets the peak.
        self._peak_mib, began_at = 0.0, time.monotonic()
        yield
        self._check_servers()
        for server in self.servers:
            self._note_peak(server)
        self.steps[name] = Step(time.monotonic() - began_at, self._peak_mib)
        print(f"  {name}: {self.steps[name]}")

    def _check_servers(self) -> None:
        for server in self.servers:
            if not server.is_running:
                raise CheckFailed(f"a server exited with status {server.wait()}: {' '.join(server.command)}")

    def _note_peak(self, process: Process) -> None:
        with suppress(FileNotFoundError, ProcessLookupError):
            if found := re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{process.process.pid}/status").read_text()):
                self._peak_mib = max(self._peak_mib, int(found[1]) / 1024)


@contextmanager
def new_run(parent: Path, size_bytes: int = 0) -> Iterator[Run]:
    """Yield a run that leaves no process and no file. After a failure, print the end of each server's log."""
    with TemporaryDirectory(prefix="run-", dir=parent) as folder, closing(ReservedPorts()) as ports:
        run = Run(Path(folder).absolute(), ports.reserve, size_bytes)
        try:
            yield run
        except Exception:
            for server in run.servers:
                print(_last_words(server), file=sys.stderr)
            raise
        finally:
            for server in run.servers:
                server.kill()


def require_space(folder: Path, size_bytes: int) -> None:
    needed, free = size_bytes + SPARE_BYTES, shutil.disk_usage(folder).free
    if free < needed:
        raise CheckFailed(
            f"the run needs {needed / GB:.1f} GB, and {folder} has {free / GB:.1f} GB free: "
            "free some space, name another disk with --folder, or choose a smaller size"
        )


def print_table(heading: Sequence[str], *rows: Sequence[object]) -> None:
    """Print a table in Markdown, for the manual."""
    print()
    for row in (heading, ["---"] * len(heading), *rows):
        print(f"| {' | '.join(map(str, row))} |")
    print()


def _last_words(process: Process) -> str:
    lines = process.output.splitlines()[-20 if process.is_running else -300 :]  # The report of a crash is long.
    return "\n".join([" ".join(process.command), *lines])
