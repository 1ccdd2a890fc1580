"""A member's host: a volume, a clock, and a node that runs as a user without rights.

Rule: mounts, ports and processes exist only in the namespaces of one run, and end with its first process.
"""

import json
import os
import shutil
import signal
import stat
import subprocess
import sys
import zlib
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from tempfile import mkdtemp

import meteora
from tests.cluster.processes import ROOT, STATUS_SECONDS, NodeProcess

IN_NAMESPACES = ("unshare", "--mount", "--net", "--pid", "--fork", "--kill-child", "--mount-proc")

USER = 65534
AS_USER = ("setpriv", f"--reuid={USER}", f"--regid={USER}", "--clear-groups")

FOLDER = Path("/run/mishaps")
"""The hosts' files. Each run has a /run of its own."""

VOLUME_BYTES = 256 << 20

PATIENCE_SECONDS = 120.0
"""For all that must happen: generous, because the machine may be busy."""

FAKETIME = next(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"), None)

SLEEP_BY_SELECT = "import select, time; time.sleep = lambda seconds: select.select((), (), (), seconds)"
"""For a Python with a fake clock: libfaketime 0.9.10 fails each sleep until a time of the monotonic clock."""


def obstacle() -> str:
    """Return why this machine can't run the test; else an empty text."""
    if os.geteuid() != 0:
        return "needs root"
    if FAKETIME is None or not all(map(shutil.which, ("ip", "setpriv", "unshare"))):
        return "needs the packages faketime, iproute2 and util-linux"
    trial = [*IN_NAMESPACES, "sh", "-c", f"mount -t tmpfs none /run && ip link set lo up && {' '.join(AS_USER)} true"]
    tried = subprocess.run(trial, capture_output=True, text=True, check=False)
    return f"needs namespaces: {tried.stderr.strip()}" if tried.returncode else ""


def system(*command: str | Path) -> None:
    subprocess.run(command, check=True)


def prepare_namespaces() -> None:
    """Give the run its loopback and its folder, and let the nodes' user read Python and the sources."""
    assert os.getpid() == 1, "only `python -m tests.mishaps` starts a run"
    system("ip", "link", "set", "lo", "up")
    system("mount", "-t", "tmpfs", "-o", "mode=755", "none", "/run")
    system("mount", "-t", "tmpfs", "none", "/dev/shm")  # A killed process leaves faketime's files there.
    os.umask(0o022)
    FOLDER.mkdir()
    # Python may be in a private folder, such as root's home. An empty folder covers that, with only the needed parts.
    needed = sorted({Path(each).resolve() for each in (sys.base_prefix, sys.prefix, ROOT, meteora.__path__[0])})
    for number, path in enumerate(needed):
        system("mount", "--mkdir", "--rbind", path, f"/run/needed/{number}")
    for number, path in enumerate(needed):
        for parent in reversed(path.parents):
            if parent.exists() and not parent.stat().st_mode & stat.S_IXOTH:
                system("mount", "-t", "tmpfs", "-o", "mode=755", "none", parent)
        if not path.exists():
            system("mount", "--mkdir", "--rbind", f"/run/needed/{number}", path)


@contextmanager
def unharmed(*directories: Path) -> Iterator[None]:
    """Fail if the block changes a file in these directories, other than the lock."""

    def checksums() -> set[tuple[Path, int]]:
        files = [path for each in directories for path in each.rglob("*") if path.is_file() and path.name != "LOCK"]
        return {(path, zlib.crc32(path.read_bytes())) for path in files}

    before = checksums()
    yield
    changed = sorted({str(path) for path, _ in before ^ checksums()})
    assert not changed, f"an intact directory was harmed: {', '.join(changed)}"


def remove(directory: Path) -> None:
    """Remove a directory in one step, also under a running node."""
    if directory.exists():
        # The node can make a file during the removal, and the folder then stays. So each removal has its own.
        shutil.rmtree(directory.rename(mkdtemp(prefix="removed-", dir=directory.parent)), ignore_errors=True)


class Host:
    """The host of one member. `volume` always leads to its disk, and `mount_point` while that is mounted."""

    volume_bytes = VOLUME_BYTES

    def __init__(self, number: int, logs: Path, options: Sequence[str]) -> None:
        self.number = number
        self.raft_address, self.endpoint = f"127.0.0.1:{7000 + number}", f"127.0.0.1:{5000 + number}"
        self.folder = FOLDER / str(number)
        self.volume, self.mount_point = self.folder / "volume", self.folder / "mount"
        self.data = self.mount_point / "data"
        self.latest: Path | None = None
        """Where the operator has the member's latest directory, if that is not in its place."""
        self._logs, self._options = logs, options
        for path in (self.volume, self.mount_point):
            path.mkdir(parents=True)
        system("mount", "-t", "tmpfs", "-o", f"size={self.volume_bytes},mode=755", "none", self.volume)
        for path in (self.volume, self.mount_point):
            os.chown(path, USER, USER)
        self.mount(self.volume)
        self.node = self.process("node", *options, "-d", str(self.data))

    def __str__(self) -> str:
        return f"node {self.number}"

    def process(self, name: str, *options: str, port_offset: int = 0, user: Sequence[str] = AS_USER) -> NodeProcess:
        """Return a process with the member's id, not started."""
        raft_port, kv_port = (str(first + self.number + port_offset) for first in (7000, 5000))
        arguments = ["-i", str(self.number), "-a", "127.0.0.1", "-r", raft_port, "-k", kv_port, *options]
        return NodeProcess(arguments, self._logs / f"{name}{self.number}.log", wrapper=user)

    def twin(self, data: Path, port_offset: int = 0, user: Sequence[str] = AS_USER) -> NodeProcess:
        """Return another process with the node's settings, not started."""
        return self.process("twin", *self._options, "-d", str(data), port_offset=port_offset, user=user)

    def status(self) -> dict:
        """Return the data of the node's status page, which needs no login; empty if the node does not answer."""
        try:
            with closing(HTTPConnection(self.endpoint, timeout=STATUS_SECONDS)) as connection:
                connection.request("GET", "/status.json")
                return json.load(connection.getresponse())
        except (OSError, HTTPException, ValueError):
            return {}

    def stop(self, number: signal.Signals = signal.SIGTERM) -> None:
        if self.node.is_running:
            self.node.stop(number, PATIENCE_SECONDS)

    @contextmanager
    def paused(self) -> Iterator[None]:
        self.node.process.send_signal(signal.SIGSTOP)
        if self.node.is_running:
            os.waitid(os.P_PID, self.node.process.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)
        yield
        self.node.process.send_signal(signal.SIGCONT)

    def mount(self, volume: Path) -> None:
        system("mount", "--bind", volume, self.mount_point)

    def unmount(self) -> None:
        system("umount", "--lazy", self.mount_point)

    def snapshot(self) -> Path:
        """Copy the directory as it is at one instant, and return the copy."""
        copy = self.folder / "copy"
        remove(copy)
        with self.paused():
            system("cp", "-a", self.data, copy)
        return copy

    def put_in_place(self, directory: Path) -> None:
        """Move a directory into the place of the stopped node's."""
        remove(self.data)
        system("mv", directory, self.data)

    def fake_clock(self) -> None:
        """Give the stopped node a wall clock that `set_clock` steps."""
        self.set_clock(0)
        (self.folder / "sitecustomize.py").write_text(SLEEP_BY_SELECT)
        settings = [f"PYTHONPATH={self.folder}:{os.environ['PYTHONPATH']}"]
        settings += [f"LD_PRELOAD={FAKETIME}", f"FAKETIME_TIMESTAMP_FILE={self.folder / 'clock'}"]
        settings += ["FAKETIME_CACHE_DURATION=1", "FAKETIME_DONT_FAKE_MONOTONIC=1", "FAKETIME_FORCE_MONOTONIC_FIX=0"]
        self.node = NodeProcess(self.node.arguments, self.node.log, wrapper=[*AS_USER, "env", *settings])

    def set_clock(self, ahead_seconds: int) -> None:
        """Step the fake clock. The node sees that within a second."""
        new = self.folder / "clock.new"
        new.write_text(f"{ahead_seconds:+}\n")
        new.replace(self.folder / "clock")
