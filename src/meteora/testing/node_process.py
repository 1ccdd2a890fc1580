"""The process of a simulated machine, which runs the real startup code and `LocalMember`."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from functools import partial
from typing import TYPE_CHECKING, Final

from meteora.config import NodeConfig
from meteora.errors import DataDirectoryError, MeteoraError, StorageError
from meteora.retention import DEFAULT_HISTORY
from meteora.server.background import BackgroundTasks, Work
from meteora.server.local_member import DAMAGES, LocalMember, corruption_to_repair
from meteora.server.membership.founding import Newcomer
from meteora.server.start.host import Host
from meteora.server.start.steps import Start
from meteora.testing.disk import PowerLost
from meteora.testing.loop import Process
from meteora.testing.network import SimulatedTransport
from meteora.testing.node_disk import MIN_FREE_BYTES, SimulatedNodeDisk
from meteora.testing.peer_calls import SimulatedDialler
from meteora.transport.interface import Identity, Inbox

if TYPE_CHECKING:
    from meteora.testing.cluster import Cluster, Machine

WATCH_PROGRESS_SECONDS: Final = 2.0
"""Seconds between watch progress notifications: far below the default, so that short runs see some."""

PEER_OPTION_RATE: Final = 0.3
"""Fraction of joining nodes that get `-p` with one running member instead of `--initial-cluster`."""

PATIENCE_SECONDS: Final = 15.0
"""Seconds between the operator's checks that a starting node has the current peer addresses."""


class _StrictTasks(BackgroundTasks):
    """Background tasks for which every failure is fatal."""

    def run(self, name: str, work: Work) -> None:
        self.run_vital(name, work)


class NodeProcess:
    """One node process from start to exit. It may be killed at any step."""

    def __init__(self, machine: "Machine", cluster: "Cluster", process: Process) -> None:
        self._machine = machine
        self._cluster = cluster
        self._process = process
        self._transport: SimulatedTransport

    def begin(self, joins: bool, ended: "Callable[[asyncio.Task[None]], None]") -> None:
        """Start the node. `ended` is called when it exits, unless the process is killed first."""
        task = asyncio.ensure_future(self._run(joins))
        task.add_done_callback(ended)

    async def _run(self, joins: bool) -> None:
        """Run the node. With `--auto-replace` and peer addresses, retry if `_serve` raises one of `DAMAGES`."""
        damage: MeteoraError | None = None
        while True:
            try:
                return await self._serve(self._config(joins), damage)
            except PowerLost:
                await self._machine.disk.guarded(self._machine.disk.step)
            except DAMAGES as error:
                if (damage := corruption_to_repair(self._config(joins), error)) is None:
                    raise

    async def _serve(self, config: NodeConfig, damage: MeteoraError | None) -> None:
        machine, network = self._machine, self._cluster.network
        machine.peers_to_ask = config.peers_to_ask
        parts = AsyncExitStack()
        member = await self._open(config, damage, parts)
        stop = machine.show(member)
        member.begin()
        network.endpoints[machine.raft_address] = self._transport
        await member.wait_until_it_may_serve()
        await member.run_until(stop)
        if member.failure is not None:
            self._cluster.node_failed(machine, member.failure)
        if removal := await member.prepare_shutdown():
            self._cluster.trace(f"{machine.name} is removed: {removal.value}")
            machine.directory.is_removed = True
        network.endpoints.pop(machine.raft_address, None)
        await self._transport.snapshots.close()
        # A failed disk may fail again on close. The next start determines which data survived.
        with suppress(StorageError):
            await parts.aclose()

    async def _open(self, config: NodeConfig, damage: MeteoraError | None, parts: AsyncExitStack) -> LocalMember:
        machine, disk = self._machine, SimulatedNodeDisk(self._machine)
        identity = disk.directory.identity
        may_refuse = machine.directory.is_copy or (identity is not None and (identity.claimed or identity.removed))
        patience = asyncio.ensure_future(self._restart_if_outdated(config))
        try:
            member = LocalMember(config, Start(config, disk, damage), self._host(), parts, _StrictTasks(parts))
            await member.open()
        except DataDirectoryError as error:
            if not may_refuse and damage is None:
                self._cluster.invariants.fail("an intact directory is accepted", f"{machine.name}: {error}")
            raise
        finally:
            patience.cancel()
        return member

    async def _restart_if_outdated(self, config: NodeConfig) -> None:
        """Restart a node that is stuck in startup, if its `--initial-cluster` lacks a machine's address."""
        is_outdated = False
        while not is_outdated:
            await asyncio.sleep(PATIENCE_SECONDS)
            is_outdated = not set(self._cluster.addresses()) <= set(config.initial_cluster)
        asyncio.get_running_loop().call_soon(self._machine.restart)

    def _config(self, joins: bool) -> NodeConfig:
        machine, cluster, conditions = self._machine, self._cluster, self._cluster.conditions
        peers = cluster.addresses() if joins and not machine.starts_without_peers else []
        running = [each.raft_address for each in cluster.running()]
        has_one_peer = peers and running and machine.is_newcomer and cluster.random.random() < PEER_OPTION_RATE
        host, _, port = machine.kv_address.partition(":")
        return NodeConfig(
            node_id=machine.node_id,
            address=host,
            kv_port=int(port),
            advertise_peer_url=f"http://{machine.raft_address}",
            data_directory=machine.disk.root,
            peer_raft_address=cluster.random.choice(running) if has_one_peer else None,
            initial_cluster=() if has_one_peer else tuple(peers),
            initial_cluster_state="new"
            if machine.directory.is_from_new_cluster and peers and not has_one_peer
            else None,
            auto_replace=machine.directory.auto_replace,
            lease_reads=cluster.lease_reads,
            snapshot_catchup_entries=cluster.snapshot_catchup_entries,
            watch_progress_seconds=WATCH_PROGRESS_SECONDS,
            history=f"{conditions.history_seconds}s" if conditions.history_seconds else DEFAULT_HISTORY,
            quota_bytes=conditions.quota_bytes,
            min_free_bytes=MIN_FREE_BYTES if conditions.disk_bytes else 0,
        )

    def _host(self) -> Host:
        cluster, process = self._cluster, self._process
        return Host(
            dialler=SimulatedDialler(self._machine),
            reception=self._reception,
            new_transport=self._new_transport,
            # As with peer certificates, a node may join without being added first, even with auth enabled.
            has_authenticated_peers=True,
            release=self._machine.release,
            clock=lambda: process.local_time() + process.suspended_seconds,
            wall_clock=cluster.loop.wall_clock,
            random_below=lambda bound: cluster.random.randrange(max(1, bound // cluster.jitter_divisor)),
        )

    @asynccontextmanager
    async def _reception(self, newcomer: Newcomer) -> AsyncIterator[None]:
        self._machine.newcomer = newcomer
        yield
        self._machine.newcomer = None

    def _new_transport(self, identity: Identity, inbox: Inbox, _own_address: Callable[[], str]) -> SimulatedTransport:
        machine, cluster = self._machine, self._cluster
        self._transport = SimulatedTransport(cluster.network, self._process, identity, inbox, machine.chunk_bytes)
        self._transport.on_send = partial(cluster.sent, machine)
        return self._transport
