"""Watches for asyncio.

Rules:

- A watch tracks the revision up to which it has returned all changes. After a disconnect, it resumes from there,
  possibly on another node. It raises `HistoryGone` if it detects that the next changes were compacted or the cluster
  was replaced. An etcd restore that keeps the cluster id can go undetected.
- An idle watch gets no events, but its revision must not fall behind compaction. It therefore requests progress
  notifications periodically while it is being read.
- etcd before 3.5.8 can report progress ahead of the events, so the watch ignores its notifications. The watch detects
  these releases because they also respond to a progress request sent before the watch is created.
"""

import asyncio
from abc import abstractmethod
from collections import deque
from collections.abc import AsyncIterator, Callable, Sequence
from typing import Final, Self

from meteora.client.aio.calls import AsyncCalls
from meteora.client.aio.streams import open_stream
from meteora.client.core.arguments import as_bytes, checked_wait
from meteora.client.core.etcd_methods import RANGE, WATCH
from meteora.client.core.moments import checked_revision
from meteora.client.core.outcome import CLIENT_CLOSED, UNVERIFIED, AttemptOutcome, Failure, failure_of_status
from meteora.client.core.retry import TRANSIENT, pause_seconds
from meteora.client.entries import Change, change_of
from meteora.client.errors import HistoryGone
from meteora.client.net.bidi_stream import BidiStream
from meteora.client.recipes.blocks import async_block, block_ended
from meteora.client.recipes.upkeep import upkeep_of
from meteora.client.users import end_of_prefix
from meteora.errors import HISTORY_ADVICE, ConfigurationError, NotApplied, PermissionDenied, Unauthenticated
from meteora.features import LEVEL_OF_REVISIONS
from meteora.pb.etcd import kv_pb2, rpc_pb2
from meteora.rpc.wire.status import StatusCode

PROGRESS_SECONDS: Final = 10.0
"""Seconds between periodic progress requests, which keep an idle watch ahead of compaction."""

SILENCE_SECONDS: Final = 0.15
"""Seconds without a progress response after which `hurry` may move the watch to another node."""

_PROGRESS: Final = rpc_pb2.WatchRequest(progress_request=rpc_pb2.WatchProgressRequest())

_PROGRESS_WATCH_ID: Final = -1
"""The watch id in the response to a progress request."""

_Watch = BidiStream[rpc_pb2.WatchRequest, rpc_pb2.WatchResponse]


class AsyncChanges(AsyncIterator[Change]):
    """An ordered stream of changes to the watched keys. Iteration raises `HistoryGone` if it detects a gap."""

    @property
    @abstractmethod
    def revision(self) -> int:
        """The revision up to which all changes have been returned. Pass it as `after` to resume in a new watch."""


class ChangeStream(AsyncChanges):
    """A watch that reconnects and resumes automatically."""

    def __init__(
        self, calls: AsyncCalls, key: bytes, end: bytes, revision: int, wait_seconds: float | None = None
    ) -> None:
        """Create a watch that starts after `revision`. `key` and `end` form a key range as in etcd's API."""
        self._calls = calls
        self._create = rpc_pb2.WatchCreateRequest(key=key, range_end=end)
        self._revision = revision
        self._wait_seconds = wait_seconds
        self._buffer: deque[kv_pb2.Event] = deque()
        """Raw events, converted lazily. One revision can have a million, and the loop must keep renewing leases."""
        self._reading = asyncio.Lock()
        """Held by the task that waits for the next response."""
        self._endpoint = ""
        self._stream: _Watch | None = None
        self._failures = 0
        """Failures since the last response."""
        self.obstacle: str | None = None
        """The reason why the watch is connecting or has failed. None initially and after each successful response."""
        self._next_progress_at = 0.0
        """Time of the next progress request, on `AsyncCalls.clock`."""
        self._asked_at: float | None = None
        """Time of the oldest unanswered progress request, on the lease clock."""
        self._cluster_id = 0
        """The id of the cluster that the revisions belong to, or 0 if unknown."""
        self._seen_revision = 0
        """The highest revision from `pin_cluster` or an etcd watch response, used to detect an etcd restore."""
        self._is_etcd = False
        self._is_created = False
        """Whether the node has confirmed the watch on this stream."""
        self.trusts_progress = True
        """Whether the node is assumed to send a progress notification only after the events that it covers."""
        self._was_denied = False
        self.on_etcd_progress_request: Callable[[], None] = lambda: None
        """Called after `_ask_progress` sends a request to etcd, which may not respond."""
        self.on_progress: Callable[[float | None], None] = lambda _: None
        """Called on progress, with the lease clock time up to which all acknowledged changes have been received.

        The argument is None if an earlier response already reported that time, or if the node is etcd, whose response
        may be stale.
        """

    @property
    def revision(self) -> int:
        """See `AsyncChanges.revision`."""
        return self._buffer[0].kv.mod_revision - 1 if self._buffer else self._revision

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Change:
        while (change := self.pop()) is None:
            if not await self.receive():
                raise StopAsyncIteration
        return change

    def pop(self) -> Change | None:
        """Return the next buffered change, or None. Thread-safe."""
        try:
            return change_of(self._buffer.popleft())
        except IndexError:
            return None

    async def receive(self) -> bool:
        """Wait until a change is buffered. Return False on timeout."""
        async with self._reading:
            if not self._buffer:
                try:
                    async with asyncio.timeout(self._wait_seconds):
                        self._buffer.extend(await self.next_batch())
                except TimeoutError:
                    if self._calls.clock() >= self._next_progress_at:
                        self._ask_progress()
                    return False
        return True

    async def next_batch(self) -> Sequence[kv_pb2.Event]:
        """Wait for the next batch of events and return it. A revision is never split across batches."""
        while True:
            stream = self._stream or await self._open()
            if events := await self._read(stream, max(self._next_progress_at - self._calls.clock(), 0.0)):
                return events
            # Rounding may leave the clock just short of the deadline.
            if events is None or self._calls.clock() >= self._next_progress_at:
                self._ask_progress()

    async def _read(self, stream: _Watch, wait_seconds: float) -> Sequence[kv_pb2.Event] | None:
        """Return the new events in the next response, or None on a timeout or disconnect."""
        response = await stream.next(wait_seconds)
        if isinstance(response, rpc_pb2.WatchResponse):
            self._failures, self.obstacle = 0, None
            return self._take(response)
        if response is not None or stream.is_over:
            self._failed(response or Failure(AttemptOutcome.NOT_APPLIED, "the node closed the watch"))
        return None

    def pin_cluster(self) -> None:
        """Record the cluster that the start revision was just read from, so that a replacement is detected."""
        self._cluster_id, self._seen_revision = self._calls.routes.cluster_id, self._revision

    def skip_to(self, revision: int) -> None:
        """Advance the revision after which the watch resumes to at least `revision`."""
        self._revision = max(self._revision, revision)

    def _missing(self, why: str) -> HistoryGone:
        return HistoryGone(f"changes after revision {self._revision} are missing: {why}")

    def _take(self, response: rpc_pb2.WatchResponse) -> Sequence[kv_pb2.Event]:
        """Process a response, and return its new events."""
        cluster_id = response.header.cluster_id or self._cluster_id  # etcd's gRPC proxy may leave it out.
        if self._cluster_id and cluster_id != self._cluster_id:
            self.close()
            raise self._missing("the cluster was replaced")
        self._cluster_id = cluster_id
        events = self._events_of(response)
        if self._is_etcd:
            self._seen_revision = max(self._seen_revision, response.header.revision)
            if events and events[0].kv.mod_revision <= self._revision:
                # Some releases repeat events after a member has caught up from a snapshot.
                events = [each for each in events if each.kv.mod_revision > self._revision]
        if response.canceled:
            self._cancelled(response)
        elif events:
            self._revision = events[-1].kv.mod_revision
        elif response.created:
            self._is_created, self._was_denied = True, False
        elif response.watch_id == _PROGRESS_WATCH_ID:
            self._note_progress(response.header.revision)
        return events

    def _events_of(self, response: rpc_pb2.WatchResponse) -> Sequence[kv_pb2.Event]:
        """Return the response's events. They form whole revisions unless the watch requested fragments."""
        return response.events

    def _note_progress(self, revision: int) -> None:
        if self._is_etcd and not self._is_created:
            self.trusts_progress = False
        if self.trusts_progress:
            self.skip_to(revision)
            self.on_progress(None if self._is_etcd else self._asked_at)
        self._asked_at = None

    def _cancelled(self, response: rpc_pb2.WatchResponse) -> None:
        """Raise the error for a watch that the node cancelled, unless logging in again may fix it."""
        self.close()
        if response.compact_revision:
            advice = "" if self._is_etcd else f". {HISTORY_ADVICE}"
            raise self._missing(f"the cluster's history starts at revision {response.compact_revision}{advice}")
        words = response.cancel_reason.partition("desc = ")[2] or response.cancel_reason
        failure = failure_of_status(StatusCode.INVALID_ARGUMENT, words, None)
        if failure.error is PermissionDenied and self._is_etcd and not self._was_denied:
            self._was_denied = True  # etcd 3.5 also returns this error if the token has just expired.
        elif failure.error is not Unauthenticated:
            raise failure.error(f"the watch was rejected: {failure.reason}")
        self._count_failure(failure.reason)

    def _count_failure(self, reason: str) -> None:
        self._failures += 1
        self.obstacle = reason

    def hurry(self) -> None:
        """Request progress now. Disconnect from an unresponsive node instead if the client prefers another one."""
        is_silent = self._asked_at is not None and self._calls.lease_clock() - self._asked_at > SILENCE_SECONDS
        if self._stream is not None and is_silent and not self._stream.is_arriving:
            if self._calls.routes.order(self._calls.clock())[0] != self._endpoint:
                self._stream.close()
                return
            if not self._is_etcd:
                # An application that only waits on this watch sends no other request that would trigger failover.
                self._calls.pool.check_soon(self._calls.find_serving_node)
        self._ask_progress()

    def _ask_progress(self) -> None:
        if self._stream is None or self._stream.is_over:
            return
        now = self._calls.clock()
        self._next_progress_at = now + PROGRESS_SECONDS
        if self._asked_at is None:
            self._asked_at = self._calls.lease_clock()
        self._stream.send(_PROGRESS)
        if self._is_etcd:
            self.on_etcd_progress_request()

    async def _open(self) -> _Watch:
        """Open the watch on an available node, retrying indefinitely. Raise `RequestError` on a permanent error."""
        self.obstacle = self.obstacle or "no node has accepted the watch"
        while True:
            if self._failures:
                await self._calls.pool.pause(pause_seconds(self._failures - 1, self._calls.chance()))
            routes = self._calls.routes
            if (
                self._failures
                or routes.etcd_id
                or routes.answering_reader(self._calls.clock()) is None
                or routes.level < LEVEL_OF_REVISIONS
            ):
                try:
                    # This read finds an available node and logs in again if necessary.
                    revision = await read_revision(self._calls, self._create.key)
                    if routes.etcd_id:
                        await self._ensure_history(revision)
                except TRANSIENT as error:
                    self._count_failure(str(error))
                    if self._calls.pool.is_closed:
                        raise
                    continue
            self._endpoint = routes.order(self._calls.clock(), is_read=True)[0]
            self._create.start_revision = self._revision + 1
            request = rpc_pb2.WatchRequest(create_request=self._create)
            self._is_etcd, self._is_created, self.trusts_progress = bool(routes.etcd_id), False, True
            first = _PROGRESS if self._is_etcd else request
            stream = await open_stream(self._calls, self._endpoint, WATCH, first, has_more=True)
            if isinstance(stream, Failure):
                self._failed(stream)
                continue
            if self._is_etcd:
                stream.send(request)
            self._stream, self._asked_at = stream, None
            # After a failure, request progress immediately, so that a mirror can confirm that it is current.
            self._next_progress_at = self._calls.clock() + (0.0 if self._failures else PROGRESS_SECONDS)
            return stream

    async def _ensure_history(self, revision: int) -> None:
        """Raise `HistoryGone` if etcd's revision has decreased, or etcd has compacted the watch's revision."""
        if revision < self._seen_revision:
            # A restored etcd cluster can keep the old cluster id.
            raise self._missing(f"the cluster has gone back to revision {revision}")
        if 0 < self._revision < revision:
            # Before etcd 3.5.18, a watch that starts at the compaction revision misses a deletion at that revision.
            request = rpc_pb2.RangeRequest(key=self._create.key, revision=self._revision, count_only=True)
            try:
                await self._calls.ask(RANGE, request)
            except HistoryGone:
                raise self._missing("the cluster has compacted them") from None

    def _failed(self, failure: Failure) -> None:
        """Record a stream failure. Raise `RequestError` if retrying on another node would not help."""
        self.close()
        self._count_failure(failure.reason)
        if failure.outcome is AttemptOutcome.REFUSED:
            raise failure.error(f"the watch was rejected: {failure.reason}")
        if failure is not UNVERIFIED:
            self._calls.routes.distrust(self._endpoint, self._calls.clock())

    def close(self) -> None:
        """Close the stream. Further iteration reopens it and resumes after the last returned change."""
        if self._stream is not None:
            self._stream.close()
            self._stream = None


class _PolledStream(ChangeStream):
    """A watch that connects in a separate task. Otherwise short timeouts could cancel every connection attempt."""

    _opening: "asyncio.Task[_Watch] | None" = None
    _gap: HistoryGone | None = None
    _has_ended = False

    def _failed(self, failure: Failure) -> None:
        if not self._has_ended:  # Otherwise `end` has closed the stream, and the node is not at fault.
            super()._failed(failure)

    def _missing(self, why: str) -> HistoryGone:
        self._gap = super()._missing(why)
        return self._gap

    async def _open(self) -> _Watch:
        if self._gap is not None:  # A short wait could time out before a node repeats the error, hiding the gap.
            raise self._gap.with_traceback(None)
        while self._stream is None:
            if self._has_ended:
                raise block_ended("watch")
            if self._calls.pool.is_closed:
                raise NotApplied(CLIENT_CLOSED.reason)
            self._opening = opening = self._opening or self._calls.pool.start(super()._open())
            if not opening.done():
                await asyncio.wait([opening])
            self._opening = None
            if not opening.cancelled():
                opening.result()
        return self._stream

    def end(self) -> None:
        """Close the watch permanently and stop connecting. A waiting reader gets `NotApplied`."""
        self._has_ended = True
        opening, self._opening = self._opening, None
        if opening is not None and not opening.get_loop().is_closed():
            opening.cancel()  # This also stops asyncio from logging an unretrieved exception.
        self.close()


@async_block("client.watch(...) as changes")
async def watching(
    calls: AsyncCalls,
    key: bytes | str | None = None,
    prefix: bytes | str | None = None,
    after: int | None = None,
    wait_seconds: float | None = None,
) -> AsyncIterator[ChangeStream]:
    """Watch a key or a prefix while the block runs."""
    given = prefix if key is None else key
    if given is None or None not in (key, prefix):
        raise ValueError('watch one key or a prefix: watch("a key") or watch(prefix="settings/")')
    begin = as_bytes(given)
    end = end_of_prefix(begin) if key is None else b""
    if not (begin or end):
        raise ConfigurationError("the key is empty: to watch all keys, give an empty prefix")
    begin, wait_seconds = begin or b"\x00", checked_wait(wait_seconds)
    revision = await read_revision(calls, begin) if after is None else checked_revision("after", after, first=0)
    changes = _PolledStream(calls, begin, end, revision, wait_seconds)
    if after is None:
        changes.pin_cluster()
    try:
        with upkeep_of(calls).use():
            yield changes
    finally:
        changes.end()


async def read_revision(calls: AsyncCalls, key: bytes, timeout_seconds: float | None = None) -> int:
    """Return the revision of the cluster. The user needs permission to read `key`."""
    return (await calls.ask(RANGE, rpc_pb2.RangeRequest(key=key, count_only=True), timeout_seconds)).header.revision
