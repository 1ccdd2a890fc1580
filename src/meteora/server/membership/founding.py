"""Nodes that begin a cluster together: which of them founds it, and when.

All have the same list of addresses (`--initial-cluster`) and the same command line; nobody has to know whether this is
the first start. The rules, so that there are never two clusters:

- Only the first node of the list founds one.
- It does so only once every other node of the list has said that it is in none. One that is silent may be a member of
  a cluster that the first one has forgotten, with its disk: so it waits.
- As soon as one says that it is in a cluster, that one is joined, by the first node of the list as well.
- Under `meteora etcd`, that member must have the same token, and list the node. Otherwise the address may be a mistake:
  the node joins only if it was added, and still founds no cluster.
- All must have the same list, and each address must be another data directory's: or a first node whose list is wrong,
  or whose addresses all lead to itself, would found a second cluster.
- Whose directory has the state of a member that was removed founds none: there is a cluster. Its members may all be
  others by now than those on the list, so they are asked as well where they were last known. Nor does the first node
  found one as long as another one has such a state.
- No node founds one while a node of the list has etcd's data: that cluster is being moved, and one member is restored.
- Nor does one while a node of the list has data that a runbook has set aside: a restore or recovery is not finished.
- A node asks at its own address, too: two that both take themselves for the first would found one each. No answer from
  there is none that speaks against it, for not every network leads back.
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
from meteora.server.membership.joining import PAUSE_SECONDS, Troubles, cause_of
from meteora.transport.dialler import Dialler
from meteora.web import WebApplication

ANSWER_SECONDS = 2.0
"""For one answer: who is asked needs nobody else for it."""

_log = get_logger("join")


class Former(NamedTuple):
    """The cluster that this node was removed from."""

    cluster_id: int
    peers: Sequence[str]
    """Raft addresses of those who stayed, as it knew them last."""


class Newcomer(PeerServiceServicer):
    """The service of a node without a cluster on its Raft port."""

    pages: WebApplication | None = None
    """Its answers to plain HTTP."""

    def __init__(
        self,
        instance_id: int,
        initial_cluster: Sequence[str],
        former: Former | None = None,
        *,
        etcd_trace: str = "",
        old_data: str = "",
    ) -> None:
        """`former`: as of `meet`. `etcd_trace` and `old_data`: as of `Findings`."""
        self._etcd_trace = etcd_trace
        self._old_data = old_data
        self._instance_id = instance_id
        self._initial_cluster = list(initial_cluster)
        self._former = former

    async def Meet(  # noqa: N802  the method's name in the proto
        self, request: peer_pb2.MeetReq, context: grpc.aio.ServicerContext[peer_pb2.MeetReq, peer_pb2.MeetReply]
    ) -> peer_pb2.MeetReply:
        """Say that this node is in no cluster, and never was, to who has the same list."""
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

    async def _refuse(self, request: Any, context: grpc.aio.ServicerContext[Any, Any]) -> Any:  # noqa: ARG002  whatever
        """Let the caller try again later."""
        await context.abort(grpc.StatusCode.UNAVAILABLE, "that node is not yet a member of a cluster")

    Join = _refuse
    Leases = _refuse
    UsersTurn = _refuse
    # The host takes coroutines for streams, too; the generated types don't say so.
    Exchange = _refuse  # type: ignore[assignment]
    SendSnapshot = _refuse  # type: ignore[assignment]


async def meet(
    dialler: Dialler, initial_cluster: Sequence[str], own_address: str, instance_id: int, former: Former | None = None
) -> dict[str, peer_pb2.MeetReply]:
    """Ask until it is clear what to do. Return the answers of members by address; none to found a cluster.

    `former`: what this node was removed from; None if it never was a member.
    """
    asked = tuple(dict.fromkeys((*initial_cluster, *(former.peers if former else ()))))
    others = [address for address in asked if address != own_address]
    troubles = {address: Troubles(_log, address) for address in asked}
    all_of_them = Troubles(_log, ",".join(others))
    request = peer_pb2.MeetReq(initial_cluster=initial_cluster)
    _log.info("probing peers for an existing cluster", peers=",".join(others), own_address=own_address)
    while True:
        answers = await asyncio.gather(*(_ask(dialler, each, request, troubles[each].tell) for each in asked))
        replies = {address: reply for address, reply in zip(asked, answers, strict=True) if reply is not None}
        clusters = {address: reply.cluster_id for address, reply in replies.items() if reply.cluster_id}
        # Where a member was once, there may be one of another cluster by now.
        if members := [each for each in clusters if each in initial_cluster or _is_of(former, clusters[each])]:
            return {address: replies[address] for address in members}
        instances = {address: reply.instance_id for address, reply in replies.items()}
        obstacle = _why_not_found(initial_cluster, own_address, instance_id, instances, former)
        if obstacle is None:
            return {}
        all_of_them.tell(obstacle)
        await asyncio.sleep(PAUSE_SECONDS)


async def ask_peers(dialler: Dialler, config: NodeConfig) -> dict[str, peer_pb2.MeetReply]:
    """Ask each peer of the flags once, and return the answers. An empty node with the same list has cluster id 0."""
    addresses, request = config.peers_to_ask, peer_pb2.MeetReq(initial_cluster=config.initial_cluster)
    replies = await asyncio.gather(*(_ask(dialler, address, request, lambda _: None) for address in addresses))
    answered = zip(addresses, replies, strict=True)
    return {address: reply for address, reply in answered if reply is not None}


def bootstrap_of(config: NodeConfig) -> peer_pb2.Bootstrap | None:
    """Return the flags that say which new nodes a member expects; None if it accepts any."""
    if not config.has_etcd_flags:
        return None
    return peer_pb2.Bootstrap(token=os.fsencode(config.cluster_token), initial_cluster=config.initial_cluster)


def why_unexpected(config: NodeConfig, member: peer_pb2.MeetReply) -> str | None:
    """Return why a member may be of another cluster than this new node; None if the node may join unannounced."""
    own = bootstrap_of(config)
    if own is None or not member.HasField("bootstrap"):
        return None
    if member.bootstrap.token != own.token:
        return "has a different --initial-cluster-token"
    if config.raft_address not in member.bootstrap.initial_cluster:
        return "lacks this node in its --initial-cluster"
    return None


def _is_of(former: Former | None, cluster_id: int) -> bool:
    return former is not None and former.cluster_id == cluster_id


def _why_not_found(
    initial_cluster: Sequence[str],
    own_address: str,
    instance_id: int,
    instances: Mapping[str, int],
    former: Former | None,
) -> str | None:
    """Why this node founds no cluster although nobody has said that he is in one; None if it does.

    `instances`: those who answered, by the addresses where they did.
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
    dialler: Dialler, address: str, request: peer_pb2.MeetReq, tell: Callable[[str], object]
) -> peer_pb2.MeetReply | None:
    """Return the answer of the node there; None if there is no usable one."""
    try:
        async with dialler.open_channel(address) as channel:
            return await PeerServiceStub(channel).Meet(request, timeout=ANSWER_SECONDS)
    except grpc.aio.AioRpcError as failure:
        if failure.code() is grpc.StatusCode.UNIMPLEMENTED:
            # A node of an older release answers only once it is a member.
            return peer_pb2.MeetReply(cluster_id=1)
        tell(cause_of(failure, ANSWER_SECONDS))
        return None
