"""The header that each of etcd's responses begins with."""

from typing import Any, TypeVar

from meteora.node.node import Node
from meteora.rpc.host import Parts
from meteora.server.services.etcd.answers import Answer
from meteora.state.keyspace.pairs import varint

_Response = TypeVar("_Response", bound=Any)


class Headers:
    """Makes the headers of one node."""

    def __init__(self, node: Node, cluster_id: int) -> None:
        self._node = node
        self._cluster_id = cluster_id
        self._ids = b"\x08%b\x10%b" % (varint(cluster_id), varint(node.node_id))
        self._cached_for = (-1, -1)
        self._cached = b""

    def headed(self, response: _Response, revision: int) -> _Response:
        """Return `response` with a header that has this revision."""
        header = response.header
        header.cluster_id, header.member_id = self._cluster_id, self._node.node_id
        header.revision, header.raft_term = revision, self._node.term
        return response

    def cached(self, revision: int) -> bytes:
        """Return `alone(revision)` from a cache of one: all watchers of a change get the same header."""
        place = revision, self._node.term
        if place != self._cached_for:
            self._cached_for, self._cached = place, self.alone(revision)
        return self._cached

    def alone(self, revision: int) -> bytes:
        """Return the encoding of a header, as the field 1 of a response."""
        numbers = b"%b\x18%b\x20%b" % (self._ids, varint(revision), varint(self._node.term))
        return b"\x0a%b%b" % (varint(len(numbers)), numbers)

    def encoded(self, answer: Answer[Any], revision: int) -> bytes | Parts:
        """Return an answer with a header in protobuf's encoding: a long one in parts."""
        parts = Parts((*answer.parts, self.headed(answer.rest, revision).SerializeToString()))
        return parts if len(answer.parts) > 1 else parts.whole()
