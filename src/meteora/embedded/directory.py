"""The files through which processes share one node: `.embedded/` in its data directory.

- `users`: each process with a claim holds a shared lock.
- `running`: the node holds an exclusive lock.
- `gate`: a process holds an exclusive lock while it acquires a claim, starts the node, or decides to stop it.
- `record`: the node's settings and state, as JSON.
- `log`: the node's output, rotated to `log.1`.

The OS releases the locks of a killed process. Invariants:

- A starting node inherits the `gate` lock and holds it during startup, so the next holder never sees a partial start.
- Only the holder of `gate` tests `users`, so no claim is acquired between that test and the decision to stop.
"""

import fcntl
import json
import os
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import asdict, dataclass, field, fields, replace
from pathlib import Path
from typing import Any, Final

from meteora import errors
from meteora.durable_files import OWNER_ONLY, make_directory
from meteora.embedded.process import wait_until

START_SECONDS: Final = 600.0
"""Timeout in seconds for a node's startup, which includes the replay of its log."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Record:
    """The settings that the parent process writes for a node, and the state that the node writes back."""

    release: str = ""
    settings: dict[str, str] = field(default_factory=dict)
    """Values of the `meteora start` options, keyed by long name."""
    config_changed_at: int = 0
    """Modification time of the `config` file, in nanoseconds."""
    free_ports: dict[str, str] = field(default_factory=dict)
    """The ports allocated for settings whose value is 0."""
    peer_routes: dict[str, str] = field(default_factory=dict)
    linger_seconds: float = 0.0
    is_temporary: bool = False
    """Whether the node deletes the data directory when it stops because no process uses it."""

    pid: int = 0
    """The node's process id, or 0 until it has started."""
    endpoint: str = ""
    raft_address: str = ""
    is_stopping: bool = False
    error: str = ""
    """The error message that the node exited with."""
    error_class: str = ""
    is_removed: bool = False
    """Whether the node exited because it was removed from its cluster."""

    def check(self) -> None:
        """Raise the error that the node exited with, if any."""
        if self.error:
            kind: type[errors.MeteoraError] = getattr(errors, self.error_class, errors.StartupError)
            raise kind(self.error)


class Directory:
    """The `.embedded/` files of one node. All methods may raise `OSError`."""

    def __init__(self, data_directory: Path) -> None:
        self.data_directory = data_directory
        self._path = data_directory / ".embedded"
        self.log = self._path / "log"

    def make(self) -> None:
        """Create the directories that are missing."""
        make_directory(self.data_directory, OWNER_ONLY)
        self._path.mkdir(mode=0o700, exist_ok=True)

    def read(self) -> Record:
        """Return the record, or an empty one if the file is missing or not JSON, as after a power loss."""
        try:
            content = json.loads((self._path / "record").read_bytes())
        except (FileNotFoundError, ValueError):
            return Record()
        # Another release may have written more fields.
        return Record(**{each.name: content[each.name] for each in fields(Record) if each.name in content})

    def write(self, record: Record, **changes: Any) -> None:
        """Replace the record atomically. It needs no fsync, because no node survives a power loss."""
        new = self._path / f"record.{os.getpid()}"
        new.write_text(json.dumps(asdict(replace(record, **changes))))
        new.replace(self._path / "record")

    @contextmanager
    def gate(self, timeout_seconds: float = START_SECONDS) -> Iterator[int]:
        """Hold the `gate` lock, and yield its descriptor."""
        with self._opened("gate") as gate:
            wait_until(lambda: _try_lock(gate, fcntl.LOCK_EX), "another process has started the node", timeout_seconds)
            yield gate

    def hold_as_user(self) -> int:
        """Return a descriptor that keeps the node running while this process, or a fork of it, has it open."""
        return self._held("users", fcntl.LOCK_SH)

    def hold_as_node(self) -> int:
        """Return a descriptor that shows the node as running while it is open."""
        return self._held("running", fcntl.LOCK_EX)

    def has_users(self) -> bool:
        """Return whether any process holds the `users` lock. The caller must hold the `gate` lock."""
        with self._opened("users") as users:
            return not _try_lock(users, fcntl.LOCK_EX)

    def is_running(self) -> bool:
        """Return whether a node process holds the `running` lock."""
        with self._opened("running") as running:
            return not _try_lock(running, fcntl.LOCK_SH)

    def has_file(self, name: str, descriptor: int) -> bool:
        """Return whether `descriptor` still refers to the file `name`. False if the directory was removed or moved."""
        try:
            return os.path.samestat(os.fstat(descriptor), (self._path / name).stat())
        except (FileNotFoundError, NotADirectoryError):
            return False

    def _open(self, name: str) -> int:
        return os.open(self._path / name, os.O_RDWR | os.O_CREAT, 0o600)

    def _held(self, name: str, kind: int) -> int:
        descriptor = self._open(name)
        fcntl.flock(descriptor, kind)
        return descriptor

    @contextmanager
    def _opened(self, name: str) -> Iterator[int]:
        descriptor = self._open(name)
        try:
            yield descriptor
        finally:
            # Unlock explicitly, because a process forked by another thread would keep the lock after the close.
            fcntl.flock(descriptor, fcntl.LOCK_UN)
            os.close(descriptor)


def _try_lock(descriptor: int, kind: int) -> bool:
    try:
        fcntl.flock(descriptor, kind | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True
