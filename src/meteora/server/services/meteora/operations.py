"""Checks and queues the admitted gets, puts and deletes of Meteora's API, single or batched.

Rule: a `may_` function returns False if the client must be redirected to the leader.
"""

import asyncio
from collections.abc import Iterable
from functools import partial
from typing import Any, Final

from meteora.errors import InvalidRequest, NotApplied
from meteora.node.node import Node
from meteora.node.requests.keyspace_changes import Written
from meteora.pb import kv_pb2
from meteora.server.requests.request import Request
from meteora.server.services.fields import Fields, NonCanonical, parsed
from meteora.state.command import CommandKind, named
from meteora.state.kept_results import MAX_RESULTS_PER_CLIENT, read_revisions
from meteora.state.users import Access

KEPT_REVISIONS: Final = MAX_RESULTS_PER_CLIENT // 2
"""Size of the window of a client's sequence numbers in which requested revisions are stored for retries.

The window starts at the client's oldest unfinished write. It protects that write's result from eviction.
"""

# The numbers of the fields of a `PutReq` and a `DeleteReq`.
_KEY: Final = 1
_PUT_VALUE: Final = 2
_PUT_REQUEST_ID: Final = 3
_PUT_TELL_REVISION: Final = 4
_DELETE_REQUEST_ID: Final = 2
_DELETE_TELL_REVISION: Final = 3


class WrongLeader(NotApplied):
    """The error recorded for a write that is redirected with WRONG_LEADER."""


def may_get(request: Request, key: bytes, serializable: bool) -> bool:
    """Return whether this node serves a read. Raises the errors of `Request.reads_here` and `ensure_may`."""
    is_here = request.reads_here(serializable)
    request.ensure_may(Access.READ, key)
    return is_here


def queue_get(node: Node, request: Request, key: bytes, serializable: bool) -> asyncio.Future[bytes | None]:
    """Queue the read of a value. The caller must call `ensure_may_read` before it sends the value."""
    deadline, client = request.deadline, request.client
    return node.stale_reads.queue(key, deadline, client) if serializable else node.get(key, deadline, client)


def ensure_may_read(request: Request, key: bytes) -> None:
    """Recheck read permission: entries applied while the read waited may have revoked it."""
    if request.have_users_changed:
        request.ensure_may(Access.READ, key)


class Write:
    """A `PutReq` or a `DeleteReq`."""

    __slots__ = ("is_put", "key", "request_id", "returns_revision", "value")

    def __init__(self, is_put: bool) -> None:
        self.is_put = is_put
        self.key = self.value = b""
        self.request_id: tuple[int, int, int, bool] | None = None
        self.returns_revision = False

    @property
    def is_retry(self) -> bool:
        """Whether the client may have sent this write before."""
        return self.request_id is not None and self.request_id[3]


def write_of(message: Any, is_put: bool) -> Write:
    """Convert a batch's decoded `PutReq` or `DeleteReq` to a `Write`."""
    write = Write(is_put)
    write.key, write.returns_revision = message.key, message.tell_revision
    if is_put:
        write.value = message.value
    if message.HasField("request_id"):
        given = message.request_id
        write.request_id = given.client_id, given.sequence, given.first_outstanding, given.retry
    return write


def put_of(message: bytes) -> Write:
    """Parse an encoded `PutReq`. Raises protobuf's `DecodeError`."""
    return parsed(message, lambda fields: _write(fields, True), kv_pb2.PutReq)


def delete_of(message: bytes) -> Write:
    """Parse an encoded `DeleteReq`. Raises protobuf's `DecodeError`."""
    return parsed(message, lambda fields: _write(fields, False), kv_pb2.DeleteReq)


def _write(fields: Fields, is_put: bool) -> Write:
    write = Write(is_put)
    while field := fields.next():
        fields.once(field)
        if field == _KEY:
            write.key = fields.text()
        elif field == _PUT_VALUE and is_put:
            write.value = fields.text()
        elif field == (_PUT_REQUEST_ID if is_put else _DELETE_REQUEST_ID):
            write.request_id = _request_id(fields.message())
        elif field == (_PUT_TELL_REVISION if is_put else _DELETE_TELL_REVISION):
            write.returns_revision = fields.unsigned() != 0
        else:
            raise NonCanonical
    return write


def _request_id(fields: Fields) -> tuple[int, int, int, bool]:
    numbers = [0] * 5
    while field := fields.next():
        if field >= len(numbers):
            raise NonCanonical
        numbers[field] = fields.unsigned()
    _, client_id, sequence, first_outstanding, retry = numbers
    return client_id, sequence, first_outstanding, retry != 0


def note_write(request: Request, write: Write) -> None:
    """Note a write in the record of its request. Raises `InvalidRequest` for a malformed request id."""
    request.verb, request.subject = "put" if write.is_put else "delete", write.key
    if write.request_id is not None and not (write.request_id[0] and write.request_id[1]):
        raise InvalidRequest("a request_id needs a nonzero client_id and sequence")


def may_write(request: Request, write: Write) -> bool:
    """Check a write's permission and size, and return whether this node serves it. Raises `RequestError`."""
    is_here = request.writes_here(write.is_retry)
    request.ensure_may(Access.WRITE, write.key)
    request.ensure_fits(write.value)
    request.size_bytes = len(write.key) + len(write.value)
    if not is_here:
        request.error = WrongLeader()
    return is_here


def queue_write(node: Node, request: Request, write: Write) -> Written:
    """Queue a put or delete, with the client's request id if any. Raises the errors of `Node.write`."""
    key, value, deadline, client = write.key, write.value, request.deadline, request.client
    if write.request_id is not None:
        kind = CommandKind.PUT if write.is_put else CommandKind.DELETE
        _, sequence, first_outstanding, _ = write.request_id
        keeps_result = write.returns_revision and sequence - first_outstanding < KEPT_REVISIONS and node.revision > 0
        return node.write(named(kind, write.request_id, key, value, None, keeps_result=keeps_result), deadline, client)
    return node.put(key, value, deadline, client) if write.is_put else node.delete(key, deadline, client)


async def kept_revisions(node: Node, request: Request, writes: Iterable[Write]) -> list[int]:
    """Look up the revisions of applied writes that returned no result; 0 if unknown.

    Raises the errors of `Node.report`.
    """
    names = [(0, 0) if each.request_id is None else (each.request_id[0], each.request_id[1]) for each in writes]
    if not node.revision:
        return [0] * len(names)
    return await node.report(partial(read_revisions, names=names), request.deadline, request.client)
