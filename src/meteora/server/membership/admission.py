"""Admission of joining nodes.

- A new node joins as a learner, so that it cannot endanger the quorum, and is promoted once it has caught up. A read
  replica remains a learner. A node that fills a voter's placeholder record is a voter immediately.
- A node id belongs to the instance (data directory) that joined with it. That instance may repeat the request, because
  the response can be lost. Another instance with that id is rejected, because it lacks the member's votes and log. It
  may request to replace the first one (see `replacement`).
- While the leader is connected to a member, it rejects join requests for that member that carry a different run id. Run
  id 0 never conflicts.
- A new node without an id gets the id of the member that an operator added at its address, or else a free one.
- A node without a member record cannot join at a member's Raft address, or with an inactive member's name.
- An instance that is recorded as removed is not readmitted under its old id, even if it never started.
"""

from meteora.addresses import MAX_CLIENT_URLS, ensure_member_name, parse_client_url
from meteora.errors import (
    ChangeRefused,
    ConfigurationError,
    InvalidRequest,
    NotApplied,
)
from meteora.features import Release, since
from meteora.node.cluster.members import Member
from meteora.node.node import Node
from meteora.observability.logs import get_logger
from meteora.pb import peer_pb2
from meteora.raft import Change, ChangeKind, ConfChange
from meteora.server.membership.forwarding import Forwarder
from meteora.server.membership.proposals import decide_change, make_change
from meteora.server.membership.records import change_of, ensure_address, ensure_vacant, kind_of, member_of, role_advice
from meteora.server.membership.replacement import ensure_replaceable, previous_instance
from meteora.server.requests.call import CallContext

_log = get_logger("cluster")


class Admission:
    """The handler of join requests."""

    def __init__(self, node: Node, cluster_id: int, forwarder: Forwarder, *, has_authenticated_peers: bool) -> None:
        self._node = node
        self._cluster_id = cluster_id
        self._forwarder = forwarder
        self._has_proven_peers = has_authenticated_peers

    async def join(self, request: peer_pb2.JoinReq, call: CallContext) -> peer_pb2.JoinReply:
        """Add or readmit the requesting node, or only validate a replacement if `is_trial` is set.

        Errors include `InvalidRequest`, `NotApplied`, `OutcomeUnknown`, and `ChangeRefused`, for example if the id
        belongs to another node or this directory was removed.
        """
        has_instance = request.replaces if request.is_trial else request.instance_id
        if not ((request.node_id or request.name) and has_instance and request.address.raft_address):
            raise InvalidRequest(
                "a join request requires a non-zero node_id or a name, a non-zero instance_id, and a raft_address"
            )
        ensure_address(request.address)
        _ensure_name_and_urls(request)
        remaining = await self._forwarder.wait_for_leader(call.deadline)
        if not self._node.leads:
            return await self._forwarder.join(request, remaining, call)
        if request.replaces:
            removal = await decide_change(
                self._node, lambda: self._previous_instance_removal(request), call, is_forced=False
            )
            if removal is not None:
                is_replica = self._node.members.is_replica(previous_instance(self._node, request))
                if request.is_trial:
                    return peer_pb2.JoinReply(cluster_id=self._cluster_id, replaces_replica=is_replica)
                await self._node.membership_changes.make(removal, call.deadline)
                _log.warning("removed a member that has lost its data", address=request.address.raft_address)
                request.learner = is_replica
        return peer_pb2.JoinReply(cluster_id=self._cluster_id, node_id=await self._admit(request, call))

    def _previous_instance_removal(self, request: peer_pb2.JoinReq) -> ConfChange | None:
        """Return the change that removes the node's previous instance, or None if there is none.

        Raises if the node's release, its address or auth would prevent it from joining, or if `ensure_replaceable`
        fails.
        """
        former, address = previous_instance(self._node, request), request.address.raft_address
        if not former:
            return None
        self._ensure_new_enough(Release(request.level, request.version))
        if self._needs_proof:
            raise ChangeRefused(
                "authentication is enabled, and without mutual TLS between peers nothing proves that this is node "
                f"{former}. To replace it, run as root: meteora leave -i {former}; meteora add-member -i {former} "
                f"{address}; then start it with an empty directory{role_advice(self._node, former)}"
            )
        if address != self._node.members.by_id[former].raft_address:
            ensure_vacant(self._node, address)
        ensure_replaceable(self._node, former)
        return ConfChange((Change(ChangeKind.REMOVE, former),))

    async def _admit(self, request: peer_pb2.JoinReq, call: CallContext) -> int:
        node_id, is_new = 0, False

        def admission() -> ConfChange | None:
            nonlocal node_id, is_new
            self._ensure_new_enough(Release(request.level, request.version))
            member = newcomer = member_of(request).at_level(self._node.feature_level.current)
            node_id = request.node_id or self._id_for(newcomer)
            known = self._known_as(node_id, newcomer.instance_id)
            is_new = known is None or known.instance_id == 0
            if is_new and (known is None or known.raft_address != newcomer.raft_address):
                ensure_vacant(self._node, newcomer.raft_address, is_swapping=request.is_swapping)
            if known is None:
                is_requested = request.needs_announcement
                self._ensure_needs_no_announcement(node_id, newcomer.raft_address, is_requested=is_requested)
                self._ensure_name_not_inactive(newcomer.name)
            elif self._node.has_other_process(node_id, newcomer.instance_id, request.run_id):
                raise NotApplied(f"another process is running as node {node_id}: stop one of the two")
            else:
                # A member keeps its role but may change its address. A node that an operator added is promoted only if
                # it was added as a voter and does not join as a learner.
                promote = known.promote and (newcomer.promote or not is_new)
                member = known._replace(instance_id=newcomer.instance_id, promote=promote).restated(newcomer)
            return None if member == known else change_of(kind_of(self._node, node_id), node_id, member)

        if await make_change(self._node, admission, call):
            address = request.address.raft_address
            _log.info("a node joined" if is_new else "updated a member record", node=node_id, address=address)
        return node_id

    def _id_for(self, newcomer: Member) -> int:
        """Return the instance's existing id, else the id that an operator added at its address, else a free id."""
        members = self._node.members
        joined = (*((node_id, each.instance_id) for node_id, each in members.by_id.items()), *members.removed)
        ids = [node_id for node_id, instance_id in joined if instance_id == newcomer.instance_id]
        ids += [
            node_id
            for node_id, each in members.by_id.items()
            if not each.instance_id and each.raft_address == newcomer.raft_address
        ]
        return ids[0] if ids else members.free_id()

    def _ensure_new_enough(self, release: Release) -> None:
        """Raise `ChangeRefused` if a release does not support the cluster's feature level."""
        level = self._node.feature_level.upcoming
        if release.level < level:
            raise ChangeRefused(
                f"this cluster has feature level {level}, and this node runs {release}: start it with {since(level)}"
            )

    def _ensure_name_not_inactive(self, name: str) -> None:
        """Raise `NotApplied` if an inactive member has this name.

        The new node may be that member after data loss, and both would count toward the quorum size.
        """
        for node_id, member in self._node.members.by_id.items():
            if name and member.name == name and not self._node.leadership.hears(node_id):
                raise NotApplied(
                    f"{name} is the name of node {node_id} at {member.raft_address}, which is not responding; if it "
                    f"is permanently lost, remove that member first: meteora leave -i {node_id}"
                )

    def _ensure_needs_no_announcement(self, node_id: int, raft_address: str, *, is_requested: bool) -> None:
        """Raise `ChangeRefused` if the join request or auth requires an operator to add the node first."""
        if is_requested:
            raise ChangeRefused(
                f"no member was added at {raft_address}: add this node with etcdctl member add, using that address in "
                "--peer-urls, and start it again"
            )
        if self._needs_proof:
            raise ChangeRefused(
                f"authentication is enabled, so root has to add node {node_id} before it joins: meteora add-member -i "
                f"{node_id} RAFT_ADDRESS; or, if it runs as meteora etcd: etcdctl --user root member add NAME "
                "--peer-urls URL"
            )

    @property
    def _needs_proof(self) -> bool:
        """Whether root must add each node before it joins."""
        return self._node.users.is_enabled and not self._has_proven_peers

    def _known_as(self, node_id: int, instance_id: int) -> Member | None:
        """Return the joining node's record, if any. Raise `ChangeRefused` if it was removed or its id is taken."""
        members = self._node.members
        if (node_id, instance_id) in members.removed:
            # Peers would still treat a readmitted instance as removed.
            raise ChangeRefused(
                f"node {node_id} was removed from the cluster; to rejoin, start it with -p and an empty directory"
            )
        known = members.by_id.get(node_id)
        if known is not None and known.instance_id not in (0, instance_id):
            raise ChangeRefused(
                f"node id {node_id} belongs to the member at {known.raft_address}. If this is that member, start it "
                "with its own data directory (-d); if not, choose another id (-i). Only if the member's data is "
                f"permanently lost, remove it first: meteora leave -i {node_id}; or start it at that address with "
                f"--auto-replace{role_advice(self._node, node_id)}"
            )
        return known


def _ensure_name_and_urls(request: peer_pb2.JoinReq) -> None:
    """Raise `InvalidRequest` unless the name and the client URLs are valid node settings."""
    if len(request.client_urls) > MAX_CLIENT_URLS:
        raise InvalidRequest(f"a member can have at most {MAX_CLIENT_URLS} client_urls")
    try:
        ensure_member_name(request.name)
        for url in request.client_urls:
            parse_client_url(url, min_port=1)
    except ConfigurationError as error:
        raise InvalidRequest(str(error)) from error
