"""The local cluster member: its startup, its `Node` and its background tasks, without ports or services.

The server (`meteora.server.assembly`) and the simulation both call these steps, in this order:

1. `open` joins or bootstraps a cluster if necessary, and opens the storage. The Raft port must be closed.
2. `begin` starts the node. The caller then opens the Raft port.
3. `wait_until_it_may_serve`. The caller then opens the KV port.
4. `prepare_shutdown` leaves the cluster or transfers leadership. The caller then closes the components.
"""

import asyncio
import secrets
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from dataclasses import replace
from functools import partial
from typing import Any, Final

from meteora.config import ANY_NODE_ID, NodeConfig
from meteora.errors import Corruption, DirectoryDamaged, MeteoraError, StateDiverged
from meteora.node import Node, NodeSettings, Removal
from meteora.node.disk.belonging import end_catch_up
from meteora.pb import peer_pb2
from meteora.retention import parse_retention
from meteora.server.background import BackgroundTasks
from meteora.server.background_errors import monitor_background_errors
from meteora.server.directory_notes import PromiseStore, note_failure, note_removal, persist_feature_level
from meteora.server.membership.cluster import Cluster
from meteora.server.membership.finding import PeerSearch, meet_client
from meteora.server.membership.founding import bootstrap_of
from meteora.server.membership.joining import join_request, own_address, wait_for_own_record, warn_if_voter
from meteora.server.membership.records import member_of
from meteora.server.membership.shutdown import leave_or_transfer
from meteora.server.requests.gate import Gate
from meteora.server.start.checks import confirm_membership, ensure_no_copy, ensure_only_cluster
from meteora.server.start.confirmation import wait_for_confirmation
from meteora.server.start.host import Host
from meteora.server.start.steps import Start
from meteora.transport.interface import Identity, Transport

READ_BYTES: Final = 128 << 20
"""Approximate bytes in one batch of disk reads if every value has the maximum size."""


class LocalMember:
    """One run of a member. `open` sets `identity`, `node`, `gate` and `cluster`."""

    identity: Identity
    """The identity that the member presents to its peers."""
    node: Node
    gate: Gate
    cluster: Cluster
    _flush_state: Callable[[], Awaitable[None]]
    _transport: Transport
    _search: PeerSearch
    _promise_notes: PromiseStore

    def __init__(
        self, config: NodeConfig, start: Start, host: Host, parts: AsyncExitStack, tasks: BackgroundTasks
    ) -> None:
        """Create the member. Closing `parts` stops its node, transport and storage."""
        self.config = config
        """The configuration, which includes the assigned node id after `open`."""
        self._start = start
        self._disk = start.disk
        self._directory = start.disk.directory
        self._host = host
        self._parts = parts
        self.tasks = tasks

    async def open(self) -> None:
        """Join or bootstrap a cluster if necessary, and create the node without starting it."""
        given, host, swap = self.config, self._host, self._start.swap
        stored = await self._start.run(given, host)
        config = self.config = replace(swap.amended(given), node_id=stored.node_id)
        run_id = secrets.randbits(63) + 1
        self.identity = Identity(
            stored.cluster_id, stored.node_id, stored.instance_id, config.raft_address, host.release, run_id
        )
        self._promise_notes = PromiseStore(self._disk)
        # Open the disk before building the settings, because this may mark the member as catching up.
        log, state_machine, snapshots = await self._disk.open(self._parts)
        self._flush_state = state_machine.database.flush
        settings = self._settings(is_founder=stored.founder, is_id_given=given.node_id != ANY_NODE_ID)
        node = self.node = Node(settings, log, state_machine, snapshots)
        address = partial(own_address, config, node, stored.instance_id)
        transport = self._transport = host.new_transport(self.identity, node.inbox, address)
        self._parts.push_async_callback(transport.close)
        self._parts.push_async_callback(node.stop)
        ask = meet_client(host.dialler)
        self._search = PeerSearch(node, stored.cluster_id, config.peers_to_ask, transport.disconnected, ask)
        if not self._start.has_joined:
            await ensure_no_copy(swap.amended(given), self._directory, node, self._search)
        if stored.peers:
            await ensure_only_cluster(config, self._directory, node, host.dialler)
        node.set_withheld(is_withheld=swap.is_in_progress)
        self.gate = Gate(node, host.wall_clock)
        self.cluster = Cluster(
            node,
            stored.cluster_id,
            host.dialler,
            lambda: self.gate.member_authorization,
            has_authenticated_peers=host.has_authenticated_peers,
            origin=swap.origin,
            bootstrap=bootstrap_of(config),
        )

    def _settings(self, *, is_founder: bool, is_id_given: bool) -> NodeSettings:
        config, host, directory = self.config, self._host, self._directory
        return NodeSettings(
            node_id=config.node_id,
            instance_id=self.identity.instance_id,
            run_id=self.identity.run_id,
            tick_seconds=config.timing.tick_seconds,
            election_ticks=config.timing.election_ticks,
            heartbeat_ticks=config.timing.heartbeat_ticks,
            snapshot_catchup_entries=config.snapshot_catchup_entries,
            is_founder=is_founder,
            note_caught_up=partial(self._note_caught_up, directory.unconfirmed_members)
            if directory.is_catching_up
            else None,
            is_id_given=is_id_given,
            known_promises=self._promise_notes.noted,
            lease_reads=config.lease_reads,
            release=host.release,
            clock=host.clock,
            wall_clock=host.wall_clock,
            random_below=host.random_below,
            reads_at_once=max(READ_BYTES // config.max_request_bytes, 1),
            history=parse_retention(config.history),
            quota_bytes=config.quota_bytes,
            min_free_bytes=config.min_free_bytes,
            watch_progress_seconds=config.watch_progress_seconds,
            disk_space=self._disk.space,
        )

    async def _note_caught_up(self, unconfirmed_members: set[int]) -> bool:
        ask = meet_client(self._host.dialler)
        if unconfirmed_members and not await wait_for_confirmation(
            self.node, self.identity.cluster_id, unconfirmed_members, ask
        ):
            return False
        members = self.node.members
        await self._flush_state()
        await self._disk.run(end_catch_up, self._directory, members)
        return True

    def begin(self) -> None:
        """Start the node and its background tasks."""
        node, tasks = self.node, self.tasks
        node.failed.add_done_callback(partial(note_failure, self._directory))
        tasks.failure.add_done_callback(lambda failure: node.fail(failure.result()))
        node.start(self._transport)
        tasks.run("persist the feature level", partial(persist_feature_level, node, self._disk))
        self._parts.push_async_callback(self._promise_notes.persist_at_shutdown, node)
        tasks.run("persist the peers' acknowledgements", partial(self._promise_notes.keep_current, node))
        tasks.run("monitor RocksDB", partial(monitor_background_errors, node.database_property))
        tasks.run("confirm the membership", self._confirm_membership)
        tasks.run("search for peers", self._search.run)
        if self.config.learner:
            tasks.run("check the role", partial(warn_if_voter, node, self.identity.instance_id))

    async def _confirm_membership(self) -> None:
        await confirm_membership(
            self.config,
            self.node,
            self.cluster,
            self._host,
            has_just_joined=self._start.has_joined,
            disconnected=self._transport.disconnected,
        )

    @property
    def join_request(self) -> peer_pb2.JoinReq:
        """A join request with the member's configured name and addresses."""
        return join_request(self.config, self.identity.instance_id, self._host.release)

    async def wait_until_it_may_serve(self) -> None:
        """Wait until any in-place migration has finished, and a sole member has recorded its client addresses.

        The wait can end early if the node fails or is removed. Raises `DataDirectoryError` if a sole member finds a
        second cluster at a configured peer address.
        """
        await self._start.swap.wait_for_majority(self.node)
        await ensure_only_cluster(self.config, self._directory, self.node, self._host.dialler)
        await wait_for_own_record(self.node, member_of(self.join_request))

    async def run_until(self, stopped: asyncio.Future[Any]) -> None:
        """Wait until `stopped` is done, or until the node is removed or fails."""
        await asyncio.wait((stopped, self.node.failed, self.node.removed), return_when=asyncio.FIRST_COMPLETED)

    async def prepare_shutdown(self) -> Removal | None:
        """Try to leave the cluster or transfer leadership. Return the kind of removal, or None if none is known."""
        await leave_or_transfer(self.node, self.cluster, leaves=self.config.enable_auto_leaving)
        return note_removal(self.node, self._directory)

    @property
    def failure(self) -> BaseException | None:
        """The error that stopped the node, if any."""
        failed = self.node.failed
        return failed.exception() if failed.done() and not failed.cancelled() else None


DAMAGES: Final = (Corruption, DirectoryDamaged, StateDiverged)
"""Errors that make a data directory unusable for its cluster."""


def corruption_to_repair(config: NodeConfig, error: BaseException) -> MeteoraError | None:
    """Return the corruption error to restart with under `--auto-replace`, or None if the node must stop."""
    if isinstance(error, DAMAGES) and config.auto_replace and config.peers_to_ask:
        # Copy the error, because its traceback would keep the previous run's objects in memory.
        return type(error)(str(error))
    return None
