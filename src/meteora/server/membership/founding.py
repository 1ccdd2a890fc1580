"""Bootstrap from `--initial-cluster`: which node creates the cluster, and when.

The initial nodes must have the same address list, and can use the same command line for restarts. In this procedure,
these rules prevent split brain:

- Only the first node in the list bootstraps.
- It waits until every other listed node has reported that it is not in a cluster. An unresponsive node may belong to a
  cluster that the first node forgot when it lost its disk.
- As soon as a listed node reports a cluster, the other nodes try to join it, including the first.
- If both run as `meteora etcd`, that member must have the same token and list the new node. Otherwise the address may
  be a mistake: the node joins only if it was added explicitly, and still does not bootstrap.
- All lists must be equal, and each address must reach a different instance. Otherwise a first node with a wrong list,
  or with addresses that all point to itself, would bootstrap a second cluster.
- No node bootstraps while it or a listed node has a removed member's state, because a cluster exists. Its members may
  no longer be those in the list, so the removed node also probes their last known addresses.
- No node bootstraps while another listed node reports etcd data: that cluster is being migrated by restoring one
  member.
- No node bootstraps while another listed node reports data that a runbook set aside: a restore or recovery is
  unfinished.
- A listed node also probes its own address, or two nodes that both consider themselves first would each bootstrap. A
  missing response from that address is ignored, because not every network routes back to the sender.
"""

import asyncio
import os
from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple

import grpc

from meteora.config import NodeConfig
from meteora.observability.logs import get_logger
from meteora.pb import peer_pb2
from meteora.pb.peer_pb2_grpc import PeerServiceServicer, PeerServiceStub
from meteora.server.membership.joining import PAUSE_SECONDS, JoinFailureLog, cause_of
from meteora.transport.dialler import Dialler
from meteora.web import WebApplication

ANSWER_SECONDS = 2.0
"""Timeout of one probe in seconds. The peer responds without contacting other nodes."""

_log = get_logger("join")


class Former(NamedTuple):
    """The cluster that this node was removed from."""

    cluster_id: int
    peers: Sequence[str]
    """The last known Raft addresses of the remaining members."""


class Newcomer(PeerServiceServicer):
    """The peer service of a node that is not yet a member."""

    pages: WebApplication | None = None
    """The handler of plain HTTP requests, if any."""

    def __init__(
        self,
        instance_id: int,
        initial_cluster: Sequence[str],
        former: Former | None = None,
        *,
        etcd_trace: str = "",
        old_data: str = "",
    ) -> None:
        """See `meet` for `former`, and `Findings` for `etcd_trace` and `old_data`."""
        self._etcd_trace = etcd_trace
        self._old_data = old_data
        self._instance_id = instance_id
        self._initial_cluster = list(initial_cluster)
        self._former = former

    async def Meet(  # noqa: N802  the method's name in the proto
        self, request: peer_pb2.MeetReq, context: grpc.aio.ServicerContext[peer_pb2.MeetReq, peer_pb2.MeetReply]
    ) -> peer_pb2.MeetReply:
        """Report that this node is not in a cluster. Fail if the lists differ or it has earlier data."""
        if list(request.initial_cluster) != self._initial_cluster:
            await context.abort(
                grpc.StatusCode.FAILED_PRECONDITION,
                f"its --initial-cluster is {','.join(self._initial_cluster)}: all nodes must have the same list",
            )
        if self._former is not None:
            await context.abort(
                grpc.StatusCode.FAILED_PRECONDITION,
                f"it was removed from cluster {self._former.cluster_id:016x}, and must rejoin that cluster first; if "
                "the cluster is permanently lost, start the node with an empty directory",
            )
        if self._etcd_trace:
            await context.abort(
                grpc.StatusCode.FAILED_PRECONDITION,
                f"it has a trace of earlier data in {self._etcd_trace}, and can only join a restored member: start "
                "that member; if there is none, put member/ back on each node, or stop one node, leave only .member "
                "in its directory, and run meteora restore there; for an empty cluster, move the directory with that "
                "trace out of each data directory, and restart the nodes",
            )
        if self._old_data:
            await context.abort(
                grpc.StatusCode.FAILED_PRECONDITION,
                f"it has old data in {self._old_data}, and can only join an existing cluster: finish the restore or "
                "recovery; for an empty cluster, move .before-* away on each node, and restart it",
            )
        return peer_pb2.MeetReply(instance_id=self._instance_id)

    async def _refuse(self, request: Any, context: grpc.aio.ServicerContext[Any, Any]) -> Any:  # noqa: ARG002  RPC API
        """Fail with `UNAVAILABLE`, so that the caller retries."""
        await context.abort(grpc.StatusCode.UNAVAILABLE, "that node is not yet a member of a cluster")

    Join = _refuse
    Leases = _refuse
    UsersTurn = _refuse
    # The RPC server also accepts coroutines for streams, but the generated types do not.
    Exchange = _refuse  # type: ignore[assignment]
    SendSnapshot = _refuse  # type: ignore[assignment]


async def meet(
    dialler: Dialler, initial_cluster: Sequence[str], own_address: str, instance_id: int, former: Former | None = None
) -> dict[str, peer_pb2.MeetReply]:
    """Poll the peers until this node can join or bootstrap, and return the members' responses by address.

    An empty result means that it should bootstrap. `former` is the cluster that it was removed from, if any.
    """
    asked = tuple(dict.fromkeys((*initial_cluster, *(former.peers if former else ()))))
    others = [address for address in asked if address != own_address]
    troubles = {address: JoinFailureLog(_log, address) for address in asked}
    bootstrap_log = JoinFailureLog(_log, ",".join(others))
    request = peer_pb2.MeetReq(initial_cluster=initial_cluster)
    _log.info("probing peers for an existing cluster", peers=",".join(others), own_address=own_address)
    while True:
        answers = await asyncio.gather(*(_ask(dialler, each, request, troubles[each].log_failure) for each in asked))
        replies = {address: reply for address, reply in zip(asked, answers, strict=True) if reply is not None}
        clusters = {address: reply.cluster_id for address, reply in replies.items() if reply.cluster_id}
        # A former peer's address may now belong to another cluster.
        if members := [each for each in clusters if each in initial_cluster or _belongs_to(former, clusters[each])]:
            return {address: replies[address] for address in members}
        instances = {address: reply.instance_id for address, reply in replies.items()}
        obstacle = _bootstrap_blocker(initial_cluster, own_address, instance_id, instances, former)
        if obstacle is None:
            return {}
        bootstrap_log.log_failure(obstacle)
        await asyncio.sleep(PAUSE_SECONDS)


async def ask_peers(dialler: Dialler, config: NodeConfig) -> dict[str, peer_pb2.MeetReply]:
    """Probe each configured peer once, and return the responses. A non-member reports cluster id 0."""
    addresses, request = config.peers_to_ask, peer_pb2.MeetReq(initial_cluster=config.initial_cluster)
    replies = await asyncio.gather(*(_ask(dialler, address, request, lambda _: None) for address in addresses))
    answered = zip(addresses, replies, strict=True)
    return {address: reply for address, reply in answered if reply is not None}


def bootstrap_of(config: NodeConfig) -> peer_pb2.Bootstrap | None:
    """Return the token and address list that new nodes must match under `meteora etcd`, else None."""
    if not config.has_etcd_flags:
        return None
    return peer_pb2.Bootstrap(token=os.fsencode(config.cluster_token), initial_cluster=config.initial_cluster)


def why_unexpected(config: NodeConfig, member: peer_pb2.MeetReply) -> str | None:
    """Return why the member's bootstrap settings do not match this node, or None if there is no conflict."""
    own = bootstrap_of(config)
    if own is None or not member.HasField("bootstrap"):
        return None
    if member.bootstrap.token != own.token:
        return "has a different --initial-cluster-token"
    if config.raft_address not in member.bootstrap.initial_cluster:
        return "does not list this node in its --initial-cluster"
    return None


def _belongs_to(former: Former | None, cluster_id: int) -> bool:
    return former is not None and former.cluster_id == cluster_id


def _bootstrap_blocker(
    initial_cluster: Sequence[str],
    own_address: str,
    instance_id: int,
    instances: Mapping[str, int],
    former: Former | None,
) -> str | None:
    """Return why this node must not bootstrap although no peer reported a cluster, or None if it may.

    `instances` has the instance ids of the responding nodes by address.
    """
    if former is not None:
        return f"this node was removed from cluster {former.cluster_id:016x}, and will not bootstrap a new one"
    found = {**instances, own_address: instance_id}
    if silent := [address for address in initial_cluster if address not in found]:
        return f"bootstrap requires a response from all nodes in --initial-cluster; missing: {', '.join(silent)}"
    if instances.get(own_address, instance_id) != instance_id:
        return f"this node's own address {own_address} points to another node: see --advertise-address"
    namesakes = [address for address, instance in found.items() if instance == instance_id]
    if own_address not in initial_cluster and len(namesakes) > 1:
        return f"{namesakes[0]} is this node, but it advertises {own_address}: see --advertise-address"
    if own_address != initial_cluster[0]:
        return (
            f"no cluster exists yet; waiting for {initial_cluster[0]}, the first node in --initial-cluster, to "
            "bootstrap it"
        )
    if len(set(found.values())) < len(found):
        return "several addresses in --initial-cluster point to the same node"
    return None


async def _ask(
    dialler: Dialler, address: str, request: peer_pb2.MeetReq, log_failure: Callable[[str], object]
) -> peer_pb2.MeetReply | None:
    """Return the `Meet` response from `address`, or report the cause of the failure and return None.

    A server that lacks the `Meet` RPC counts as a cluster member.
    """
    try:
        async with dialler.open_channel(address) as channel:
            return await PeerServiceStub(channel).Meet(request, timeout=ANSWER_SECONDS)
    except grpc.aio.AioRpcError as failure:
        if failure.code() is grpc.StatusCode.UNIMPLEMENTED:
            # A node of an older release responds only once it is a member.
            return peer_pb2.MeetReply(cluster_id=1)
        log_failure(cause_of(failure, ANSWER_SECONDS))
        return None
