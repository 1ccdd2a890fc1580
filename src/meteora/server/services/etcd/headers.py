"""Builds the `ResponseHeader` of etcd's responses."""

from typing import Any, Final, TypeVar

from meteora.node.node import Node
from meteora.rpc.host import Parts
from meteora.state.keyspace.pairs import varint
from meteora.state.keyspace.ranges import Answer

JOINED_BYTES: Final = 64 << 10
"""Bytes above which a response with several chunks is not joined into one buffer."""

# The tags of a response's header, and of the header's fields.
_HEADER: Final = b"\x0a"
_CLUSTER_ID: Final = b"\x08"
_MEMBER_ID: Final = b"\x10"
_REVISION: Final = b"\x18"
_RAFT_TERM: Final = b"\x20"

_Response = TypeVar("_Response", bound=Any)


class Headers:
    """Builds one node's response headers."""

    def __init__(self, node: Node, cluster_id: int) -> None:
        self._node = node
        self._cluster_id = cluster_id
        self._ids = _CLUSTER_ID + varint(cluster_id) + _MEMBER_ID + varint(node.node_id)
        self._cached_for = (-1, -1)
        self._cached = b""

    def headed(self, response: _Response, revision: int) -> _Response:
        """Return `response` with a header that has this revision."""
        header = response.header
        header.cluster_id, header.member_id = self._cluster_id, self._node.node_id
        header.revision, header.raft_term = revision, self._node.term
        return response

    def cached(self, revision: int) -> bytes:
        """Return the encoded header from a one-entry cache, because consecutive responses often share it."""
        key = revision, self._node.term
        if key != self._cached_for:
            self._cached_for, self._cached = key, self.alone(revision)
        return self._cached

    def alone(self, revision: int) -> bytes:
        """Return a header encoded as field 1 of a response."""
        numbers = b"".join([self._ids, _REVISION, varint(revision), _RAFT_TERM, varint(self._node.term)])
        return _HEADER + varint(len(numbers)) + numbers

    def encoded(self, answer: Answer) -> bytes | Parts:
        """Return the encoded response with its header. A large response with several chunks is not joined."""
        header = self.alone(answer.revision)
        if len(answer.parts) > 1 and answer.size_bytes() > JOINED_BYTES:
            return Parts((*answer.parts, header + answer.rest))
        return b"".join([header, *answer.parts, answer.rest])
