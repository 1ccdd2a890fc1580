"""The entry point of the server process: the event loop, signal handling and the node's restart loop."""

import asyncio
import gc
import signal
import sys
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack

import uvloop

from meteora.config import NodeConfig
from meteora.errors import InternalError, MeteoraError
from meteora.observability.log_file import LogFile
from meteora.observability.logs import configure, get_logger
from meteora.observability.standard_streams import copy_stderr_to, unblock_stderr
from meteora.raft.errors import RaftError
from meteora.server.assembly import Server
from meteora.server.background import BackgroundTasks
from meteora.server.local_member import DAMAGES, corruption_to_repair
from meteora.server.process import core_files, file_handles, long_buffers
from meteora.server.process.service_manager import READY, STOPPING, ServiceManager

YOUNG_OBJECTS = 50_000
"""Generation 0 threshold of the garbage collector, in net container allocations.

A few hundred in-flight requests hold thousands of short-lived objects. Python's default of 700 scans them repeatedly,
which cost 9 of the 33 microseconds that a write took above the HTTP layer.
"""

SWITCH_SECONDS = 0.0001
"""GIL switch interval in seconds: how long a thread that returns from disk I/O waits for a busy event loop.

Python's default of 5 ms dominates each log write: one node served 13,600 puts per second with it, and 15,300 with this
value (median of 8 runs). `Throttle.hurried` raises the interval during urgent work.
"""

_log = get_logger("config")


def run(config: NodeConfig, warnings: Sequence[str] = (), on_started: Callable[[], None] = lambda: None) -> None:
    """Run a node until it receives SIGINT or SIGTERM, or is removed from its cluster while running.

    `warnings` are configuration warnings to log. `on_started` is passed to `Server`. Raises an error, normally a
    `MeteoraError`, if the node can't start or fails.
    """
    unblock_stderr()
    configure(config.log_level, config.log_format, config.node_id or None, has_etcd_fields=config.has_etcd_flags)
    for path in config.log_files:
        try:
            copy_stderr_to(LogFile(path))
        except OSError as error:
            _log.warning("log file can't be opened", file=path, cause=error.strerror)
    for warning in warnings:
        _log.warning(warning)
    core_files.disable_core_dumps()
    long_buffers.keep(config.max_request_bytes)
    file_handles.raise_limit()
    # The existing objects are permanent, so exclude them from garbage collection.
    gc.collect()
    gc.freeze()
    gc.set_threshold(YOUNG_OBJECTS)
    sys.setswitchinterval(SWITCH_SECONDS)
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        try:
            runner.run(_serve(config, on_started))
        except RaftError as error:
            raise InternalError(
                f"the node stopped: invariant violated: {error}. Its data is kept. If several members were started "
                "from copies, as after a restore of their volumes, two histories exist: stop all members, and "
                "recover exactly one, whose history has the writes that you need: see `meteora recover --help`. "
                "Otherwise please report this"
            ) from error


async def _serve(config: NodeConfig, on_started: Callable[[], None]) -> None:
    stop = asyncio.Event()
    loop = asyncio.get_running_loop()
    for each in (signal.SIGINT, signal.SIGTERM):
        loop.add_signal_handler(each, stop.set)
    manager = ServiceManager()
    async with AsyncExitStack() as parts:
        parts.callback(manager.finish)
        BackgroundTasks(parts).run("ping the service manager", manager.ping_watchdog)
        await _serve_with_restarts(config, on_started, stop, manager)


async def _serve_with_restarts(
    config: NodeConfig, on_started: Callable[[], None], stop: asyncio.Event, manager: ServiceManager
) -> None:
    """Serve, and restart as a new instance after a removal while down, or after corruption with `--auto-replace`."""
    damage: MeteoraError | None = None
    while True:
        server, damage = Server(config, on_started, lambda: manager.notify(READY), damage), None
        try:
            if not await _serve_once(server, config, stop, manager):
                return
        except DAMAGES as error:
            damage = None if stop.is_set() else corruption_to_repair(config, error)
            if damage is None:
                if config.has_etcd_flags:
                    get_logger("server").error("the data is corrupt: stopping the node", cause=error)
                raise


async def _serve_once(server: Server, config: NodeConfig, stop: asyncio.Event, manager: ServiceManager) -> bool:
    """Serve until `stop` is set, or the node fails or is removed. Return whether to restart it."""
    starting, stopped = asyncio.create_task(server.start()), asyncio.create_task(stop.wait())
    try:
        # Startup can wait indefinitely for admission, so a signal must interrupt it.
        await asyncio.wait((starting, stopped), return_when=asyncio.FIRST_COMPLETED)
        if not starting.done():
            return False
        await starting
        configure(config.log_level, config.log_format, server.node.node_id, has_etcd_fields=config.has_etcd_flags)
        await server.run_until(stopped)
        if stop.is_set():
            manager.notify(STOPPING)
        return await server.stop() and not stop.is_set()
    finally:
        for task in (starting, stopped):
            task.cancel()
        await asyncio.wait((starting, stopped))
