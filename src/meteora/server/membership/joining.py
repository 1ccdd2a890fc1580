"""The requesting side of joins and address updates. Transient failures are retried, as peers may start later."""

import asyncio
import itertools
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from copy import copy

import grpc

from meteora.config import NodeConfig
from meteora.errors import ChangeRefused, InvalidRequest, JoinRefused, NotApplied, OutcomeUnknown, Overloaded
from meteora.features import OWN_RELEASE, Release
from meteora.node import Member, Node
from meteora.observability.logs import Logger, get_logger
from meteora.pb import common_pb2, peer_pb2
from meteora.pb.peer_pb2_grpc import PeerServiceStub
from meteora.server.membership.cluster import Cluster
from meteora.server.requests.call import OwnCall
from meteora.transport.dialler import Dialler

ATTEMPT_SECONDS = 10.0
"""Timeout of one join request in seconds. Other membership changes may be queued before it."""

ANNOUNCE_SECONDS = 2.0
"""Seconds for an address update through the local node, before the request is sent to the peers instead."""

PAUSE_SECONDS = 0.5
"""Seconds between attempts."""

ASK_AGAIN_SECONDS = 5.0
"""Seconds that an admitted node waits to be contacted before it repeats its join request."""

CHECK_RECORD_SECONDS = 1.0
"""Seconds between checks of this node's member record."""

CHECK_READY_SECONDS = 0.05
"""Seconds between readiness checks during startup."""

FIRST_LOG_REPEAT_SECONDS = 5.0
"""Seconds before a join failure is logged a second time. Short, so that an operator sees that it persists."""

LOG_REPEAT_SECONDS = 30.0
"""Seconds between further log lines about the same failure."""

_REFUSALS = frozenset(
    {
        grpc.StatusCode.FAILED_PRECONDITION,
        grpc.StatusCode.INVALID_ARGUMENT,
        grpc.StatusCode.PERMISSION_DENIED,
    }
)

_log = get_logger("join")


class JoinFailureLog:
    """A rate-limited log of join failures. A new cause is logged immediately, a repeated one periodically."""

    def __init__(self, log: Logger, peer: str, clock: Callable[[], float] = time.monotonic) -> None:
        self._log = log
        self._peer = peer
        self._clock = clock
        self._cause = ""
        self._next_log_at = 0.0

    def log_failure(self, cause: str) -> None:
        """Log the cause of a failed attempt, unless it repeats the last line too soon."""
        now = self._clock()
        is_new = cause != self._cause
        if not is_new and now < self._next_log_at:
            return
        self._cause = cause
        self._next_log_at = now + (FIRST_LOG_REPEAT_SECONDS if is_new else LOG_REPEAT_SECONDS)
        self._log.warning("can't join yet, retrying", peer=self._peer, cause=cause)


async def join(dialler: Dialler, peers: Sequence[str], request: peer_pb2.JoinReq) -> peer_pb2.JoinReply:
    """Send the join request to each peer in turn until this node is admitted. Raises `JoinRefused`."""
    troubles = {peer: JoinFailureLog(_log, peer) for peer in peers}
    _log.info("asking to join", peer=",".join(peers))
    for peer in itertools.cycle(peers):
        try:
            return await _ask(dialler, peer, request)
        except grpc.aio.AioRpcError as failure:
            if failure.code() is grpc.StatusCode.UNIMPLEMENTED:
                raise JoinRefused(
                    f"the server at {peer} does not accept join requests: use the Raft address of a member, not its "
                    "KV address"
                ) from None
            if failure.code() in _REFUSALS:
                raise JoinRefused(f"the cluster at {peer} refused this node: {failure.details()}") from None
            troubles[peer].log_failure(cause_of(failure, ATTEMPT_SECONDS))
        await asyncio.sleep(PAUSE_SECONDS)
    raise JoinRefused("no peers are configured to join through")


async def join_until_contacted(dialler: Dialler, node: Node, peers: Sequence[str], request: peer_pb2.JoinReq) -> bool:
    """Repeat the join request until this node knows the membership. Return False if refused or without peers.

    An admitted node that is removed before any member connects to it would otherwise wait forever.
    """
    troubles = {peer: JoinFailureLog(_log, peer) for peer in peers}
    for peer in itertools.cycle(peers):
        await asyncio.sleep(ASK_AGAIN_SECONDS)
        if node.members.by_id:
            return True
        cause = (
            f"this node was admitted, but no member has contacted it at {request.address.raft_address}: see "
            "--advertise-address"
        )
        try:
            await _ask(dialler, peer, request)
        except grpc.aio.AioRpcError as failure:
            if failure.code() in _REFUSALS:
                _log.warning("cluster no longer accepts this node", peer=peer, cause=failure.details())
                return False
            cause = cause_of(failure, ATTEMPT_SECONDS)
        # A node that knows the leader is only waiting for a snapshot.
        if not node.leader_id:
            troubles[peer].log_failure(cause)
    return False


def cause_of(failure: grpc.aio.AioRpcError, waited_seconds: float) -> str:
    """Describe the failure of an RPC whose timeout was `waited_seconds`."""
    details = failure.details() or failure.code().name
    if failure.code() is grpc.StatusCode.DEADLINE_EXCEEDED and "Deadline Exceeded" in details:
        return f"no answer within {waited_seconds:g} s"
    return details


async def _ask(dialler: Dialler, peer_raft_address: str, request: peer_pb2.JoinReq) -> peer_pb2.JoinReply:
    async with dialler.open_channel(peer_raft_address) as channel:
        reply: peer_pb2.JoinReply = await PeerServiceStub(channel).Join(request, timeout=ATTEMPT_SECONDS)
    return reply


def _binding_record(config: NodeConfig, node: Node, instance_id: int) -> Member | None:
    """Return this node's member record if its Raft address overrides the flags, as in etcd. Else return None.

    A record has no name after a restore. The flags then apply, until the node has recorded its name.
    """
    known = node.members.by_id.get(node.node_id)
    return known if config.has_etcd_flags and known and known.name and known.instance_id == instance_id else None


def own_address(config: NodeConfig, node: Node, instance_id: int) -> str:
    """Return the Raft address that this node advertises when it connects to a peer."""
    known = _binding_record(config, node, instance_id)
    return config.raft_address if known is None else known.raft_address


def statement(config: NodeConfig, node: Node, request: peer_pb2.JoinReq) -> peer_pb2.JoinReq:
    """Return the request that keeps this member's record up to date. `request` has the node's settings."""
    stated = copy(request)
    if known := _binding_record(config, node, request.instance_id):
        # This address never reverts an operator's address change, even one that this node has not applied.
        stated.address.raft_address = known.moved_from or known.raft_address
    return stated


async def keep_address_recorded(
    node: Node, own: Callable[[], Member], update_record: Callable[[], Awaitable[object]]
) -> None:
    """Poll this node's member record until cancelled, and call `update_record` if it needs an update from `own`.

    An old address can be recorded at any time: when this node applies entries from before its start, or when a delayed
    request from its previous run reaches the leader.
    """
    announced: Member | None = None
    reported_at_level = 0
    while True:
        known, level = node.members.by_id.get(node.node_id), node.feature_level.current
        has_changed = known is not announced or level != reported_at_level
        if known is not None and has_changed and known.instance_id in (0, own().instance_id):
            if known != known.restated(own().at_level(level)):
                await update_record()
            announced, reported_at_level = known, level
        await asyncio.sleep(CHECK_RECORD_SECONDS)


async def wait_for_own_record(node: Node, own: Member) -> None:
    """Wait until a sole member's record has its current client addresses, which clients use for discovery.

    In a copied data directory, the record initially points to the original node. The wait also ends if the node fails
    or the record belongs to another instance.
    """
    while node.members.by_id.keys() == {node.node_id} and not node.failed.done():
        known, stated = node.members.by_id[node.node_id], own.at_level(node.feature_level.current)
        is_recorded = (known.kv_address, known.client_urls) == (stated.kv_address, stated.client_urls)
        if is_recorded or known.instance_id != own.instance_id:
            return
        await asyncio.sleep(CHECK_READY_SECONDS)


async def report_ready(node: Node, own: Callable[[], Member]) -> None:
    """Log etcd's readiness line once the member has caught up and its name and role are recorded."""
    has_caught_up = await node.opening.catch_up()
    while True:
        known, stated = node.members.by_id.get(node.node_id), own().at_level(node.feature_level.current)
        is_recorded = known is not None and known.instance_id == stated.instance_id and known == known.restated(stated)
        if known is not None and is_recorded and not known.promote and has_caught_up and node.opening.is_open:
            break
        await asyncio.sleep(CHECK_READY_SECONDS)
    _log.info("ready to serve client requests", program=f"Meteora {OWN_RELEASE.version}", name=own().name)


async def warn_if_voter(node: Node, instance_id: int) -> None:
    """Wait for the record of a node started with `--learner`, and warn if it is or will become a voter."""
    while True:
        known = node.members.by_id.get(node.node_id)
        if known is not None and known.instance_id == instance_id:
            break
        await asyncio.sleep(CHECK_RECORD_SECONDS)
    if known.promote or node.node_id in node.members.configuration.voters:
        _log.warning(
            "this node is a voter despite --learner",
            cause="it joined without the option, was promoted, or an older leader admitted it",
            remedy=f"meteora leave -i {node.node_id}, then start it again",
        )


async def announce(
    dialler: Dialler, peers: Callable[[], Sequence[str]], request: peer_pb2.JoinReq, own_cluster: Cluster
) -> None:
    """Update this member's recorded address through the local node, which may be the leader, or any peer.

    `peers` returns the addresses of the reachable peers.
    """
    address = request.address.raft_address
    try:
        while True:
            if await _announce_locally(own_cluster, request) or await _announce_via_peers(dialler, peers(), request):
                break
            await asyncio.sleep(PAUSE_SECONDS)
    except (ChangeRefused, InvalidRequest) as refusal:
        _log.error("cluster refused this node's new address", raft_address=address, cause=str(refusal))
    else:
        _log.info("updated this node's address in the cluster", raft_address=address)


async def _announce_locally(own_cluster: Cluster, request: peer_pb2.JoinReq) -> bool:
    """Return whether the leader accepted the request. Raises `ChangeRefused` or `InvalidRequest` on rejection."""
    deadline = asyncio.get_running_loop().time() + ANNOUNCE_SECONDS
    with suppress(NotApplied, OutcomeUnknown, Overloaded):
        await own_cluster.join(request, OwnCall(deadline))
        return True
    return False


async def _announce_via_peers(dialler: Dialler, peers: Sequence[str], request: peer_pb2.JoinReq) -> bool:
    """Return whether the request succeeded through any peer. Raises `ChangeRefused` on rejection."""
    for peer in peers:
        try:
            await _ask(dialler, peer, request)
        except grpc.aio.AioRpcError as failure:
            if failure.code() in _REFUSALS:
                raise ChangeRefused(failure.details()) from failure
        else:
            return True
    return False


def join_request(
    config: NodeConfig, instance_id: int, release: Release = OWN_RELEASE, *, needs_announcement: bool = False
) -> peer_pb2.JoinReq:
    """Build a join request from the node's configuration."""
    has_urls = config.listen_client_urls or config.advertise_client_urls
    address = common_pb2.NodeAddress(kv_address=config.kv_address, raft_address=config.raft_address)
    return peer_pb2.JoinReq(
        node_id=config.node_id,
        address=address,
        instance_id=instance_id,
        level=release.level,
        version=release.version,
        learner=config.learner,
        name=config.name,
        client_urls=map(str, config.client_urls) if has_urls else (),
        needs_announcement=needs_announcement,
    )
