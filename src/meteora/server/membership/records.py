"""Construction and validation of the member records in a membership change."""

from meteora.addresses import parse_address, parse_client_url
from meteora.errors import (
    ChangeRefused,
    ConfigurationError,
    InvalidRequest,
    NotApplied,
)
from meteora.node.cluster.members import Member, encode_context
from meteora.node.node import Node
from meteora.pb import common_pb2, peer_pb2
from meteora.raft import Change, ChangeKind, ConfChange


def member_of(request: peer_pb2.JoinReq) -> Member:
    """Return the member record that a join request describes."""
    return Member(
        request.address.kv_address,
        request.address.raft_address,
        request.instance_id,
        promote=not request.learner,
        name=request.name,
        client_urls=tuple(str(parse_client_url(url)) for url in request.client_urls),
    )


def change_of(kind: ChangeKind, node_id: int, member: Member) -> ConfChange:
    """Return a change of one member that carries its record."""
    return ConfChange((Change(kind, node_id),), context=encode_context({node_id: member}))


def kind_of(node: Node, node_id: int) -> ChangeKind:
    """Return the kind of change that preserves a member's role. A new node starts as a learner."""
    is_voter = node_id in node.members.configuration.voters
    return ChangeKind.ADD_VOTER if is_voter else ChangeKind.ADD_LEARNER


def ensure_address(address: common_pb2.NodeAddress) -> None:
    """Raise `InvalidRequest` if a non-empty KV or Raft address is malformed."""
    for name, text in (("kv_address", address.kv_address), ("raft_address", address.raft_address)):
        try:
            if text:
                parse_address(text)
        except ConfigurationError as error:
            raise InvalidRequest(f"{name}: {error}") from error


def ensure_vacant(node: Node, raft_address: str, *, is_swapping: bool = False) -> None:
    """Raise if a member already has this Raft address.

    The error is `ChangeRefused` if that member was added but has not joined, or if the caller is migrating from etcd.
    Otherwise it is `NotApplied`.
    """
    for node_id, member in node.members.by_id.items():
        if member.raft_address != raft_address:
            continue
        remedy = f"remove that member first: meteora leave -i {node_id}"
        if member.instance_id and is_swapping:
            raise ChangeRefused(
                f"its etcd data is an old copy: node {node_id} at {raft_address} was already migrated. Start the "
                "member with its latest directory. If that is lost, set METEORA_AUTO_REPLACE=true; or run etcdctl "
                f"member remove {node_id:x} and etcdctl member add, and start it again{role_advice(node, node_id)}"
            )
        if member.instance_id:
            # The member may have moved and be about to update its record, so let the new node retry.
            raise NotApplied(f"{raft_address} is the address of node {node_id}; if it is permanently lost, {remedy}")
        raise ChangeRefused(
            f"node {node_id} was already added at {raft_address}: start the node there with -i {node_id}, or {remedy}"
        )


def role_advice(node: Node, node_id: int) -> str:
    """Return a suffix for manual replacement instructions if the member is a read replica, else ""."""
    if not node.members.is_replica(node_id):
        return ""
    return (
        ". The member is a read replica: after a removal, pass --learner to the node or to etcdctl member add, or it "
        "will become a voter"
    )
