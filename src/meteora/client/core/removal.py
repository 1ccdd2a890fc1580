"""Member removal that is safe to retry.

Rule: after an attempt with an unknown outcome, a retry removes only the original instance, if that instance is known.
Another node may have joined with the same id between the attempts.
"""

from meteora.pb import common_pb2, raft_pb2


class Removal:
    """The state of one member removal across its attempts."""

    def __init__(self, node_id: int, before: raft_pb2.NodeStatusReply, *, force: bool) -> None:
        """Prepare a removal. `before` lists the members before the first attempt."""
        self._node_id = node_id
        self._force = force
        self._member = next((member for member in before.members if member.id == node_id), None)
        self._is_retried = False

    def request(self, is_retry: bool) -> raft_pb2.ConfChange:
        """Build the next attempt's request. `is_retry` is True if an earlier attempt may have removed the member."""
        self._is_retried = is_retry
        return raft_pb2.ConfChange(
            change_type=raft_pb2.RemoveNode,
            node_id=self._node_id,
            instance_id=self._member.instance_id if is_retry and self._member is not None else 0,
            force=self._force,
        )

    def has_removed(self, reply: raft_pb2.ChangeReply) -> bool:
        """Return whether this call is presumed to have removed the member, given the last reply."""
        # If a retry finds no member, assume that an earlier attempt removed it.
        return reply.state == common_pb2.OK or (self._is_retried and self._member is not None)
