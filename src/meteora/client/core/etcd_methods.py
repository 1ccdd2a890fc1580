"""The methods that need revisions: most are those of etcd's API, for ranges, watches and leases."""

from dataclasses import replace
from typing import Final, TypeVar

from google.protobuf.descriptor import FileDescriptor

from meteora.client.core.methods import MemberReply, Method, ReplyT, RequestT, path_of
from meteora.pb import history_pb2, maintenance_pb2
from meteora.pb.etcd import copy_pb2, round_pb2, rpc_pb2

EtcdResponse = (
    rpc_pb2.RangeResponse
    | rpc_pb2.TxnResponse
    | rpc_pb2.DeleteRangeResponse
    | rpc_pb2.CompactionResponse
    | rpc_pb2.LeaseGrantResponse
    | rpc_pb2.LeaseRevokeResponse
    | rpc_pb2.LeaseKeepAliveResponse
    | rpc_pb2.LeaseTimeToLiveResponse
    | rpc_pb2.LeaseLeasesResponse
)
"""Responses to single requests. The header of each has the node's term."""

PlainReply = (
    history_pb2.HistoryReply
    | history_pb2.PlanUndoReply
    | history_pb2.UndoReply
    | maintenance_pb2.RevisionTimesReply
    | round_pb2.EnterReply
    | round_pb2.LeaveReply
)
"""Replies that tell nothing about the cluster."""

Answer = MemberReply | EtcdResponse | PlainReply
AnswerT = TypeVar("AnswerT", bound=Answer)


_KV, _AUTH, _WATCH, _LEASE = ((rpc_pb2.DESCRIPTOR, name) for name in ("KV", "Auth", "Watch", "Lease"))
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
) -> Method[RequestT, ReplyT]:
    path = path_of(*service, method)
    return Method(path, name, request, response, is_write=is_write, needs_revisions=True)


RANGE: Final = replace(_method(_KV, "Range", "read", rpc_pb2.RangeRequest, rpc_pb2.RangeResponse), is_read=True)
TRANSACTION: Final = _method(_KV, "Txn", "transaction", rpc_pb2.TxnRequest, rpc_pb2.TxnResponse, is_write=True)
READ_TRANSACTION: Final = replace(TRANSACTION, name="read", is_write=False, is_read=True)
"""A transaction that changes nothing."""
DELETE_RANGE: Final = _method(
    _KV, "DeleteRange", "delete", rpc_pb2.DeleteRangeRequest, rpc_pb2.DeleteRangeResponse, is_write=True
)
COMPACT: Final = _method(
    _KV, "Compact", "compaction", rpc_pb2.CompactionRequest, rpc_pb2.CompactionResponse, is_write=True
)
ETCD_AUTHENTICATE: Final = _method(
    _AUTH, "Authenticate", "login", rpc_pb2.AuthenticateRequest, rpc_pb2.AuthenticateResponse
)
WATCH: Final = _method(_WATCH, "Watch", "watch", rpc_pb2.WatchRequest, rpc_pb2.WatchResponse)
LEASE_GRANT: Final = _method(
    _LEASE, "LeaseGrant", "grant of a lease", rpc_pb2.LeaseGrantRequest, rpc_pb2.LeaseGrantResponse
)
"""Not a write: if the answer is lost, so is the lease, and it ends unused."""
LEASE_REVOKE: Final = _method(
    _LEASE, "LeaseRevoke", "end of a lease", rpc_pb2.LeaseRevokeRequest, rpc_pb2.LeaseRevokeResponse, is_write=True
)
LEASE_KEEP_ALIVE: Final = _method(
    _LEASE, "LeaseKeepAlive", "renewal of a lease", rpc_pb2.LeaseKeepAliveRequest, rpc_pb2.LeaseKeepAliveResponse
)
"""One request on a stream of its own, so it has one response."""
LEASE_TIME_TO_LIVE: Final = _method(
    _LEASE, "LeaseTimeToLive", "look at a lease", rpc_pb2.LeaseTimeToLiveRequest, rpc_pb2.LeaseTimeToLiveResponse
)
LEASES: Final = _method(
    _LEASE, "LeaseLeases", "look at the leases", rpc_pb2.LeaseLeasesRequest, rpc_pb2.LeaseLeasesResponse
)


HISTORY: Final = replace(
    _method(_HISTORY, "History", "read of the history", history_pb2.HistoryReq, history_pb2.HistoryReply), is_read=True
)
PLAN_UNDO: Final = _method(_HISTORY, "PlanUndo", "undo", history_pb2.UndoReq, history_pb2.PlanUndoReply)
UNDO: Final = _method(_HISTORY, "Undo", "undo", history_pb2.UndoReq, history_pb2.UndoReply, is_write=True)
REVISION_TIMES: Final = Method(
    path_of(maintenance_pb2.DESCRIPTOR, "MaintenanceService", "RevisionTimes"),
    "search for a time",
    maintenance_pb2.RevisionTimesReq,
    maintenance_pb2.RevisionTimesReply,
    needs_revisions=True,
)


ENTER_ROUND: Final = _method(_ROUNDS, "Enter", "wait for a round", round_pb2.EnterReq, round_pb2.EnterReply)
ROUND_TRANSACTION: Final = _method(
    _ROUNDS, "Commit", "transaction", round_pb2.CommitReq, rpc_pb2.TxnResponse, is_write=True
)
LEAVE_ROUND: Final = _method(_ROUNDS, "Leave", "end of a round", round_pb2.Ticket, round_pb2.LeaveReply)
COPY: Final = Method(
    path_of(copy_pb2.DESCRIPTOR, "CopyService", "Copy"),
    "copy",
    copy_pb2.CopyReq,
    copy_pb2.CopyReply,
    is_write=True,
    needs_revisions=True,
)
