"""Meteora's RPC methods, with their paths and message types. `etcd_methods` defines more methods."""

from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Final, Generic, TypeVar

from google.protobuf.descriptor import FileDescriptor
from google.protobuf.message import Message

from meteora.pb import auth_pb2, common_pb2, inspection_pb2, kv_pb2, maintenance_pb2, raft_pb2

RequestT = TypeVar("RequestT", bound=Message)
ReplyT = TypeVar("ReplyT", bound=Message)

MAX_BATCH_BYTES: Final = 64 * 1024
"""Size limit in bytes for a batch of several operations. At this size, the per-call overhead is small."""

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
"""Replies that also carry the member list and the leader."""


@dataclass(frozen=True, slots=True)
class Method(Generic[RequestT, ReplyT]):
    """An RPC method."""

    path: str
    name: str
    """The name used in error messages."""
    request_type: type[RequestT]
    reply_type: type[ReplyT]
    is_write: bool = False
    """Whether the method is treated as a write, so that a lost response leaves its outcome unknown."""
    is_read: bool = False
    """Whether the method is a read that goes to the preferred endpoints first."""
    needs_quorum: bool = True
    """Whether to treat the method as needing a quorum, in error advice and in etcd's `hasleader` header."""
    operation: str = ""
    """The method's field name in `kv_pb2.Operation`; empty if it can't be batched."""
    needs_revisions: bool = False
    """Whether the method requires revisions. If so, `Attempts.is_answered` reads no members or leader from its
    responses.
    """
    is_etcds: bool = False
    """Whether the method belongs to etcd's API."""
    is_idempotent: Callable[[RequestT], bool] | None = None
    """A predicate for whether a write is safe to retry on etcd, which ignores request ids; None if it never is."""
    sends_cluster_id: bool = True
    """Whether requests carry the selected cluster's id. If False, they don't require cluster selection."""
    metadata: tuple[tuple[bytes, bytes], ...] = ()
    """Extra metadata sent with each call."""


def path_of(file: FileDescriptor, service: str, method: str) -> str:
    """Return the path of a method on the wire."""
    descriptor = file.services_by_name[service].methods_by_name[method]
    return f"/{descriptor.containing_service.full_name}/{descriptor.name}"


GET: Final = Method(
    path_of(kv_pb2.DESCRIPTOR, "KvService", "Get"), "get", kv_pb2.GetReq, kv_pb2.GetReply, is_read=True, operation="get"
)
SERIALIZABLE_GET: Final = replace(GET, needs_quorum=False)
PUT: Final = Method(
    path_of(kv_pb2.DESCRIPTOR, "KvService", "Put"),
    "put",
    kv_pb2.PutReq,
    kv_pb2.PutReply,
    is_write=True,
    operation="put",
)
LARGE_PUT: Final = replace(PUT, operation="")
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
    needs_quorum=False,
)
PROBE: Final = replace(NODE_STATUS, sends_cluster_id=False)
"""A status request without a cluster id, which identifies an endpoint's cluster."""
STATUS_WITH_CONNECTIONS: Final = replace(NODE_STATUS, metadata=((b"meteora-connections", b"true"),))
"""A status request that also returns which members the node is connected to."""
MEMBERS_TO_CHANGE: Final = replace(NODE_STATUS, name=CHANGE_CONFIG.name, needs_quorum=True)
"""The status request that precedes a membership change. Its errors are reported as errors of that change."""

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
    _auth_method("Authenticate", "login", auth_pb2.AuthenticateReq, auth_pb2.AuthenticateReply), sends_cluster_id=False
)
AUTH_STATUS: Final = replace(
    _auth_method("AuthStatus", "status request", common_pb2.Null, auth_pb2.AuthStatusReply), sends_cluster_id=False
)
"""The auth status request. It needs no login, so it skips cluster selection, which would need one."""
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
