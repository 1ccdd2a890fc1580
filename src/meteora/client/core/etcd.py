"""The differences of a real etcd from Meteora. No I/O.

Rules:

- A server is an etcd if it lacks Meteora's status request, and lists its members by etcd's API.
- An etcd does not check which cluster a request is for, and a server can be swapped at its address. So a connection
  carries etcd's API only after its own status request has shown the expected server.
- The client uses only the endpoints that the user has named. etcd's default settings give every member the URL
  localhost:2379 and one cluster id, so the client could not tell a member from another etcd.
"""

from collections.abc import Callable, Collection, Mapping
from typing import Any, Final, NamedTuple
from urllib.parse import urlsplit

from meteora.client.core.etcd_methods import DELETE_RANGE, ETCD_PUT, RANGE
from meteora.client.core.methods import DELETE, GET, PUT, Method
from meteora.features import LEVEL_OF_REVISIONS
from meteora.http2 import Header
from meteora.pb import common_pb2, kv_pb2, raft_pb2
from meteora.pb.etcd import rpc_pb2

METEORA: Final = 0
"""The `etcd_id` of a Meteora cluster. That of an etcd is its cluster id."""

ANY_ETCD: Final = -1
"""The `etcd_id` in the status request and the login that come before the cluster id is known."""

NEEDS_LEADER: Final[Header] = (b"hasleader", b"true")
"""Makes a member without a leader reject a request before it does anything, and end a watch."""

Status = raft_pb2.NodeStatusReply | rpc_pb2.MemberListResponse
"""The replies that show which server is there."""

_VERSION: Final = "etcd"
"""Marks the status of an etcd."""


class Translation(NamedTuple):
    """A method of etcd's API in place of one of Meteora's."""

    method: Method[Any, Any]
    request: Callable[[Any], Any]
    reply: Callable[[Any], Any]


def _get_reply(response: rpc_pb2.RangeResponse) -> kv_pb2.GetReply:
    if response.kvs:
        return kv_pb2.GetReply(state=common_pb2.OK, value=response.kvs[0].value)
    return kv_pb2.GetReply(state=common_pb2.NOT_FOUND)


TRANSLATIONS: Final[Mapping[str, Translation]] = {
    GET.path: Translation(
        RANGE, lambda get: rpc_pb2.RangeRequest(key=get.key, serializable=get.serializable), _get_reply
    ),
    PUT.path: Translation(
        ETCD_PUT,
        lambda put: rpc_pb2.PutRequest(key=put.key, value=put.value),
        lambda response: kv_pb2.PutReply(revision=response.header.revision),
    ),
    DELETE.path: Translation(
        DELETE_RANGE,
        lambda delete: rpc_pb2.DeleteRangeRequest(key=delete.key),
        lambda response: kv_pb2.DeleteReply(revision=response.header.revision),
    ),
}
"""By the path of Meteora's method."""


def needs_meteora(method: Method[Any, Any]) -> bool:
    """Return whether an etcd has nothing like this method."""
    return not (method.is_etcds or method.path in TRANSLATIONS)


def etcd_metadata(token: str, *, needs_leader: bool) -> list[Header]:
    """Return the metadata of a request to an etcd."""
    metadata = [NEEDS_LEADER] if needs_leader else []
    return [*metadata, (b"token", token.encode())] if token else metadata


def etcd_status(
    response: rpc_pb2.MemberListResponse, endpoint: str, known: Collection[str], *, has_leader: bool
) -> raft_pb2.NodeStatusReply:
    """Return the status of the etcd at `endpoint`. Its members have addresses only if these are `known`.

    A member with a leader stands in for it: etcd 3.6.0 names the leader only to root, and every member forwards.
    """
    own_id = response.header.member_id
    status = raft_pb2.NodeStatusReply(
        cluster_id=response.header.cluster_id,
        node_id=own_id,
        leader_id=own_id if has_leader else 0,
        version=_VERSION,
        level=LEVEL_OF_REVISIONS,
    )
    for member in response.members:
        advertised = (urlsplit(url).netloc for url in member.clientURLs)
        address = endpoint if own_id == member.ID else next((each for each in advertised if each in known), "")
        status.members.add(id=member.ID, learner=member.isLearner).address.kv_address = address
    return status


def etcd_id_of(status: Status) -> int:
    """Return the `etcd_id` of the server that has answered a status request."""
    if isinstance(status, rpc_pb2.MemberListResponse):
        return status.header.cluster_id
    return status.cluster_id if status.version == _VERSION else METEORA
