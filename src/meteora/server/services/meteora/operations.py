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
from meteora.server.services.fields import Fields, Unusual, parsed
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


class Write:
    """A `PutReq` or a `DeleteReq`."""

    __slots__ = ("is_put", "key", "request_id", "tells_revision", "value")

    def __init__(self, is_put: bool) -> None:
        self.is_put = is_put
        self.key = self.value = b""
        self.request_id: tuple[int, int, int, bool] | None = None
        self.tells_revision = False


def write_of(message: kv_pb2.PutReq | kv_pb2.DeleteReq) -> Write:
    """Return a write that protobuf has read already, as a part of a batch."""
    write = Write(isinstance(message, kv_pb2.PutReq))
    write.key, write.tells_revision = message.key, message.tell_revision
    if isinstance(message, kv_pb2.PutReq):
        write.value = message.value
    if message.HasField("request_id"):
        given = message.request_id
        write.request_id = given.client_id, given.sequence, given.first_outstanding, given.retry
    return write


def _write(fields: Fields, is_put: bool) -> Write:
    write = Write(is_put)
    while field := fields.next():
        fields.once(field)
        if field == 1:
            write.key = fields.text()
        elif field == 2 and is_put:
            write.value = fields.text()
        elif field == (3 if is_put else 2):
            write.request_id = _request_id(fields.message())
        elif field == (4 if is_put else 3):
            write.tells_revision = fields.unsigned() != 0
        else:
            raise Unusual
    return write


def _request_id(fields: Fields) -> tuple[int, int, int, bool]:
    numbers = [0] * 5
    while field := fields.next():
        if field >= len(numbers):
            raise Unusual
        numbers[field] = fields.unsigned()
    return numbers[1], numbers[2], numbers[3], numbers[4] != 0


def put_of(message: bytes) -> Write:
    """Return an encoded `PutReq`. Raises protobuf's `DecodeError`."""
    return parsed(message, _put, kv_pb2.PutReq)


def delete_of(message: bytes) -> Write:
    """Return an encoded `DeleteReq`. Raises protobuf's `DecodeError`."""
    return parsed(message, _delete, kv_pb2.DeleteReq)


def _put(fields: Fields) -> Write:
    return _write(fields, True)


def _delete(fields: Fields) -> Write:
    return _write(fields, False)


def queue_write(node: Node, request: Request, write: Write) -> Written | None:
    """Set or remove a key, under the client's request id if it gives one."""
    key, value, request_id = write.key, write.value, write.request_id
    request.verb, request.subject = "put" if write.is_put else "delete", key
    if request_id is not None and not (request_id[0] and request_id[1]):
        raise InvalidRequest("a request_id has a client_id and a sequence that are not 0")
    is_here = request.admit_write(request_id is not None and request_id[3])
    request.ensure_may(Access.WRITE, key)
    request.ensure_fits(value)
    request.size_bytes = len(key) + len(value)
    if not is_here:
        request.error = WrongLeader()
        return None
    if request_id is not None:
        kind = CommandKind.PUT if write.is_put else CommandKind.DELETE
        return node.write(named(kind, request_id, key, value, None), request.deadline)
    return node.put(key, value, request.deadline) if write.is_put else node.delete(key, request.deadline)
