"""Replies with the member addresses and the leader id, cached until either changes."""

from collections.abc import Iterable
from typing import Final

from meteora.node.cluster.members import Members
from meteora.node.node import Node
from meteora.node.requests.staleness import AppliedState
from meteora.pb import common_pb2, kv_pb2, raft_pb2
from meteora.state.keyspace.pairs import varint

# The tags of fields of a `PutReply` and a `GetReply`.
_REVISION: Final = b"\x20"
_VALUE: Final = b"\x0a"
_APPLIED_INDEX: Final = b"\x28"
_STALENESS_MILLISECONDS: Final = b"\x30"


class Replies:
    """Builds replies, and caches their member addresses and leader id. Callers must not modify `status()`."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._members: Members | None = None
        self._leader_id = 0

    def _refresh(self) -> None:
        node = self._node
        if self._members is node.members and self._leader_id == node.leader_id:
            return
        self._members, self._leader_id = node.members, node.leader_id
        state, members, leader_id = common_pb2.OK, address_map(node.members), node.leader_id
        self._written = kv_pb2.PutReply(state=state, address_map=members, leader_id=leader_id).SerializeToString()
        self._found = kv_pb2.GetReply(state=state, address_map=members, leader_id=leader_id).SerializeToString()
        not_found = kv_pb2.GetReply(state=common_pb2.NOT_FOUND, address_map=members, leader_id=leader_id)
        self._not_found = not_found.SerializeToString()
        self._batch = kv_pb2.BatchReply(address_map=members, leader_id=leader_id)
        self._status = raft_pb2.StatusReply(state=state, address_map=members, leader_id=leader_id)

    def written(self) -> bytes:
        """Encode OK for a put or a delete, whose replies have the same fields."""
        self._refresh()
        return self._written

    def written_at(self, revision: int) -> bytes:
        """Encode OK for a put or a delete, with its revision."""
        # Append the encoded field: field order does not matter, and copying the member addresses is slow.
        return self.written() + _REVISION + varint(revision)

    def get(self, value: bytes | None, state: AppliedState | None) -> bytes:
        """Encode OK with the value, or NOT_FOUND. A serializable read passes `state` to report its staleness."""
        self._refresh()
        head = self._not_found if value is None else self._found
        if state is not None:
            head += _APPLIED_INDEX + varint(state.applied_index)
            if (age := self._node.stale_reads.age_milliseconds(state)) is not None:
                head += _STALENESS_MILLISECONDS + varint(age)
        return b"".join([head, _VALUE, varint(len(value)), value]) if value else head

    def elsewhere(self, reply: kv_pb2.GetReply | kv_pb2.PutReply) -> bytes:
        """Encode WRONG_LEADER in an empty reply, with the leader's id and all addresses."""
        reply.state, reply.leader_id = common_pb2.WRONG_LEADER, self._node.leader_id
        reply.address_map.MergeFrom(self.status().address_map)
        return reply.SerializeToString()

    def batch(self, results: Iterable[kv_pb2.Result]) -> kv_pb2.BatchReply:
        """Return a batch reply with these results."""
        self._refresh()
        reply = kv_pb2.BatchReply(results=results)
        reply.MergeFrom(self._batch)
        return reply

    def status(self) -> raft_pb2.StatusReply:
        """Return the shared status reply."""
        self._refresh()
        return self._status

    def change(self, state: common_pb2.State) -> raft_pb2.ChangeReply:
        """Return the reply to a membership change or a leadership transfer."""
        reply = raft_pb2.ChangeReply(state=state, leader_id=self._node.leader_id)
        reply.address_map.MergeFrom(self.status().address_map)
        return reply


def address_map(members: Members) -> dict[int, common_pb2.NodeAddress]:
    """Return the member addresses as protobuf messages, by node id."""
    return {
        node_id: common_pb2.NodeAddress(kv_address=member.kv_address, raft_address=member.raft_address)
        for node_id, member in members.by_id.items()
    }
