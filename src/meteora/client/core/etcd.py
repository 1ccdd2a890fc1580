"""Support for real etcd servers. No I/O.

Rules:

- A server is etcd if it does not implement Meteora's status request, but serves etcd's `MemberList`.
- etcd does not check a request's cluster id, and the server at an address can be replaced. So the client sends etcd API
  requests, other than logins and `MemberList`, on a connection only after a status request on that connection has
  verified the server.
- The client uses only the configured endpoints. With default settings, every etcd server has the URL localhost:2379 and
  the same cluster id, so the client could not distinguish a member from an unrelated server.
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
"""The `etcd_id` of a Meteora cluster. For an etcd cluster, `etcd_id` is the cluster id."""

ANY_ETCD: Final = -1
"""The `etcd_id` for probes and their logins, which accept any etcd cluster."""

NEEDS_LEADER: Final[Header] = (b"hasleader", b"true")
"""A header that makes a member without a leader reject a request without processing it, or close a watch."""

Status = raft_pb2.NodeStatusReply | rpc_pb2.MemberListResponse
"""The reply types that identify a server."""

_VERSION: Final = "etcd"
"""The `version` value that marks a status as coming from etcd."""


class Translation(NamedTuple):
    """The etcd equivalent of a Meteora method, with converters for the request and the reply."""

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
"""Translations by Meteora method path."""


def needs_meteora(method: Method[Any, Any]) -> bool:
    """Return whether this method is outside etcd's API and has no entry in `TRANSLATIONS`."""
    return not (method.is_etcds or method.path in TRANSLATIONS)


def etcd_metadata(token: str, *, needs_leader: bool) -> list[Header]:
    """Return the metadata for a request to etcd."""
    metadata = [NEEDS_LEADER] if needs_leader else []
    return [*metadata, (b"token", token.encode())] if token else metadata


def etcd_status(
    response: rpc_pb2.MemberListResponse, endpoint: str, known: Collection[str], *, has_leader: bool
) -> raft_pb2.NodeStatusReply:
    """Build a node status for the etcd server at `endpoint`. Include other members' addresses only if in `known`.

    A member that has a leader is reported as the leader: etcd 3.6.0 reveals the real leader only to root, and every
    member forwards requests.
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
    """Return the `etcd_id` of the server that sent `status`."""
    if isinstance(status, rpc_pb2.MemberListResponse):
        return status.header.cluster_id
    return status.cluster_id if status.version == _VERSION else METEORA
