"""Execution of the startup plan, until the data directory belongs to a cluster member.

A join or a bootstrap persists the cluster id last. After an earlier crash, the next start therefore tries again.
"""

import asyncio
import secrets
from collections.abc import Mapping, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from functools import partial
from typing import Final

from meteora.config import ANY_NODE_ID, NodeConfig
from meteora.errors import MAJORITY_ADVICE, JoinRefused, MeteoraError
from meteora.node.disk.recovery import create_cluster
from meteora.observability.logs import get_logger
from meteora.pb import peer_pb2
from meteora.server.membership.founding import Former, Newcomer, meet, why_unexpected
from meteora.server.membership.joining import ATTEMPT_SECONDS, join, join_request
from meteora.server.membership.records import member_of
from meteora.server.start.disk import NodeDisk, etcd_trace_of
from meteora.server.start.host import Host
from meteora.server.start.plan import (
    Findings,
    Plan,
    ensure_may_bootstrap,
    needs_announcement,
    not_replaced_error,
    plan_start,
)
from meteora.server.swap.start import Swap
from meteora.storage.etcd_files import HIDDEN
from meteora.storage.identity import Identity
from meteora.storage.layout import old_data_in

JOIN_SECONDS: Final = 2 * ATTEMPT_SECONDS
"""Join timeout in seconds per member found through `--initial-cluster`: enough for a dry run and a request. After it,
the node probes the list again.
"""

_log = get_logger("server")


class Start:
    """One start of a node. The caller closes `swap`."""

    def __init__(self, config: NodeConfig, disk: NodeDisk, damage: MeteoraError | None = None) -> None:
        """Make the initial plan without writing anything. Raises the errors of `plan_start`.

        `damage` is the corruption error that ended the previous run. If it is given, `run` tries to set the state aside
        and replace the node's previous instance.
        """
        self.disk = disk
        self._directory = disk.directory
        self._damage = damage
        self._etcd_trace = partial(etcd_trace_of, config)
        self.swap = Swap(disk)
        try:
            self._plan = plan_start(config, self._findings())
        except BaseException:
            self.swap.close()
            raise
        self.has_joined = False
        """Whether the node joined its cluster during this startup."""

    @property
    def waits_for_peers(self) -> bool:
        """Whether startup may have to wait for other nodes, in order to join or migrate."""
        return self._plan not in (Plan.RESUME, Plan.FOUND) or self.swap.is_in_progress

    async def run(self, config: NodeConfig, host: Host) -> Identity:
        """Wait until the node is a member, and return its identity. `config` has the ports that were bound.

        Raises `ConfigurationError`, `DataDirectoryError`, `StorageError` or `JoinRefused`.
        """
        while self._plan in (Plan.REPLACE, Plan.SET_ASIDE):
            await self._set_aside(config, host)
            self._plan = plan_start(config, self._findings())
        if self._plan is Plan.SWAP:
            await self.swap.run(config, host)
            self.has_joined = True
        else:
            await self.disk.run(self.disk.migrate_log)
            if self._plan is Plan.RESUME:
                self._resume(config)
            else:
                await self._begin(config, host)
        self.swap.keep_etcd_out(config)
        assert self._directory.identity is not None
        return self._directory.identity

    def _findings(self) -> Findings:
        directory = self._directory
        return Findings(
            identity=directory.identity,
            former=None if directory.cluster_id or self._damage else directory.former,
            has_log=self.disk.has_log(),
            has_only_etcd=self.swap.is_due,
            etcd_trace="" if directory.cluster_id else self._etcd_trace(directory.root),
            old_data=old_data_in(directory.root),
            damage=self._damage,
            damaged_states=[each.name for each in directory.damaged_states],
        )

    async def _set_aside(self, config: NodeConfig, host: Host) -> None:
        """Set the state aside. If it is corrupt, first wait until the cluster can replace this member.

        A corrupt state stays in place until then, because it may be the best remaining copy if more members are lost.
        """
        if self._damage is None:
            aside = self._directory.set_aside(datetime.now(UTC))
            _log.info("this node was removed from its cluster before: old state set aside", moved_to=aside)
            return
        _log.error("the data is corrupt: asking to replace this member", cause=self._damage, remedy=MAJORITY_ADVICE)
        try:
            await join(host.dialler, config.peers_to_ask, _trial(config, host, self._directory.instance_id))
        except JoinRefused as error:
            raise not_replaced_error(self._damage, str(error)) from None
        _log.warning("corrupt state set aside", moved_to=self._directory.set_damaged_aside(datetime.now(UTC)))
        self._damage = None

    def _resume(self, config: NodeConfig) -> None:
        if config.peer_raft_address is not None or config.initial_cluster:
            option = "--initial-cluster" if config.initial_cluster else "-p"
            _log.info(
                f"already a member: {option} is only used to discover peers",
                cluster=f"{self._directory.cluster_id:016x}",
            )

    async def _begin(self, config: NodeConfig, host: Host) -> None:
        """Create the directory's identity if necessary, and join or bootstrap a cluster."""
        directory, found = self._directory, self._findings()
        identity = directory.identity or directory.create_identity(config.node_id, _new_id())
        # Absolute, because a relative path from the wrong working directory is a common mistake.
        _log.info("no member data in the data directory", directory=str(config.data_directory.absolute()))
        if config.node_id not in (ANY_NODE_ID, identity.node_id):
            # No cluster has admitted the node under its old id. A new node id needs a new instance id.
            self.disk.make_log(identity.node_id)
            identity = directory.create_identity(config.node_id, _new_id())
        if found.former is not None and found.former.removed:
            _log.info("this node was removed and is rejoining")
        if self._plan is Plan.JOIN:
            await self._join(config, host, identity, config.peers_to_ask)
            return
        while self._plan is Plan.MEET and (members := await _meet(config, host, identity, found)):
            # Time out, because these members may be lost while other listed nodes wait for this node's response.
            with suppress(TimeoutError):
                async with asyncio.timeout(JOIN_SECONDS * len(members)):
                    await self._join_listed(config, host, identity, members, found)
                return
        ensure_may_bootstrap(config, found)
        await self._bootstrap(config, host, identity)

    async def _join_listed(
        self,
        config: NodeConfig,
        host: Host,
        identity: Identity,
        members: Mapping[str, peer_pb2.MeetReply],
        found: Findings,
    ) -> None:
        """Join, preferably through members whose bootstrap settings match. Others may require adding the node first."""
        causes = {address: why_unexpected(config, reply) for address, reply in members.items()}
        expecting = [address for address, cause in causes.items() if cause is None]
        # A node with .member was an etcd member, whose flags may have been stale for a long time.
        if expecting or found.etcd_trace.partition("/")[0] == HIDDEN:
            await self._join(config, host, identity, expecting or list(members))
            return
        try:
            await self._join(config, host, identity, list(members), is_unexpected=True)
        except JoinRefused as error:
            differences = "; ".join(f"{address} {cause}" for address, cause in causes.items())
            raise JoinRefused(
                f"--initial-cluster may point to another cluster: {differences}. If so, correct it. If not, {error}"
            ) from None

    async def _join(
        self, config: NodeConfig, host: Host, identity: Identity, members: Sequence[str], *, is_unexpected: bool = False
    ) -> None:
        directory, former = self._directory, self._directory.former
        self.disk.make_log(identity.node_id)
        must_be_added = is_unexpected or needs_announcement(config, former)
        request = join_request(config, identity.instance_id, host.release, needs_announcement=must_be_added)
        # A removed member must never replace its own successor.
        request.replaces = config.auto_replace and not (former and former.removed)
        request.former_instance_id = former.instance_id if former and request.replaces else 0
        if request.replaces and await self._has_previous_instance(config, host, members, request.former_instance_id):
            request.needs_announcement = False
            request.learner = config.learner if directory.replaces_replica is None else directory.replaces_replica
        reply = await join(host.dialler, members, request)
        directory.begin_catch_up()
        directory.set_cluster(reply.cluster_id, node_id=reply.node_id)
        self.has_joined = True

    async def _has_previous_instance(
        self, config: NodeConfig, host: Host, members: Sequence[str], former_instance_id: int
    ) -> bool:
        """Return whether the node replaces a member, and so need not be added first.

        The catch-up marker persists this and, if known, the inherited role, because the member record is gone once the
        previous instance is removed.
        """
        if self._directory.replaces_replica is None:
            with suppress(JoinRefused):
                reply = await join(host.dialler, members, _trial(config, host, former_instance_id))
                is_known = reply.HasField("replaces_replica")
                self._directory.begin_catch_up(replaces_replica=reply.replaces_replica if is_known else None)
        return self._directory.is_catching_up

    async def _bootstrap(self, config: NodeConfig, host: Host, identity: Identity) -> None:
        if identity.node_id == ANY_NODE_ID:
            identity = self._directory.create_identity(1, identity.instance_id)
        member = member_of(join_request(config, identity.instance_id, host.release))._replace(promote=False)
        with self.disk.opened_log() as log:
            await create_cluster(log, identity.node_id, member, host.release.level)
        # Write the cluster id last. Until then no cluster exists, and a restart repeats the bootstrap.
        cluster_id = _new_id()
        self._directory.set_cluster(cluster_id, founder=True)
        _log.info("created a cluster", cluster=f"{cluster_id:016x}")


async def _meet(config: NodeConfig, host: Host, identity: Identity, found: Findings) -> dict[str, peer_pb2.MeetReply]:
    """Return the members' responses by Raft address, or an empty dict if this node should bootstrap."""
    left = None if found.former is None else Former(found.former.cluster_id, found.former.peers)
    # The other listed nodes probe this node at the same time.
    newcomer = Newcomer(
        identity.instance_id, config.initial_cluster, left, etcd_trace=found.etcd_trace, old_data=found.old_data
    )
    async with host.reception(newcomer):
        return await meet(host.dialler, config.initial_cluster, config.raft_address, identity.instance_id, left)


def _trial(config: NodeConfig, host: Host, former_instance_id: int) -> peer_pb2.JoinReq:
    """Return a dry-run request that checks whether the node could replace its previous instance."""
    request = join_request(config, 0, host.release)
    request.replaces = request.is_trial = True
    request.former_instance_id = former_instance_id
    return request


def _new_id() -> int:
    return secrets.randbits(63) + 1
