"""Changes of keys as they happen, on asyncio.

Rules:

- A watch knows the revision up to which it has returned all changes. After a lost connection, it continues from there,
  at any node that has a leader. If the cluster has compacted that revision, or is another one (as after `meteora
  recover`), the watch raises `HistoryGone`. It never omits a change silently.
- Without changes there are no responses, and the watch's revision must not fall behind the compaction. So the watch
  regularly asks for the node's progress.
- An etcd before 3.5.8 reports its progress ahead of the events, so the watch ignores that. Such an etcd gives itself
  away: it also answers a request for progress that comes before the watch.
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
"""Seconds between requests for the node's progress. The cluster keeps changes for ten minutes by default."""

SILENCE_SECONDS: Final = 0.15
"""Seconds without an answer about progress after which a watch that is waited for may go to another node."""

_PROGRESS: Final = rpc_pb2.WatchRequest(progress_request=rpc_pb2.WatchProgressRequest())

_OF_ALL: Final = -1
"""The watch id in the response to a request for progress."""

_Watch = BidiStream[rpc_pb2.WatchRequest, rpc_pb2.WatchResponse]


class AsyncChanges(AsyncIterator[Change]):
    """The changes of some keys, in their order. None is left out: the iteration raises `HistoryGone` before that."""

    @property
    @abstractmethod
    def revision(self) -> int:
        """The revision up to which all changes were returned. A later watch can go on `after` it."""


class ChangeStream(AsyncChanges):
    """A watch, through any number of connections."""

    def __init__(
        self, calls: AsyncCalls, key: bytes, end: bytes, revision: int, wait_seconds: float | None = None
    ) -> None:
        """Begin after a revision. `key` and `end` are a range of etcd's API."""
        self._calls = calls
        self._create = rpc_pb2.WatchCreateRequest(key=key, range_end=end)
        self._revision = revision
        self._wait_seconds = wait_seconds
        self._buffer: deque[kv_pb2.Event] = deque()
        """Events become changes one by one: a revision can have a million, and the loop also renews leases."""
        self._reading = asyncio.Lock()
        """Held by the task that waits for the next response."""
        self._endpoint = ""
        self._stream: _Watch | None = None
        self._failures = 0
        """Failures since the last response."""
        self.obstacle: str | None = None
        """The reason why no node serves the watch; None while one does."""
        self._next_question = 0.0
        """Time of the next request for progress, by the calls' clock."""
        self._asked_at: float | None = None
        """Time of the oldest request for progress without a response."""
        self._cluster_id = 0
        """The cluster that the revisions are from; 0 while that is unknown."""
        self._seen_revision = 0
        """The highest revision that the cluster has reported."""
        self._is_etcd = False
        self._is_created = False
        """Whether the node has confirmed the watch on this stream."""
        self.trusts_progress = True
        """Whether the node reports its progress only after the events."""
        self._was_denied = False
        self.on_etcd_asked: Callable[[], None] = lambda: None
        """Called after a request for progress to an etcd, which may not answer it."""
        self.on_progress: Callable[[float | None], None] = lambda _: None
        """Called with a time by the calls' lease clock: all changes acknowledged before it were returned.

        None: an earlier response has answered for the last known time, or the node is an etcd, whose answer may lag.
        """

    @property
    def revision(self) -> int:
        """As `AsyncChanges` has it."""
        return self._buffer[0].kv.mod_revision - 1 if self._buffer else self._revision

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Change:
        while (change := self.pop()) is None:
            if not await self.receive():
                raise StopAsyncIteration
        return change

    def pop(self) -> Change | None:
        """Return the next change if it is here. Safe for threads."""
        try:
            return change_of(self._buffer.popleft())
        except IndexError:
            return None

    async def receive(self) -> bool:
        """Wait until a change is here. Return False if none has come in time."""
        async with self._reading:
            if not self._buffer:
                try:
                    async with asyncio.timeout(self._wait_seconds):
                        self._buffer.extend(await self.next_batch())
                except TimeoutError:
                    if self._calls.clock() >= self._next_question:
                        self._ask_progress()
                    return False
        return True

    async def next_batch(self) -> Sequence[kv_pb2.Event]:
        """Return the next events together. All events of a revision come at once."""
        while True:
            stream = self._stream or await self._open()
            if events := await self._read(stream, max(self._next_question - self._calls.clock(), 0.0)):
                return events
            # Rounding may leave the clock just short of the time that was waited for.
            if events is None or self._calls.clock() >= self._next_question:
                self._ask_progress()

    async def _read(self, stream: _Watch, wait_seconds: float) -> Sequence[kv_pb2.Event] | None:
        """Return the new events of the next response; None if there is no response."""
        response = await stream.next(wait_seconds)
        if isinstance(response, rpc_pb2.WatchResponse):
            self._failures, self.obstacle = 0, None
            return self._take(response)
        if response is not None or stream.is_over:
            self._failed(response or Failure(AttemptOutcome.NOT_APPLIED, "the node has ended the watch"))
        return None

    def pin_cluster(self) -> None:
        """Note that the client has just read the revision, so that another cluster can't pass for the first one."""
        self._cluster_id, self._seen_revision = self._calls.routes.cluster_id, self._revision

    def skip_to(self, revision: int) -> None:
        """Leave out the changes up to a revision."""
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
        elif response.watch_id == _OF_ALL:
            self._note_progress(response.header.revision)
        return events

    def _events_of(self, response: rpc_pb2.WatchResponse) -> Sequence[kv_pb2.Event]:
        """Return the events of whole revisions. Only a watch that asks for fragments gets others."""
        return response.events

    def _note_progress(self, revision: int) -> None:
        if self._is_etcd and not self._is_created:
            self.trusts_progress = False
        if self.trusts_progress:
            self.skip_to(revision)
            self.on_progress(None if self._is_etcd else self._asked_at)
        self._asked_at = None

    def _cancelled(self, response: rpc_pb2.WatchResponse) -> None:
        """Raise why the node has ended the watch, unless another login may help."""
        self.close()
        if response.compact_revision:
            advice = "" if self._is_etcd else f". {HISTORY_ADVICE}"
            raise self._missing(f"the cluster's history starts at revision {response.compact_revision}{advice}")
        words = response.cancel_reason.partition("desc = ")[2] or response.cancel_reason
        failure = failure_of_status(StatusCode.INVALID_ARGUMENT, words, None)
        if failure.error is PermissionDenied and self._is_etcd and not self._was_denied:
            self._was_denied = True  # etcd 3.5 says the same if the token has just expired.
        elif failure.error is not Unauthenticated:
            raise failure.error(f"the watch was rejected: {failure.reason}")
        self._count_failure(failure.reason)

    def _count_failure(self, reason: str) -> None:
        self._failures += 1
        self.obstacle = reason

    def hurry(self) -> None:
        """Ask the node for its progress now. Leave a node that does not answer, if the client prefers another one."""
        is_silent = self._asked_at is not None and self._calls.lease_clock() - self._asked_at > SILENCE_SECONDS
        if self._stream is not None and is_silent and not self._stream.is_arriving:
            if self._calls.routes.order(self._calls.clock())[0] != self._endpoint:
                self._stream.close()
                return
            if not self._is_etcd:
                # A program that only waits for this watch sends no request that would find another node.
                self._calls.pool.check_soon(self._calls.find_serving_node)
        self._ask_progress()

    def _ask_progress(self) -> None:
        if self._stream is None or self._stream.is_over:
            return
        now = self._calls.clock()
        self._next_question = now + PROGRESS_SECONDS
        if self._asked_at is None:
            self._asked_at = self._calls.lease_clock()
        self._stream.send(_PROGRESS)
        if self._is_etcd:
            self.on_etcd_asked()

    async def _open(self) -> _Watch:
        """Begin the watch at a node that serves, however long it takes to find one. Raises `RequestError`."""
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
                    # This finds a node that serves, and renews the login if need be.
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
            # After an outage, the reader of a mirror waits to know that the state is current.
            self._next_question = self._calls.clock() + (0.0 if self._failures else PROGRESS_SECONDS)
            return stream

    async def _ensure_history(self, revision: int) -> None:
        """Raise `HistoryGone` where an etcd at `revision` would omit changes silently."""
        if revision < self._seen_revision:
            # A restored etcd can have the cluster id of the old one.
            raise self._missing(f"the cluster has gone back to revision {revision}")
        if 0 < self._revision < revision:
            # Before 3.5.18, a watch that begins at the revision of a compaction misses a deletion there.
            request = rpc_pb2.RangeRequest(key=self._create.key, revision=self._revision, count_only=True)
            try:
                await self._calls.ask(RANGE, request)
            except HistoryGone:
                raise self._missing("the cluster has compacted them") from None

    def _failed(self, failure: Failure) -> None:
        """Take note of a lost connection. Raises a `RequestError` if no other node would serve the watch."""
        self.close()
        self._count_failure(failure.reason)
        if failure.outcome is AttemptOutcome.REFUSED:
            raise failure.error(f"the watch was rejected: {failure.reason}")
        if failure is not UNVERIFIED:
            self._calls.routes.distrust(self._endpoint, self._calls.clock())

    def close(self) -> None:
        """End the watch. An iteration begins it again, after the last change that was returned."""
        if self._stream is not None:
            self._stream.close()
            self._stream = None


class _PolledStream(ChangeStream):
    """A watch that connects in a task of its own. Otherwise short waits could cancel each attempt, for ever."""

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
        if self._gap is not None:  # A short wait would end before a node says so again, and look like no change.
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
        """End the watch, and its attempts to connect. A reader that waits raises `NotApplied`."""
        self._has_ended = True
        opening, self._opening = self._opening, None
        if opening is not None and not opening.get_loop().is_closed():
            opening.cancel()  # This also keeps asyncio from logging an error that nobody has asked for.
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
