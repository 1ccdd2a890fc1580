"""The process: one event loop, two signals, one node."""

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
from meteora.server.local_member import DAMAGES, damage_to_repair
from meteora.server.process import core_files, file_handles, long_buffers
from meteora.server.process.service_manager import READY, STOPPING, ServiceManager

YOUNG_OBJECTS = 50_000
"""Containers that are allocated, and not freed, between two looks for garbage in cycles.

A request makes none that stays; but a few hundred requests under way are a few thousand objects, and with Python's own
700 they were looked through again and again: 9 of the 33 microseconds that a write took above HTTP."""

SWITCH_SECONDS = 0.0001
"""How long a thread that has come back from the disk waits for a busy event loop. With Python's own 5 ms each round of
the log spent most of its time waiting for its turn: 13,600 puts a second in the median of 8 runs, and 15,300 with this,
in turns on one node. `Throttle.hurried` raises it during urgent work."""

_log = get_logger("config")


def run(config: NodeConfig, warnings: Sequence[str] = (), on_started: Callable[[], None] = lambda: None) -> None:
    """Run a node until it is told to stop, or is removed from its cluster.

    `warnings` are what is to be logged of how it was configured; `on_started` is for `Server`. Raises a
    `MeteoraError` if the node can't start, or can't go on.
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
    core_files.write_none()
    long_buffers.keep(config.max_request_bytes)
    file_handles.raise_limit()
    # All objects that exist here stay, so the garbage collector need not check them again.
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
        BackgroundTasks(parts).run("ping the service manager", manager.stay_alive)
        await _serve_anew(config, on_started, stop, manager)


async def _serve_anew(
    config: NodeConfig, on_started: Callable[[], None], stop: asyncio.Event, manager: ServiceManager
) -> None:
    """Serve, and start again as a new node after a removal, or with `--auto-replace` after damage to the data."""
    damage: MeteoraError | None = None
    while True:
        server, damage = Server(config, on_started, lambda: manager.tell(READY), damage), None
        try:
            if not await _serve_once(server, config, stop, manager):
                return
        except DAMAGES as error:
            damage = None if stop.is_set() else damage_to_repair(config, error)
            if damage is None:
                if config.has_etcd_flags:
                    get_logger("server").error("the data is damaged: the node stops", cause=error)
                raise


async def _serve_once(server: Server, config: NodeConfig, stop: asyncio.Event, manager: ServiceManager) -> bool:
    """Serve until `stop`, or until the node can't go on. True if it is to be started again."""
    starting, stopped = asyncio.create_task(server.start()), asyncio.create_task(stop.wait())
    try:
        # A node that waits to be let into a cluster is still starting.
        await asyncio.wait((starting, stopped), return_when=asyncio.FIRST_COMPLETED)
        if not starting.done():
            return False
        await starting
        configure(config.log_level, config.log_format, server.node.node_id, has_etcd_fields=config.has_etcd_flags)
        await server.run_until(stopped)
        if stop.is_set():
            manager.tell(STOPPING)
        return await server.stop() and not stop.is_set()
    finally:
        for task in (starting, stopped):
            task.cancel()
        await asyncio.wait((starting, stopped))
