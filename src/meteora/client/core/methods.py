"""The remote procedures that a client calls: their paths from the protos, and their types."""

from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Final, Generic, TypeVar

from google.protobuf.descriptor import FileDescriptor
from google.protobuf.message import Message

from meteora.pb import auth_pb2, common_pb2, inspection_pb2, kv_pb2, maintenance_pb2, raft_pb2

RequestT = TypeVar("RequestT", bound=Message)
ReplyT = TypeVar("ReplyT", bound=Message)

MAX_BATCH_BYTES: Final = 64 * 1024
"""Bytes of the operations in one batch. Every node accepts a message of this length, whatever its --max-request-bytes.
With such a message, the cost of the call itself is small."""

MemberReply = (
    kv_pb2.GetReply
    | kv_pb2.PutReply
    | kv_pb2.DeleteReply
    | raft_pb2.ChangeReply
    | raft_pb2.NodeStatusReply
    | auth_pb2.AuthReply
    | auth_pb2.AuthenticateReply
    | auth_pb2.AuthStatusReply
    | auth_pb2.NamesReply
    | auth_pb2.RoleGetReply
    | auth_pb2.UserGetReply
)
"""Replies that name the members and the leader, too."""


@dataclass(frozen=True, slots=True)
class Method(Generic[RequestT, ReplyT]):
    """One remote procedure."""

    path: str
    name: str
    """Name in messages to users."""
    request_type: type[RequestT]
    reply_type: type[ReplyT]
    is_write: bool = False
    """Whether it changes data, so that its outcome matters without an answer."""
    is_read: bool = False
    """Whether it only reads keys, so that it goes to the preferred endpoints first."""
    needs_majority: bool = True
    """Whether a node needs other nodes to answer."""
    operation: str = ""
    """Its field in `kv_pb2.Operation`; empty if it can't be part of a batch."""
    needs_revisions: bool = False
    """Whether it needs a cluster with revisions. Its responses name neither the members nor the leader."""
    is_etcds: bool = False
    """Whether it belongs to etcd's API."""
    is_harmless: Callable[[RequestT], bool] | None = None
    """Returns whether a write can be sent twice without a request id; None if it never can."""
    names_cluster: bool = True
    """Whether only the client's cluster may serve it. False for requests that come before the choice of one."""
    metadata: tuple[tuple[bytes, bytes], ...] = ()
    """Metadata of each call."""


def path_of(file: FileDescriptor, service: str, method: str) -> str:
    """Return the path of a method on the wire."""
    descriptor = file.services_by_name[service].methods_by_name[method]
    return f"/{descriptor.containing_service.full_name}/{descriptor.name}"


GET: Final = Method(
    path_of(kv_pb2.DESCRIPTOR, "KvService", "Get"), "get", kv_pb2.GetReq, kv_pb2.GetReply, is_read=True, operation="get"
)
SERIALIZABLE_GET: Final = replace(GET, needs_majority=False)
PUT: Final = Method(
    path_of(kv_pb2.DESCRIPTOR, "KvService", "Put"),
    "put",
    kv_pb2.PutReq,
    kv_pb2.PutReply,
    is_write=True,
    operation="put",
)
LONG_PUT: Final = replace(PUT, operation="")
"""A put whose value exceeds `MAX_BATCH_BYTES`."""
DELETE: Final = Method(
    path_of(kv_pb2.DESCRIPTOR, "KvService", "Delete"),
    "delete",
    kv_pb2.DeleteReq,
    kv_pb2.DeleteReply,
    is_write=True,
    operation="delete",
)
BATCH: Final = Method(path_of(kv_pb2.DESCRIPTOR, "KvService", "Batch"), "batch", kv_pb2.BatchReq, kv_pb2.BatchReply)
CHANGE_CONFIG: Final = Method(
    path_of(raft_pb2.DESCRIPTOR, "RaftService", "ChangeConfig"),
    "membership change",
    raft_pb2.ConfChange,
    raft_pb2.ChangeReply,
    is_write=True,
)
NODE_STATUS: Final = Method(
    path_of(raft_pb2.DESCRIPTOR, "RaftService", "NodeStatus"),
    "status request",
    common_pb2.Null,
    raft_pb2.NodeStatusReply,
    needs_majority=False,
)
PROBE: Final = replace(NODE_STATUS, names_cluster=False)
"""Finds out which cluster an endpoint belongs to."""
STATUS_WITH_CONNECTIONS: Final = replace(NODE_STATUS, metadata=((b"meteora-connections", b"true"),))
"""Also asks which members the node is connected to."""
MEMBERS_TO_CHANGE: Final = replace(NODE_STATUS, name=CHANGE_CONFIG.name, needs_majority=True)
"""The first request of a membership change. Its errors name the change, of which it is a part."""

TRANSFER_LEADERSHIP: Final = Method(
    path_of(raft_pb2.DESCRIPTOR, "RaftService", "TransferLeadership"),
    "leadership transfer",
    raft_pb2.TransferReq,
    raft_pb2.ChangeReply,
    is_write=True,
)

BACKUP: Final = Method(
    path_of(maintenance_pb2.DESCRIPTOR, "MaintenanceService", "Backup"),
    "backup",
    maintenance_pb2.BackupReq,
    maintenance_pb2.BackupPart,
    is_read=True,
)
EXPORT: Final = Method(
    path_of(maintenance_pb2.DESCRIPTOR, "MaintenanceService", "Export"),
    "export",
    maintenance_pb2.ExportReq,
    maintenance_pb2.ExportPart,
    is_read=True,
)
USAGE: Final = Method(
    path_of(inspection_pb2.DESCRIPTOR, "InspectionService", "Usage"),
    "usage scan",
    inspection_pb2.UsageReq,
    inspection_pb2.UsageReply,
    is_read=True,
)
TOP: Final = Method(
    path_of(inspection_pb2.DESCRIPTOR, "InspectionService", "Top"),
    "activity sample",
    inspection_pb2.TopReq,
    inspection_pb2.TopReply,
)


def _auth_method(
    name: str, words: str, request_type: type[RequestT], reply_type: type[ReplyT], *, is_write: bool = False
) -> Method[RequestT, ReplyT]:
    path = path_of(auth_pb2.DESCRIPTOR, "AuthService", name)
    return Method(path, words, request_type, reply_type, is_write=is_write)


AUTHENTICATE: Final = replace(
    _auth_method("Authenticate", "login", auth_pb2.AuthenticateReq, auth_pb2.AuthenticateReply), names_cluster=False
)
AUTH_STATUS: Final = replace(
    _auth_method("AuthStatus", "status request", common_pb2.Null, auth_pb2.AuthStatusReply), names_cluster=False
)
"""Served without a login, which the choice of a cluster would need."""
AUTH_ENABLE: Final = _auth_method(
    "AuthEnable", "request to enable auth", common_pb2.Null, auth_pb2.AuthReply, is_write=True
)
AUTH_DISABLE: Final = _auth_method(
    "AuthDisable", "request to disable auth", common_pb2.Null, auth_pb2.AuthReply, is_write=True
)
USER_ADD: Final = _auth_method("UserAdd", "user change", auth_pb2.UserAddReq, auth_pb2.AuthReply, is_write=True)
USER_GET: Final = _auth_method("UserGet", "user lookup", auth_pb2.UserReq, auth_pb2.UserGetReply)
USER_LIST: Final = _auth_method("UserList", "user listing", common_pb2.Null, auth_pb2.NamesReply)
USER_DELETE: Final = _auth_method("UserDelete", "user change", auth_pb2.UserReq, auth_pb2.AuthReply, is_write=True)
USER_CHANGE_PASSWORD: Final = _auth_method(
    "UserChangePassword", "password change", auth_pb2.UserAddReq, auth_pb2.AuthReply, is_write=True
)
USER_GRANT_ROLE: Final = _auth_method(
    "UserGrantRole", "user change", auth_pb2.UserRoleReq, auth_pb2.AuthReply, is_write=True
)
USER_REVOKE_ROLE: Final = _auth_method(
    "UserRevokeRole", "user change", auth_pb2.UserRoleReq, auth_pb2.AuthReply, is_write=True
)
ROLE_ADD: Final = _auth_method("RoleAdd", "role change", auth_pb2.RoleReq, auth_pb2.AuthReply, is_write=True)
ROLE_GET: Final = _auth_method("RoleGet", "role lookup", auth_pb2.RoleReq, auth_pb2.RoleGetReply)
ROLE_LIST: Final = _auth_method("RoleList", "role listing", common_pb2.Null, auth_pb2.NamesReply)
ROLE_DELETE: Final = _auth_method("RoleDelete", "role change", auth_pb2.RoleReq, auth_pb2.AuthReply, is_write=True)
ROLE_GRANT_PERMISSION: Final = _auth_method(
    "RoleGrantPermission", "role change", auth_pb2.RolePermissionReq, auth_pb2.AuthReply, is_write=True
)
ROLE_REVOKE_PERMISSION: Final = _auth_method(
    "RoleRevokePermission", "role change", auth_pb2.RolePermissionReq, auth_pb2.AuthReply, is_write=True
)
