"""Get, put and delete of Meteora's API, alone or in a batch: each is checked and queued here.

Each function returns the future of the node's result, or None if the client has to ask the leader itself. Each raises
as `Request.admit_write` and `Node.write`, or their twins for reads.
"""

import asyncio

from meteora.errors import InvalidRequest, NotApplied
from meteora.node.node import Node
from meteora.node.requests.keyspace_changes import Written
from meteora.pb import kv_pb2
from meteora.server.requests.request import Request
from meteora.state.command import CommandKind, named
from meteora.state.users import Access


class WrongLeader(NotApplied):
    """The error in the record of a write that is answered with WRONG_LEADER."""


def queue_get(node: Node, request: Request, key: bytes, serializable: bool) -> asyncio.Future[bytes | None] | None:
    """Read a value. Call `ensure_may_read` before the caller sees it."""
    request.verb, request.subject = "get", key
    is_here = request.admit_read(serializable)
    request.ensure_may(Access.READ, key)
    if not is_here:
        return None
    return node.stale_reads.queue(key, request.deadline) if serializable else node.get(key, request.deadline)


def ensure_may_read(request: Request, key: bytes) -> None:
    """Check a read again: the entries that the node has applied for it may have revoked the permission."""
    if request.have_users_changed:
        request.ensure_may(Access.READ, key)


def queue_write(node: Node, request: Request, write: kv_pb2.PutReq | kv_pb2.DeleteReq) -> Written | None:
    """Set or remove a key, under the client's request id if it gives one."""
    key, value, kind = write.key, b"", CommandKind.DELETE
    request.verb, request.subject = "delete", key
    if isinstance(write, kv_pb2.PutReq):
        value, kind, request.verb = write.value, CommandKind.PUT, "put"
    request_id = _request_id(write.request_id) if write.HasField("request_id") else None
    is_here = request.admit_write(request_id is not None and request_id[3])
    request.ensure_may(Access.WRITE, key)
    request.ensure_fits(value)
    request.size_bytes = len(key) + len(value)
    if not is_here:
        request.error = WrongLeader()
        return None
    if request_id is not None:
        return node.write(named(kind, request_id, key, value, None), request.deadline)
    return node.put(key, value, request.deadline) if kind is CommandKind.PUT else node.delete(key, request.deadline)


def _request_id(given: kv_pb2.RequestId) -> tuple[int, int, int, bool]:
    client_id, sequence = given.client_id, given.sequence
    if not client_id or not sequence:
        raise InvalidRequest("a request_id has a client_id and a sequence that are not 0")
    return client_id, sequence, given.first_outstanding, given.retry
