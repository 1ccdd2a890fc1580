"""RPC methods that require revisions. Most belong to etcd's API for ranges, watches and leases."""

from collections.abc import Callable
from dataclasses import replace
from typing import Final, TypeVar

from google.protobuf.descriptor import FileDescriptor

from meteora.client.core.methods import MemberReply, Method, ReplyT, RequestT, path_of
from meteora.pb import history_pb2, maintenance_pb2
from meteora.pb.etcd import copy_pb2, round_pb2, rpc_pb2

EtcdResponse = (
    rpc_pb2.RangeResponse
    | rpc_pb2.AuthenticateResponse
    | rpc_pb2.TxnResponse
    | rpc_pb2.DeleteRangeResponse
    | rpc_pb2.CompactionResponse
    | rpc_pb2.LeaseGrantResponse
    | rpc_pb2.LeaseRevokeResponse
    | rpc_pb2.LeaseKeepAliveResponse
    | rpc_pb2.LeaseTimeToLiveResponse
    | rpc_pb2.LeaseLeasesResponse
    | rpc_pb2.MemberListResponse
    | rpc_pb2.StatusResponse
)
"""Responses to single etcd API requests. Each header contains the node's term."""

PlainReply = (
    copy_pb2.CopyReply
    | history_pb2.HistoryReply
    | history_pb2.PlanUndoReply
    | history_pb2.UndoReply
    | maintenance_pb2.RevisionTimesReply
    | round_pb2.EnterReply
    | round_pb2.LeaveReply
)
"""Replies from which the client learns no member list, leader or term."""

Answer = MemberReply | EtcdResponse | PlainReply
AnswerT = TypeVar("AnswerT", bound=Answer)


_KV, _AUTH, _WATCH, _LEASE, _CLUSTER = (
    (rpc_pb2.DESCRIPTOR, name) for name in ("KV", "Auth", "Watch", "Lease", "Cluster")
)
_MAINTENANCE: Final = rpc_pb2.DESCRIPTOR, "Maintenance"
_HISTORY: Final = history_pb2.DESCRIPTOR, "HistoryService"
_ROUNDS: Final = round_pb2.DESCRIPTOR, "RoundService"


def _method(
    service: tuple[FileDescriptor, str],
    method: str,
    name: str,
    request: type[RequestT],
    response: type[ReplyT],
    *,
    is_write: bool = False,
    is_idempotent: Callable[[RequestT], bool] | None = None,
) -> Method[RequestT, ReplyT]:
    path, is_etcds = path_of(*service, method), service[0] is rpc_pb2.DESCRIPTOR
    return Method(
        path, name, request, response, is_write, needs_revisions=True, is_etcds=is_etcds, is_idempotent=is_idempotent
    )


def _invalidates_own_condition(transaction: rpc_pb2.TxnRequest) -> bool:
    """Return whether a transaction's writes are known to make one of its conditions permanently false.

    A condition that a key is absent does not qualify: it holds again if another client deletes the key.
    """
    if not all(each.HasField("request_range") for each in transaction.failure):
        return False
    deleted = {each.request_delete_range.key for each in transaction.success}
    changed = deleted | {each.request_put.key for each in transaction.success}
    return any(
        (each.target == each.MOD and each.mod_revision > 0 and each.key in changed)
        or (each.target == each.CREATE and each.create_revision > 0 and each.key in deleted)
        for each in transaction.compare
        if each.result == each.EQUAL and not each.range_end
    )


RANGE: Final = replace(_method(_KV, "Range", "read", rpc_pb2.RangeRequest, rpc_pb2.RangeResponse), is_read=True)
ETCD_PUT: Final = _method(_KV, "Put", "put", rpc_pb2.PutRequest, rpc_pb2.PutResponse, is_write=True)
TRANSACTION: Final = _method(
    _KV,
    "Txn",
    "transaction",
    rpc_pb2.TxnRequest,
    rpc_pb2.TxnResponse,
    is_write=True,
    is_idempotent=_invalidates_own_condition,
)
READ_TRANSACTION: Final = replace(TRANSACTION, name="read", is_write=False, is_read=True)
"""A read-only transaction."""
DELETE_RANGE: Final = _method(
    _KV, "DeleteRange", "delete", rpc_pb2.DeleteRangeRequest, rpc_pb2.DeleteRangeResponse, is_write=True
)
COMPACT: Final = _method(
    _KV,
    "Compact",
    "compaction",
    rpc_pb2.CompactionRequest,
    rpc_pb2.CompactionResponse,
    is_write=True,
    is_idempotent=lambda _: True,
)
ETCD_AUTHENTICATE: Final = replace(
    _method(_AUTH, "Authenticate", "login", rpc_pb2.AuthenticateRequest, rpc_pb2.AuthenticateResponse),
    sends_cluster_id=False,
)
ETCD_PROBE: Final = replace(
    _method(_CLUSTER, "MemberList", "status request", rpc_pb2.MemberListRequest, rpc_pb2.MemberListResponse),
    sends_cluster_id=False,
)
"""The request that identifies an etcd server's cluster."""
ETCD_STATUS: Final = _method(_MAINTENANCE, "Status", "status request", rpc_pb2.StatusRequest, rpc_pb2.StatusResponse)
ETCD_SNAPSHOT: Final = _method(_MAINTENANCE, "Snapshot", "snapshot", rpc_pb2.SnapshotRequest, rpc_pb2.SnapshotResponse)
WATCH: Final = _method(_WATCH, "Watch", "watch", rpc_pb2.WatchRequest, rpc_pb2.WatchResponse)
LEASE_GRANT: Final = _method(_LEASE, "LeaseGrant", "lease grant", rpc_pb2.LeaseGrantRequest, rpc_pb2.LeaseGrantResponse)
"""A lease grant. It is not treated as a write: if the response is lost, the lease expires unused."""
LEASE_REVOKE: Final = _method(
    _LEASE,
    "LeaseRevoke",
    "lease revocation",
    rpc_pb2.LeaseRevokeRequest,
    rpc_pb2.LeaseRevokeResponse,
    is_write=True,
    is_idempotent=lambda _: True,
)
LEASE_KEEP_ALIVE: Final = _method(
    _LEASE, "LeaseKeepAlive", "lease renewal", rpc_pb2.LeaseKeepAliveRequest, rpc_pb2.LeaseKeepAliveResponse
)
"""A lease renewal. Each request uses its own stream, so the call has one response."""
LEASE_TIME_TO_LIVE: Final = _method(
    _LEASE, "LeaseTimeToLive", "lease lookup", rpc_pb2.LeaseTimeToLiveRequest, rpc_pb2.LeaseTimeToLiveResponse
)
LEASES: Final = _method(_LEASE, "LeaseLeases", "lease listing", rpc_pb2.LeaseLeasesRequest, rpc_pb2.LeaseLeasesResponse)


HISTORY: Final = replace(
    _method(_HISTORY, "History", "history read", history_pb2.HistoryReq, history_pb2.HistoryReply), is_read=True
)
PLAN_UNDO: Final = _method(_HISTORY, "PlanUndo", "undo", history_pb2.UndoReq, history_pb2.PlanUndoReply)
UNDO: Final = _method(_HISTORY, "Undo", "undo", history_pb2.UndoReq, history_pb2.UndoReply, is_write=True)
REVERT: Final = _method(_HISTORY, "Revert", "undo", history_pb2.RevertReq, history_pb2.UndoReply, is_write=True)
REVISION_TIMES: Final = Method(
    path_of(maintenance_pb2.DESCRIPTOR, "MaintenanceService", "RevisionTimes"),
    "timestamp lookup",
    maintenance_pb2.RevisionTimesReq,
    maintenance_pb2.RevisionTimesReply,
    needs_revisions=True,
)


ENTER_ROUND: Final = _method(_ROUNDS, "Enter", "request to enter a round", round_pb2.EnterReq, round_pb2.EnterReply)
ROUND_TRANSACTION: Final = _method(
    _ROUNDS, "Commit", "transaction", round_pb2.CommitReq, rpc_pb2.TxnResponse, is_write=True
)
LEAVE_ROUND: Final = _method(_ROUNDS, "Leave", "request to leave a round", round_pb2.Ticket, round_pb2.LeaveReply)
COPY: Final = Method(
    path_of(copy_pb2.DESCRIPTOR, "CopyService", "Copy"),
    "copy",
    copy_pb2.CopyReq,
    copy_pb2.CopyReply,
    is_write=True,
    needs_revisions=True,
)
