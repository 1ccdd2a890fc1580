"""`etcdserverpb.Watch`: streams of key changes.

This module translates messages and checks permissions. `meteora.node.watch.watches` decides which watch gets which
event, and in which order.

Responses are assembled from encoded fields, so that watches with the same keys and options can share the encoded
events. Protobuf allows a message's fields in any order.
"""

import asyncio
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from typing import Any, Final

from meteora.errors import RequestError, Unauthenticated
from meteora.features import LEVEL_OF_REVISIONS
from meteora.node.node import Node
from meteora.node.watch.stream import Compacted, Ending, Events, Progress, Watch, WatchStream
from meteora.pb.etcd import rpc_pb2
from meteora.rpc.host import Call, Messages, Parts
from meteora.server.requests.conversation import Conversation
from meteora.server.requests.etcd_errors import EtcdError, Reason, go_error_text
from meteora.server.requests.request import Request
from meteora.server.requests.stream_permissions import StreamPermissions
from meteora.server.services.etcd.answers import encode_event
from meteora.server.services.etcd.headers import Headers
from meteora.server.services.etcd.long_events import LargeEvents
from meteora.state.keyspace.events import Selection, split_events
from meteora.state.keyspace.pairs import varint
from meteora.state.keyspace.transaction import FROM_KEY
from meteora.state.users import Access

FRAGMENT_BYTES: Final = (2 << 20) - 128
"""Target bytes of events per fragment: 2 MiB minus space for the header. A larger event gets its own fragment."""

LONG_BYTES: Final = 1 << 20
"""Bytes above which events count as large: they are sent from shared buffers, or in fragments on request."""

AT_ONCE_BYTES: Final = 256 << 10
"""Bytes at which a batch of responses is closed, so that flow control can apply."""

NO_WATCH: Final = -1
"""The watch id in a response that concerns no watch, or the whole stream."""

# Fields of a response. `_CREATED` includes its value.
_WATCH_ID: Final = b"\x10"
_CREATED: Final = b"\x18\x01"

_DUPLICATE_ID: Final = "mvcc: duplicate watch ID provided on the WatchStream"
_EMPTY_RANGE: Final = "mvcc: watcher range is empty"


class WatchService:
    """Serves the watches of one node."""

    def __init__(self, node: Node, cluster_id: int) -> None:
        self.node = node
        self.headers = Headers(node, cluster_id)
        self.long_events = LargeEvents()
        self.watchers: dict[WatchStream, Request] = {}
        """The open streams, with their calls."""

    def Watch(self, call: Call, request: Request) -> Conversation:  # noqa: N802  the name in the proto
        """Return the handler of a new stream, which creates and cancels watches and sends their events."""
        return _Client(self, call, request)


def _fields(**fields: Any) -> bytes:
    """Return the fields of a response, encoded."""
    return rpc_pb2.WatchResponse(**fields).SerializeToString()


class _Refused(Exception):
    """A watch can't be created. The text is etcd's."""


class _ClientWatch:
    """A watch with its client-visible id and options."""

    __slots__ = ("accepts_fragments", "encoded_id", "watch", "watch_id")

    def __init__(self, watch: Watch, watch_id: int, accepts_fragments: bool) -> None:
        self.watch = watch
        self.watch_id = watch_id
        self.encoded_id = _WATCH_ID + varint(watch_id % 2**64) if watch_id else b""
        self.accepts_fragments = accepts_fragments


class _Client(Conversation):
    """The stream of one client."""

    def __init__(self, service: WatchService, call: Call, request: Request) -> None:
        Conversation.__init__(self, request)
        self._service = service
        self._call = call
        self._headers = service.headers
        self._permissions: StreamPermissions
        self.stream: WatchStream
        self._known: dict[int, _ClientWatch] = {}
        self._known_by_watch: dict[Watch, _ClientWatch] = {}
        self._next_id = 0
        self._unsent: Iterator[bytes | Parts | Messages] | None = None
        """The remaining responses of the last dequeued item."""
        self._large_item: Events | None = None
        self._confirming: asyncio.Task[None] | None = None
        """Task that brings the auth state up to date before it handles a create request that would be denied.

        Later requests wait for it.
        """

    async def begin(self) -> None:
        """Identify the caller and open a watch stream on the node."""
        node, request = self._service.node, self.request
        node.feature_level.ensure(LEVEL_OF_REVISIONS)
        # An unauthenticated caller gets an error for each create request, not for the stream.
        with suppress(Unauthenticated):
            await request.identify()
        self._permissions = request.permissions()
        self.stream = node.watches.open(needs_leader=request.wants_leader)
        self.stream.on_item = self.wake
        self._service.watchers[self.stream] = request

    def end(self) -> None:
        """Cancel all watches and close the stream."""
        del self._service.watchers[self.stream]
        if self._confirming is not None:
            self._confirming.cancel()
        self._drop_item()
        self.stream.close()

    def _response(self, revision: int, **fields: Any) -> bytes:
        return self._headers.cached(revision) + _fields(**fields)

    # Requests

    def is_full(self) -> bool:
        """Return whether too many responses are queued or a create is pending. Clients match responses by order."""
        return self.stream.is_full or self._confirming is not None

    def take(self, message: Any) -> None:
        """Handle a create, cancel or progress request. The stream stays open after the client's last request."""
        match None if message is None else message.WhichOneof("request_union"):
            case "create_request" if self._lacks_permission(message.create_request):
                self._confirming = asyncio.create_task(self._confirm_and_create(message.create_request))
            case "create_request":
                self._create(message.create_request)
            case "cancel_request":
                self._cancel(message.cancel_request.watch_id)
            case "progress_request":
                self.stream.ask_progress()

    def _lacks_permission(self, request: rpc_pb2.WatchCreateRequest) -> bool:
        caller = self.request.caller()
        return bool(caller.user) and not caller.may(Access.READ, request.key or b"\x00", request.range_end)

    async def _confirm_and_create(self, request: rpc_pb2.WatchCreateRequest) -> None:
        with suppress(RequestError):
            await self._service.node.rights.confirm(self.request.next_deadline(), self.request.client)
        self._confirming = None
        self._create(request)

    def _create(self, request: rpc_pb2.WatchCreateRequest) -> None:
        self.request.count_message(request.key)
        try:
            watch = self._begin(request)
        except RequestError as error:
            self._refuse(go_error_text(self.request.metadata, error))
        except _Refused as refusal:
            self._refuse(str(refusal))
        else:
            watch_id = request.watch_id or self._free_id()
            known = _ClientWatch(watch, watch_id, request.fragment)
            self._known[watch_id] = self._known_by_watch[watch] = known
            # etcd3 for Node.js also resumes after this header's revision. Revision 1 has no events.
            revision = min(self.stream.revision, max(watch.next_revision - 1, 1))
            self.stream.answer(self._headers.cached(revision) + known.encoded_id + _CREATED)

    def _refuse(self, reason: str) -> None:
        fields = {"watch_id": NO_WATCH, "created": True, "canceled": True, "cancel_reason": reason}
        self.stream.answer(self._response(self._shown_revision(), **fields))

    def _shown_revision(self) -> int:
        """Return the stream's revision, or 0 if auth is enabled and the caller is not logged in."""
        return self.stream.revision if self._permissions.is_logged_in() else 0

    def _begin(self, request: rpc_pb2.WatchCreateRequest) -> Watch:
        """Create a watch. Raises `_Refused` or a `RequestError`."""
        key, end = request.key or b"\x00", request.range_end
        self.request.ensure_may(Access.READ, key, end)
        if end not in (b"", FROM_KEY) and end <= key:
            raise _Refused(_EMPTY_RANGE)
        if request.watch_id and request.watch_id in self._known:
            raise _Refused(_DUPLICATE_ID)
        if request.start_revision < 0:
            raise _Refused(Reason.COMPACTED.text)
        selection = Selection(
            encode_event,
            key,
            end,
            has_puts=rpc_pb2.WatchCreateRequest.NOPUT not in request.filters,
            has_deletes=rpc_pb2.WatchCreateRequest.NODELETE not in request.filters,
            has_previous=request.prev_kv,
        )
        return self.stream.watch(selection, request.start_revision, notifies=request.progress_notify)

    def _free_id(self) -> int:
        while self._next_id in self._known:
            self._next_id += 1
        self._next_id += 1
        return self._next_id - 1

    def _cancel(self, watch_id: int) -> None:
        if watch_id in self._known:
            self._forget(watch_id)
            self.stream.answer(self._response(self.stream.revision, watch_id=watch_id, canceled=True))

    def _forget(self, watch_id: int) -> None:
        watch = self._known.pop(watch_id).watch
        del self._known_by_watch[watch]
        self.stream.cancel(watch)

    # Responses

    def respond(self) -> bytes | Parts | Messages | None:
        """Return the next response, or None if none is ready. Raises the error that ends the stream."""
        while True:
            if self._unsent is not None and (response := next(self._unsent, None)) is not None:
                return response
            self._drop_item()
            item = self.stream.poll()
            if item is None:
                return None
            if isinstance(item, Ending):
                raise EtcdError(Reason.NO_LEADER if item is Ending.NO_LEADER else Reason.STOPPED)
            self._unsent = self._responses(item)

    def _responses(self, item: bytes | Events | Progress | Compacted) -> Iterator[bytes | Parts | Messages]:
        if isinstance(item, Events) and item.size_bytes > LONG_BYTES:
            self._large_item = item
            self._service.long_events.begin(item, self._call)
        # Dequeue the backlog first, so that the permission check covers all of it.
        items = self.stream.with_backlog(item) if isinstance(item, Events) else [item]
        if self._permissions.has_changed():
            yield from self._cancel_unauthorized()
        for each in items:
            yield from self._translated(each)

    def _drop_item(self) -> None:
        if self._large_item is not None:
            self._service.long_events.end(self._large_item, self._call)
        self._unsent = self._large_item = None

    def _cancel_unauthorized(self) -> list[bytes]:
        """Cancel the watches on keys that the caller may no longer read, and return the cancel responses."""
        refusals = []
        for watch_id, known in list(self._known.items()):
            try:
                self._permissions.ensure_may(Access.READ, known.watch.selection.key, known.watch.selection.end)
            except RequestError as error:
                reason = go_error_text(self.request.metadata, error)
                self._forget(watch_id)
                fields = {"watch_id": watch_id, "canceled": True, "cancel_reason": reason}
                refusals.append(self._response(self._shown_revision(), **fields))
        return refusals

    def _translated(self, item: bytes | Events | Progress | Compacted) -> Iterable[bytes | Parts | Messages]:
        if isinstance(item, bytes):
            return (item,)
        if isinstance(item, Events):
            return self._of_events(item)
        if item.watch is None:
            # The progress of a whole stream names no key, but it needs a login.
            self._permissions.caller()
            return (self._response(item[1], watch_id=NO_WATCH),)
        known = self._known_by_watch.get(item.watch)
        if known is None:
            # The watch has already been cancelled.
            return ()
        if isinstance(item, Progress):
            return (self._response(item.revision, watch_id=known.watch_id),)
        self._forget(known.watch_id)
        fields = {"watch_id": known.watch_id, "canceled": True, "compact_revision": item.compacted_revision}
        return (self._response(0, **fields),)

    def _of_events(self, item: Events) -> Iterator[bytes | Parts | Messages]:
        by_watch = self._known_by_watch
        known = [by_watch[watch] for watch in item.watches if watch in by_watch]
        messages: list[bytes] = []
        size_bytes = 0
        for revision, events in item.responses:
            header = self._headers.cached(revision)
            if item.size_bytes > LONG_BYTES:
                for each in known:
                    yield from _large_responses(
                        header + each.encoded_id, events, accepts_fragments=each.accepts_fragments
                    )
                continue
            shared = b"".join([header, *events])
            for each in known:
                messages.append(each.encoded_id + shared)
                size_bytes += len(shared)
                if size_bytes >= AT_ONCE_BYTES:
                    yield Messages(messages)
                    messages, size_bytes = [], 0
        if messages:
            yield Messages(messages)


def _large_responses(beginning: bytes, events: Sequence[bytes], *, accepts_fragments: bool) -> Iterator[bytes | Parts]:
    """Yield one watch's responses for large events.

    All fragments carry the header of the whole response, because etcd's Go client keeps the first fragment's header.
    """
    if not accepts_fragments:
        yield Parts((beginning, *events))
        return
    *parts, last = split_events(events, FRAGMENT_BYTES)
    for part in parts:
        yield beginning + _fields(fragment=True) + b"".join(part)
    yield beginning + b"".join(last)
