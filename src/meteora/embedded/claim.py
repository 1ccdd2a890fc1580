"""One process's shared lock (claim) on the node of a data directory, which keeps that node running."""

import os
import shutil
import sys
import sysconfig
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import replace
from importlib.util import find_spec
from pathlib import Path
from typing import Any, Final

from meteora import __version__
from meteora.embedded.arguments import PORTS, differences, settings_of
from meteora.embedded.directory import START_SECONDS, Directory, Record
from meteora.embedded.process import STOP_SECONDS, Process, ReservedPorts, neutral_environment, wait_until
from meteora.errors import ConfigurationError, DataDirectoryError, StartupError, lacking_module

_SHOWN_LINES: Final = 5
"""Log lines to include in the error if a node exits without reporting one."""


class Claim:
    """A shared lock that keeps a node running. Only `check` is thread-safe. Methods may block."""

    def __init__(
        self,
        data_directory: str | os.PathLike[str] | None,
        arguments: Mapping[str, Any],
        *,
        linger_seconds: float = 0.0,
        peer_routes: Mapping[str, str] | None = None,
    ) -> None:
        """Prepare the claim without starting the node. Without `data_directory`, the node is temporary."""
        if data_directory == "":
            raise ConfigurationError("data_directory is empty: pass a directory, or None for a temporary node")
        if getattr(sys, "frozen", False):
            # A frozen executable would rerun the program itself, which would spawn copies endlessly.
            raise StartupError("a frozen program has no Python to run a node: run `meteora start`, and use a Client")
        if find_spec("rocksdict") is None:
            raise StartupError(lacking_module("rocksdict"))
        is_temporary = data_directory is None
        self._order = Record(
            release=__version__,
            settings=settings_of(arguments, is_temporary=is_temporary),
            peer_routes=dict(peer_routes or {}),
            linger_seconds=0.0 if is_temporary else linger_seconds,
            is_temporary=is_temporary,
        )
        path = tempfile.mkdtemp(prefix="meteora-") if data_directory is None else data_directory
        # A deployment may change or remove a symbolic link in the path while the node runs.
        self.directory = Directory(Path(os.path.realpath(path)))
        self.child: Process | None = None
        """The latest node that this process has started."""
        self._ports = ReservedPorts()
        self._lock: int | None = None
        self._identity: tuple[int, int, int] | None = None

    def take(self) -> Record:
        """Acquire the lock, start the node if needed, and return its record.

        The caller must call `release` even after an error.
        """
        directory = self.directory
        with self._translated_errors():
            directory.make()
            with directory.gate() as gate:
                found, is_shared = directory.read(), directory.has_users()
                different = differences(self._order.settings, found.settings)
                if is_shared and different:
                    raise ConfigurationError(
                        f"other processes use the node in {directory.data_directory} with different settings "
                        f"({'; '.join(different)}): use the same settings, or stop those processes first"
                    )
                if is_shared and found.is_removed:
                    found.check()  # A new worker must not make the node join again.
                self._lock = directory.hold_as_user()
                # The offset distinguishes this descriptor from one that a forked child opens for the same file.
                os.lseek(self._lock, os.getpid(), os.SEEK_SET)
                self._identity = _identity_of(self._lock)
                # Restart an unused, lingering node if the settings or the release have changed.
                is_edited = found.config_changed_at != self._config_changed_at()
                is_outdated = not is_shared and (different or is_edited or found.release != __version__)
                if is_outdated or found.is_stopping or found.error:
                    self._stop_node()
                if not directory.is_running():
                    self._start_node(gate, found.free_ports if is_shared else self._free_ports())
                return directory.read()

    def restart(self) -> bool:
        """Restart the node if it has exited, and return whether this call restarted it.

        If the node exited with an error, raise that error instead.
        """
        directory = self.directory
        with self._translated_errors():
            self._check_directory()
            if directory.is_running():
                return False
            with directory.gate() as gate:
                if directory.is_running():
                    return False
                found = directory.read()
                found.check()
                self._start_node(gate, found.free_ports)
                return True

    def check(self) -> None:
        """Raise the error that the node exited with, if any. Thread-safe."""
        with self._translated_errors():
            self._check_directory()
            self.directory.read().check()

    def release(self) -> None:
        """Release the lock. If no holder remains and `linger_seconds` is 0, stop the node and wait for it."""
        had_claim = self._lock is not None
        self.close_descriptors()
        is_last = not had_claim
        # The directory may have been removed, in which case the node exits on its own.
        with suppress(OSError):
            if had_claim and not self._order.linger_seconds:
                with self.directory.gate():
                    if is_last := not self.directory.has_users():
                        self._stop_node()
        if is_last and self.child is not None:
            self.child.kill()
        # A node that keeps running for a forked process removes its own directory.
        if self._order.is_temporary and not (self.child is not None and self.child.is_running):
            shutil.rmtree(self.directory.data_directory, ignore_errors=True)

    def close_descriptors(self) -> None:
        """Close this process's lock and port descriptors, without checking or stopping the node."""
        lock, self._lock = self._lock, None
        # A forked child may have closed the descriptor, and reused its number.
        if lock is not None and _identity_of(lock) == self._identity:
            os.close(lock)
        self._ports.close()

    def _check_directory(self) -> None:
        lock = self._lock
        if lock is not None and _identity_of(lock) != self._identity:
            raise DataDirectoryError(
                "this process closed the file descriptor that keeps its node running: create a new Node"
            )
        if lock is not None and not self.directory.has_file("users", lock):
            path = self.directory.data_directory
            raise DataDirectoryError(f"data directory {path} was removed or moved, so its node has exited")

    def _config_changed_at(self) -> int:
        with suppress(KeyError, OSError):  # The node itself reports a file that can't be read.
            return Path(self._order.settings["config"]).stat().st_mtime_ns
        return 0

    def _free_ports(self) -> dict[str, str]:
        return {key: str(self._ports.reserve()) for key in PORTS if self._order.settings.get(key) == "0"}

    def _stop_node(self) -> None:
        """Stop the node through the record file. A signal is unsafe, as the pid may be from another container."""
        directory = self.directory
        if directory.is_running():
            directory.write(directory.read(), is_stopping=True)
            wait_until(lambda: not directory.is_running(), "the node has stopped", STOP_SECONDS + 5)

    def _start_node(self, gate: int, free_ports: dict[str, str]) -> None:
        directory = self.directory
        if self.child is not None:
            self.child.kill()  # The old process has released its lock and is exiting.
        order = replace(self._order, free_ports=free_ports, config_changed_at=self._config_changed_at())
        directory.write(order)
        # -P keeps files in the working directory from shadowing modules. In its own process group, the node does not
        # receive the program's Ctrl-C, and the OS resumes it if it is paused when the program exits.
        command = [_python(), "-P", "-m", "meteora.embedded", str(directory.data_directory), str(gate)]
        child = self.child = Process(command, directory.log, _environment(), pass_fds=[gate], process_group=0).start()
        try:
            wait_until(lambda: directory.read().pid or not child.is_running, "the node has started", START_SECONDS)
        except TimeoutError:
            child.kill()
            raise
        answer = directory.read()
        answer.check()
        if not answer.pid:
            status, lines = child.process.returncode, " | ".join(child.output.splitlines()[-_SHOWN_LINES:])
            message = f"the node exited with status {status} during startup; {directory.log} ends with: {lines}"
            if status > 0:
                directory.write(order, error=message)
            raise StartupError(message)

    @contextmanager
    def _translated_errors(self) -> Iterator[None]:
        try:
            yield
        except TimeoutError as error:
            raise StartupError(f"{error}; see {self.directory.log}") from error
        except OSError as error:
            path = self.directory.data_directory
            raise DataDirectoryError(f"can't start a node in data directory {path}: {error}") from error


def _identity_of(descriptor: int) -> tuple[int, int, int] | None:
    """Return the device, inode and offset of a descriptor; None unless it is an open file."""
    with suppress(OSError):
        status = os.fstat(descriptor)
        return status.st_dev, status.st_ino, os.lseek(descriptor, 0, os.SEEK_CUR)
    return None


def _python() -> str:
    """Return the Python interpreter's path. Under a server such as uWSGI, `sys.executable` is the server."""
    if "python" in Path(sys.executable or "").name.lower():
        return sys.executable
    name = f"python{sysconfig.get_python_version()}"
    folders = [str(Path(prefix, "bin")) for prefix in dict.fromkeys((sys.exec_prefix, sys.base_exec_prefix))]
    found = shutil.which(name, path=os.pathsep.join(folders))
    if found is None:
        raise StartupError(
            f"{sys.executable!r} is not a Python interpreter, and {name} is not in {' or '.join(folders)}: set "
            "sys.executable to the Python that has Meteora installed"
        )
    return found


def _environment() -> dict[str, str]:
    """Return an environment in which the child can import this package, even from a custom `sys.path`."""
    environment, home = neutral_environment(), str(Path(__file__).parents[2])
    if home not in (sysconfig.get_path("purelib"), sysconfig.get_path("platlib")):
        environment["PYTHONPATH"] = os.pathsep.join(filter(None, (environment.get("PYTHONPATH"), home)))
    return environment
