"""The child process, which runs `meteora start` with the recorded settings while the node is in use.

python -m meteora.embedded DATA_DIRECTORY GATE_DESCRIPTOR
"""

import gc
import os
import shutil
import signal
import sys
import threading
import time
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Final

import click

from meteora.addresses import reachable_endpoint
from meteora.cli.error_messages import words_of
from meteora.cli.node_options import node_config
from meteora.cli.origins import config_file
from meteora.cli.start import serve, start
from meteora.config import SETTINGS, NodeConfig
from meteora.embedded.directory import Directory
from meteora.embedded.lingering import PortRequests, ask_for_ports
from meteora.embedded.process import LOOPBACK, STOP_SECONDS
from meteora.errors import ConfigurationError, DataDirectoryError, MeteoraError
from meteora.settings import Flag
from meteora.storage.directory_lock import store_of
from meteora.storage.identity import read_identity

CHECK_SECONDS: Final = 0.1
"""Seconds between checks whether any process still uses the node."""

MAX_LOG_BYTES: Final = 8 << 20
"""Size in bytes above which `log` is rotated to `log.1`."""


class Child:
    """The child process that runs the node of one data directory."""

    def __init__(self, directory: Directory, gate: int) -> None:
        self._directory = directory
        self._gate = gate
        self._running = directory.hold_as_node()
        self._order = directory.read()
        self._monitor = threading.Thread(target=self._stop_when_unused, name="users", daemon=True)
        self._used_at = time.monotonic()
        self._is_unused = False
        self._port_requests: PortRequests

    def run(self) -> int:
        """Run the node. Return the exit status."""
        directory, is_removed = self._directory, False
        try:
            config = self._config()
            ask_for_ports(_ports_of(config), STOP_SECONDS + 5)
            serve(config, on_started=lambda: self._report_start(config))
            identity = read_identity(store_of(directory.data_directory))
            if identity is not None and identity.removed:
                # A restart would rejoin the cluster and undo the operator's removal.
                is_removed = True
                raise DataDirectoryError(f"node {identity.node_id} was removed from its cluster")
        except MeteoraError as error:
            sys.stderr.write(f"meteora: error: {error}\n")
            with suppress(OSError):
                if directory.has_file("running", self._running):
                    kind = type(error).__name__
                    directory.write(directory.read(), error=str(error), error_class=kind, is_removed=is_removed)
            return 1
        finally:
            if self._is_unused and self._order.is_temporary:
                shutil.rmtree(directory.data_directory, ignore_errors=True)
        return 0

    def _config(self) -> NodeConfig:
        settings = self._order.settings | self._order.free_ports
        for each in SETTINGS:
            # An option can only turn a flag on, but its environment variable can also override true in the config file.
            if isinstance(each.kind, Flag) and each.key in settings:
                os.environ[each.variable] = settings.pop(each.key)
        settings["data-directory"] = str(self._directory.data_directory)
        try:
            context = start.make_context("start", [f"--{key}={text}" for key, text in settings.items()])
            config = node_config(context)
        except click.UsageError as error:
            raise ConfigurationError(words_of(error)) from None
        file = config_file(context)
        if self._order.is_temporary and file is not None and "data_directory" in file.values:
            raise ConfigurationError(
                f"{file.path} sets a data directory, but this node is temporary and would lose its data: pass the "
                "directory as the first argument of Node"
            )
        return replace(config, peer_routes=tuple(self._order.peer_routes.items()))

    def _report_start(self, config: NodeConfig) -> None:
        if self._monitor.ident is not None:
            return
        self._port_requests = PortRequests(_ports_of(config))
        scheme = "https://" if config.client_urls[0].is_tls else ""
        endpoint = f"{scheme}{reachable_endpoint(config.kv_address, f'{LOOPBACK}:1')}"
        self._directory.write(self._order, pid=os.getpid(), endpoint=endpoint, raft_address=config.raft_address)
        os.close(self._gate)
        self._used_at = time.monotonic()
        self._monitor.start()

    def _stop_when_unused(self) -> None:
        """Stop the node once it is unused or a stop is requested. Kill this process if that takes too long."""
        while not self._is_unused:
            time.sleep(CHECK_SECONDS)
            # A full disk, or a lack of descriptors, must not end the checks.
            with suppress(OSError):
                self._check()
                self._rotate_log()
        os.kill(os.getpid(), signal.SIGTERM)
        time.sleep(STOP_SECONDS)
        os.kill(os.getpid(), signal.SIGKILL)

    def _check(self) -> None:
        directory = self._directory
        if not directory.has_file("running", self._running):
            # A graceful shutdown would write to paths that may now hold another node's data.
            os._exit(1)
        if directory.read().is_stopping:
            self._is_unused = True
            return
        # Don't block on the `gate` lock: its holder may be waiting for this node to stop.
        with directory.gate(timeout_seconds=0):
            # Accept port requests before testing the lock, so that a process that has already released it cannot cause
            # a rejection.
            is_asked = self._port_requests.receive()
            if directory.has_users():
                self._used_at = time.monotonic()
                self._port_requests.refuse()
            elif is_asked or time.monotonic() - self._used_at >= self._order.linger_seconds:
                self._is_unused = True
                directory.write(directory.read(), is_stopping=True)

    def _rotate_log(self) -> None:
        log = self._directory.log
        if log.stat().st_size > MAX_LOG_BYTES:
            shutil.copyfile(log, log.with_suffix(".1"))
            os.truncate(log, 0)


def _ports_of(config: NodeConfig) -> set[int]:
    listeners = (*config.client_listeners, *config.peer_listeners, *config.metrics_listeners)
    return {each.address.port for each in listeners if each.address.port > 0}


if __name__ == "__main__":
    # The parent's thread may have blocked signals. SIGHUP arrives if the parent exits while this process is paused.
    signal.pthread_sigmask(signal.SIG_SETMASK, ())
    signal.signal(signal.SIGHUP, signal.SIG_IGN)
    gc.set_threshold(100_000)  # Imports make no garbage. The server sets its own threshold.
    sys.exit(Child(Directory(Path(sys.argv[1])), int(sys.argv[2])).run())
