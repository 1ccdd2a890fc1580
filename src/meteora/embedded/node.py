"""`meteora.Node`, and its supervisor thread, which keeps the node running and restarts it."""

import asyncio
import importlib
import math
import os
import threading
from concurrent.futures import Future
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, Self

from meteora.embedded.claim import Claim
from meteora.embedded.clients import Clients
from meteora.embedded.directory import Record
from meteora.errors import ConfigurationError, MeteoraError
from meteora.observability.logs import OnceLog, get_logger

if TYPE_CHECKING:
    from meteora.client import AsyncClient, Client

CHECK_SECONDS: Final = 0.2
"""Seconds between checks that the node is running."""

_log = get_logger("embedded")


class Node:
    """A node in a child process.

        with Node("data", id=1, address="10.0.0.1", initial_cluster=PEERS) as node:
            node.client().put("key", "value")

    `settings` are the options of `meteora start`, with underscores. The node ignores `METEORA_` variables. It
    listens on 127.0.0.1 unless an address or `config` is given, and `kv_port=0` or `raft_port=0` picks a free port.
    Without `data_directory`, it uses free ports and a temporary directory, and stops on `close` or program exit.

    Processes that use the same directory share one node. If it is killed, a process that created a `Node` and still has
    it open restarts it. The node stops `linger_seconds` after the last process has closed its `Node` or exited. It may
    stop sooner if a new `Node` needs its ports or its directory.

    The constructor returns when the node is serving, or has waited a second for its peers. It raises a `MeteoraError`
    if the node fails to start. On a running event loop it returns immediately, and `async with` waits instead.
    """

    def __init__(
        self, data_directory: str | os.PathLike[str] | None = None, *, linger_seconds: float = 5.0, **settings: Any
    ) -> None:
        if not 0 <= linger_seconds < math.inf:
            raise ConfigurationError(
                f"linger_seconds is {linger_seconds!r}: expected a finite, non-negative number of seconds"
            )
        self._claim = Claim(data_directory, settings, linger_seconds=linger_seconds)
        self._clients = Clients()
        self._owner = os.getpid()
        self._started: Future[Record] = Future()
        self._started.set_running_or_notify_cancel()
        self._closing, self._released = threading.Event(), threading.Event()
        self._is_awaited = not _is_on_event_loop()
        threading.Thread(target=self._run, name="meteora node", daemon=True).start()
        if self._is_awaited:
            try:
                importlib.import_module("meteora.client")  # Overlap this import with the child's startup.
                self._startup().result()
            except BaseException:
                self._closing.set()
                raise

    def __enter__(self) -> Self:
        self._startup().result()
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    async def __aenter__(self) -> Self:
        try:
            await asyncio.to_thread(importlib.import_module, "meteora.client")
            await asyncio.wrap_future(self._startup())
        except BaseException:
            self._closing.set()
            raise
        return self

    async def __aexit__(self, *_: object) -> None:
        try:
            await self._clients.close_async()
        finally:
            await asyncio.to_thread(self.close)

    @property
    def endpoint(self) -> str:
        """The KV address, for clients."""
        return self._startup().result().endpoint

    @property
    def raft_address(self) -> str:
        """The Raft address, for the `peer_raft_address` of a node that joins this one."""
        return self._startup().result().raft_address

    @property
    def data_directory(self) -> Path:
        """The absolute path of the node's data."""
        return self._claim.directory.data_directory

    @property
    def log_file(self) -> Path:
        """The node's log file."""
        return self._claim.directory.log

    @property
    def pid(self) -> int:
        """The node's most recent process id, or 0 during a restart."""
        self._startup().result()
        return self._claim.directory.read().pid

    def client(self, **options: Any) -> "Client":
        """Return a new `Client` with these options. `close` closes it. Raises the errors of `check`."""
        self.check()
        return self._clients.new(self.endpoint, options)

    def async_client(self, **options: Any) -> "AsyncClient":
        """Return a new `AsyncClient` with these options. Raises the errors of `check`.

        Leaving the node's `async with` block closes the client.
        """
        self.check()
        return self._clients.new_async(self.endpoint, options)

    def check(self) -> None:
        """Raise the `MeteoraError` that the node exited with, if any, such as `JoinRefused`.

        Such a node is not restarted automatically. Raises `RuntimeError` after `close`.
        """
        self._startup().result()
        if self._closing.is_set():
            raise RuntimeError("this Node is closed: create a new one")
        self._claim.check()

    def close(self) -> None:
        """Stop using the node. If it is then unused and does not linger, wait for it to exit, except in a fork."""
        try:
            self._clients.close()
        finally:
            self._closing.set()
            if os.getpid() == self._owner:
                self._released.wait()
            else:
                self._claim.close_descriptors()  # A fork has no copy of the thread.

    def _startup(self) -> Future[Record]:
        """Return the startup future. Raise in a forked child if no thread would complete it."""
        if os.getpid() != self._owner and not self._started.done():
            raise RuntimeError("this Node was still starting when the process forked: create a new one")
        return self._started

    def _run(self) -> None:
        failure: Exception | None = None
        try:
            self._started.set_result(self._claim.take())
            self._supervise()
        except Exception as error:
            if self._started.done():
                raise
            failure = error
            if not self._is_awaited:
                _log.error("node did not start", cause=error)
        finally:
            try:
                self._claim.release()
            finally:
                self._released.set()
                if failure is not None:
                    self._started.set_exception(failure)
        if self._claim.child is not None and self._claim.child.is_running:
            self._claim.child.process.wait()  # Reap a child process that outlives this `Node`, to avoid a zombie.

    def _supervise(self) -> None:
        failures = OnceLog(_log)
        while not self._closing.wait(CHECK_SECONDS):
            try:
                if self._claim.restart():
                    _log.warning("restarted the node", directory=self.data_directory)
            except MeteoraError as error:
                failures.error("node is down", str(error), cause=error)


def _is_on_event_loop() -> bool:
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return False
    return True
