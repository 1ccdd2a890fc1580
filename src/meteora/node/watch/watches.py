"""The watches of one node. Until it ends, each gets every matching change exactly once and in order.

An active watch is in one of three states:

- **Live**: a change is queued for the watch when it is applied, before this node responds to the writer. Live watches
  with equal selections form a group and share the encoded events. Those on the same stream share a queue item.
- **Behind**: for example, the watch starts in the past, its reader is slow, or a change is too large for the event
  loop. The watch then tracks its next revision. Once its reader has drained the queue, it catches up from recent
  changes in memory, or from the history, which is read for a batch of watches at a time.
- **Waiting** for a future revision.

A state transition preserves the watch's position and happens within one event loop iteration. So no event is lost or
duplicated.

The header revision of a watch's events never covers that watch's unsent events, because some clients resume after that
revision.

Watches read the history in groups called *convoys*. A watch leaves its convoy once it passes `Watch.convoy_until`. A
batch's main page starts at the slowest watch of its oldest convoy, and also serves watches ahead of that one. So new
watches can't starve an older convoy.

A snapshot includes the history. After one is installed, live watches resume from that history.
"""

import asyncio
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from heapq import heapify, heappop, heappush
from itertools import count, islice
from typing import Final

from meteora.errors import Overloaded, RequestError
from meteora.node.lifecycle import Lifecycle
from meteora.node.watch.backpressure import LastPage, WatchBackpressure
from meteora.node.watch.stream import (
    ITEM_BYTES,
    MAX_STREAM_BYTES,
    Compacted,
    Ending,
    Events,
    Progress,
    Watch,
    WatchStream,
)
from meteora.state.keyspace.events import (
    PAGE_BYTES,
    EncodedEvents,
    Page,
    Selection,
    encode_events,
    large_values_bytes,
    read_page,
    read_rest,
    selected,
    skip_quiet,
    wants,
)
from meteora.state.keyspace.history import Span
from meteora.state.keyspace.range_index import RangeIndex
from meteora.state.keyspace.records import Change, revision_of
from meteora.state.keyspace.transaction import is_in_range
from meteora.state.machine import StateMachine
from meteora.state.records import viewed

MAX_QUEUED_BYTES: Final = 64 << 20
"""Bytes of queued events across all streams above which the events of the largest queues are dropped."""

KEPT_SHARE: Final = 7 / 8
"""The fraction of `MAX_QUEUED_BYTES` down to which queues are dropped."""

MAX_WATCHES_BYTES: Final = 256 << 20
"""Maximum bytes of memory for watches. Each counts as `WATCH_BYTES` plus its key and range end."""

WATCH_BYTES: Final = 1024

LIVE_BYTES: Final = 6 << 20
"""Byte budget for encoding one batch of changes for live watches, including `EVENT_BYTES` of overhead per event.
Watches whose events don't fit catch up later.
"""

EVENT_BYTES: Final = 256

PART_BYTES: Final = 256 << 10
PART_REVISIONS: Final = 1_000
"""Limits on the bytes and revisions in one queue item. The last revision may exceed the byte limit."""

WATCHES_AT_ONCE: Final = 1_000
"""Maximum watches that share one history page."""

NEAR_REVISIONS: Final = 64
"""Lag in revisions below which a new watch reads the history without first checking whether its keys have changed."""

RECENT_WATCHES: Final = 16
"""Maximum watches of a stream that catch up from memory at a time."""

PROGRESS_TIMEOUT_SECONDS: Final = 5.0
"""Timeout in seconds for the linearizable read behind a progress request. After it, the client has to retry."""

LEADERLESS_TIMEOUTS: Final = 3
"""Election timeouts without a leader after which streams that require a leader are closed."""

NEVER: Final = 2**63
"""A sentinel above every revision and time in an `Agenda`."""


class Agenda:
    """A priority queue of watches by revision or time. Keys are integers: a compiled `float` would round."""

    def __init__(self) -> None:
        self._heap: list[tuple[int, int, Watch]] = []
        self._numbers = count()
        self._max_length = 64

    @property
    def next(self) -> int:
        """The lowest key, or `NEVER` if the queue is empty."""
        return self._heap[0][0] if self._heap else NEVER

    def add(self, number: int, watch: Watch) -> None:
        """Add a watch with the key `number`."""
        if len(self._heap) >= self._max_length:
            self._heap = [each for each in self._heap if not each[2].is_over]
            heapify(self._heap)
            self._max_length = max(64, 2 * len(self._heap))
        heappush(self._heap, (number, next(self._numbers), watch))

    def take(self, last: int) -> Iterator[Watch]:
        """Remove and yield the watches with keys up to `last`, skipping cancelled ones."""
        while self.next <= last:
            watch = heappop(self._heap)[2]
            if not watch.is_over:
                yield watch


class Watches:
    """All watches of one node. Callers must be on the event loop."""

    def __init__(
        self,
        state_machine: StateMachine,
        lifecycle: Lifecycle,
        *,
        ask_leader: Callable[[float], "asyncio.Future[bytes | None]"],
        random_below: Callable[[int], int],
        seed: int,
        election_seconds: float,
        progress_seconds: float,
    ) -> None:
        """Subscribe to the state machine's changes. `seed` must be unpredictable to clients.

        `ask_leader` starts a linearizable read with a deadline, which completes once this node has caught up.
        """
        revisions = state_machine.revisions()
        self.revision = 0 if revisions is None else revisions.latest
        """The latest revision dispatched to live watches."""
        self.queued_bytes = 0
        """Bytes of queued events across all streams. The streams update it."""
        self.progress_seconds = progress_seconds
        """Seconds between progress notifications for an idle watch, plus up to 10% jitter."""
        self._state_machine = state_machine
        self._lifecycle = lifecycle
        self._ask_leader = ask_leader
        self._random_below = random_below
        self._loop = asyncio.get_running_loop()
        self._leaderless_seconds = LEADERLESS_TIMEOUTS * election_seconds
        self.leaderless_at = self._loop.time() + self._leaderless_seconds
        """Loop time after which calls and streams stop waiting for a required leader. Contact with a leader postpones
        it.
        """
        self._ending: Ending | None = None
        self._streams: dict[WatchStream, None] = {}
        self._watches_bytes = 0
        self._groups: dict[Selection, dict[WatchStream, dict[Watch, None]]] = {}
        """The live watches by selection and stream."""
        self._index: RangeIndex[Selection] = RangeIndex(seed)
        """The groups' selections, indexed by key range."""
        self._waiting = Agenda()
        """Watches that begin at a later revision."""
        self._notified = Agenda()
        """Watches with progress notifications, by due time."""
        self._served: dict[WatchStream, None] = {}
        """Drained streams whose lagging watches wait for a history read."""
        self._is_reading = False
        self._next_convoy = 0
        """The number of the catch-up group (convoy) that lagging watches join, until its first page is read."""
        self.backpressure = WatchBackpressure(lifecycle.wake)
        self._full: dict[WatchStream, None] = {}
        """Streams that received events while a queue limit was exceeded, until `_drop_excess` runs."""
        self._asking: dict[WatchStream, bool] = {}
        """Streams with a progress request in flight, and whether another request has arrived since."""
        state_machine.on_changes = self._dispatch
        state_machine.on_replaced = self._restart

    def __len__(self) -> int:
        return sum(len(stream.watches) for stream in self._streams)

    @property
    def has_any(self) -> bool:
        """Whether this node has a watch."""
        return self._watches_bytes > 0

    @property
    def behind(self) -> int:
        """The number of watches that are behind."""
        return sum(len(stream.behind) for stream in self._streams)

    # Streams and their watches

    def open(self, *, needs_leader: bool = False) -> WatchStream:
        """Open a stream. With `needs_leader`, it ends after `LEADERLESS_TIMEOUTS` without a leader."""
        stream = WatchStream(self, needs_leader=needs_leader)
        self._streams[stream] = None
        if self._ending is not None:
            stream.end(self._ending)
        return stream

    def close(self, stream: WatchStream) -> None:
        """See `WatchStream.close`."""
        for watch in list(stream.watches):
            self.remove(watch)
        stream.end(Ending.CLOSED)
        self._streams.pop(stream, None)
        self._served.pop(stream, None)

    def end(self, ending: Ending = Ending.STOPPED) -> None:
        """End all current and future streams."""
        self._ending = ending
        for stream in self._streams:
            stream.end(ending)

    def add(self, stream: WatchStream, selection: Selection, start_revision: int, *, notifies: bool) -> Watch:
        """See `WatchStream.watch`."""
        size_bytes = _size_bytes(selection)
        if self._watches_bytes + size_bytes > MAX_WATCHES_BYTES:
            raise Overloaded("this node has too many watches: cancel some, or use another node")
        self._watches_bytes += size_bytes
        watch = Watch(stream, selection, start_revision or self.revision + 1)
        stream.watches[watch] = None
        if watch.next_revision <= self.revision:
            # Events must follow the service's create response, so the watch catches up when the reader polls again.
            stream.behind[watch] = None
            stream.wake()
        else:
            self._assign(watch)
        if notifies:
            self._notify_later(watch)
        return watch

    def remove(self, watch: Watch) -> None:
        """See `WatchStream.cancel`."""
        if watch.is_over:
            return
        watch.is_over = True
        self._watches_bytes -= _size_bytes(watch.selection)
        self._leave_group(watch)
        stream = watch.stream
        del stream.watches[watch]
        stream.behind.pop(watch, None)
        self._answer_progress(stream)

    # The three states of a watch

    def _assign(self, watch: Watch) -> None:
        """Make a watch live, behind or waiting, depending on its next revision."""
        if watch.next_revision <= self.revision:
            self._fall_behind(watch, watch.next_revision)
            return
        watch.stream.behind.pop(watch, None)
        if watch.next_revision == self.revision + 1:
            self._join_group(watch)
        else:
            self._waiting.add(watch.next_revision, watch)

    def _join_group(self, watch: Watch) -> None:
        selection = watch.selection
        group = self._groups.get(selection)
        if group is None:
            group = self._groups[selection] = {}
            self._index.add(selection.key, selection.end, selection)
        group.setdefault(watch.stream, {})[watch] = None

    def _leave_group(self, watch: Watch) -> None:
        selection = watch.selection
        group = self._groups.get(selection)
        if group is None or watch not in group.get(watch.stream, ()):
            return
        del group[watch.stream][watch]
        if not group[watch.stream]:
            del group[watch.stream]
        if not group:
            del self._groups[selection]
            self._index.remove(selection.key, selection.end, selection)

    def _is_live(self, watch: Watch) -> bool:
        return watch in self._groups.get(watch.selection, {}).get(watch.stream, ())

    def _members(self, selection: Selection) -> list[Watch]:
        """Return the live watches of a group."""
        return [watch for watches in self._groups[selection].values() for watch in watches]

    def _fall_behind(self, watch: Watch, next_revision: int) -> None:
        self._leave_group(watch)
        watch.next_revision = next_revision
        stream = watch.stream
        # Move the watch to the end, for round-robin order.
        stream.behind.pop(watch, None)
        stream.behind[watch] = None
        if stream.is_read:
            self._serve_behind(stream)

    # Live

    def _dispatch(self, changes: Iterator[Change] | Span, revision: int) -> None:
        """Dispatch newly applied changes to the watches. `revision` is the latest revision after them."""
        if isinstance(changes, Span):
            self._dispatch_many(changes, revision)
            return
        if self._waiting.next <= revision:
            changes = self._begin_waiting(list(changes), revision)
        if self._groups:
            self._send(changes)
        self.revision = revision

    def _dispatch_many(self, span: Span, revision: int) -> None:
        """Make the watches that a large command may affect catch up from disk, instead of sending it live."""
        self.revision = revision
        for selection in [each for each in self._groups if each.meets(span.first_key, span.last_key)]:
            for watch in self._members(selection):
                self._fall_behind(watch, span.first_revision)
        for watch in list(self._waiting.take(revision + 1)):
            self._assign(watch)

    def _begin_waiting(self, changes: list[Change], revision: int) -> Iterator[Change]:
        """Activate the waiting watches that start within these changes. Return the changes left to send."""
        while (start := self._waiting.next) <= revision:
            self._send([each for each in changes if revision_of(each.new) < start])
            changes = [each for each in changes if revision_of(each.new) >= start]
            for watch in self._waiting.take(start):
                self._join_group(watch)
        return iter(changes)

    def _send(self, changes: Iterable[Change]) -> None:
        left_bytes = LIVE_BYTES
        for selections, wanted in selected(changes, self._index):
            encoded, size_bytes = self._encoded(selections[0], wanted, left_bytes) if left_bytes > 0 else (None, 0)
            left_bytes -= size_bytes
            if encoded is None:
                for watch in [watch for each in selections for watch in self._members(each)]:
                    self._fall_behind(watch, revision_of(wanted[0].new))
                continue
            parts = _parts(encoded)
            for stream, watches in self._receivers(selections).items():
                self._push(stream, watches, parts)

    def _receivers(self, selections: list[Selection]) -> dict[WatchStream, list[Watch]]:
        """Return the live watches of the given groups, by stream."""
        receivers: dict[WatchStream, list[Watch]] = {}
        for selection in selections:
            for stream, watches in self._groups[selection].items():
                receivers.setdefault(stream, []).extend(watches)
        return receivers

    def _push(self, stream: WatchStream, watches: Sequence[Watch], parts: list[Events]) -> None:
        for _, first_revision, responses, size_bytes in parts:
            stream.push_events(tuple.__new__(Events, (watches, first_revision, responses, size_bytes)))
        self._check_size(stream)

    def _encoded(
        self, selection: Selection, changes: list[Change], left_bytes: int
    ) -> tuple[list[EncodedEvents] | None, int]:
        """Return the encoded events, or None if they exceed `left_bytes`, and the number of bytes encoded."""
        if large_values_bytes(changes, has_previous=selection.has_previous) > left_bytes:
            return None, 0
        encoded: list[EncodedEvents] = []
        size_bytes = ITEM_BYTES
        for each in encode_events(self._state_machine.database.rocks, selection, changes):
            encoded.append(each)
            size_bytes += _encoded_bytes(each)
            if size_bytes > left_bytes:
                return None, size_bytes
        return encoded, size_bytes

    # Queue limits

    def _check_size(self, stream: WatchStream) -> None:
        """If a queue limit is exceeded, schedule `_drop_excess`. The delay lets waiting readers run first."""
        if stream.size_bytes > MAX_STREAM_BYTES or self.queued_bytes > MAX_QUEUED_BYTES:
            if not self._full:
                self._loop.call_soon(self._drop_excess)
            self._full[stream] = None

    def _drop_excess(self) -> None:
        full, self._full = self._full, {}
        for stream in full:
            if stream.size_bytes > MAX_STREAM_BYTES:
                self._drop_events(stream)
        if self.queued_bytes > MAX_QUEUED_BYTES:
            for stream in sorted(self._streams, key=lambda each: each.size_bytes, reverse=True):
                if self.queued_bytes <= MAX_QUEUED_BYTES * KEPT_SHARE:
                    return
                self._drop_events(stream)

    def _drop_events(self, stream: WatchStream) -> None:
        for watch, revision in stream.drop_events().items():
            self._fall_behind(watch, revision)
        self._answer_progress(stream)

    # Behind

    def catch_up(self, stream: WatchStream) -> None:
        """Send or schedule the next events for a stream's lagging watches, once its queue is drained."""
        for watch in list(islice(stream.behind, RECENT_WATCHES)):
            self._send_recent(watch)
        if not stream.behind:
            stream.last_page = None
            self._answer_progress(stream)
        elif stream.is_read:
            self._serve_behind(stream)

    def _send_recent(self, watch: Watch) -> None:
        """Make a lagging watch live, if its missing changes are few, uncompacted, in memory and within `PART_BYTES`."""
        start, selection, revisions = watch.next_revision, watch.selection, self._state_machine.revisions()
        changes = self._state_machine.reader.recent_changes(start)
        if changes is None or revisions is None or start <= revisions.compacted:
            return
        wanted = [each for each in changes if is_in_range(each.key, selection.key, selection.end)]
        wanted = [each for each in wanted if wants(selection, each)]
        if wanted:
            encoded, _ = self._encoded(selection, wanted, PART_BYTES)
            if encoded is None:
                return
            self._push(watch.stream, (watch,), _joined(encoded, max(self.revision, encoded[-1].revision)))
        watch.next_revision = max(start, self.revision + 1)
        self._assign(watch)

    def _serve_behind(self, stream: WatchStream) -> None:
        """Schedule a history read for the lagging watches of a drained stream."""
        self._served[stream] = None
        if not self._is_reading and not self._lifecycle.is_over:
            self._is_reading = True
            self._lifecycle.own(self._read_history())

    async def _read_history(self) -> None:
        try:
            while self._served and not self._lifecycle.is_over:
                starts = self._next_behind()
                if starts:
                    await self._read_for(starts)
        finally:
            self._is_reading = False

    def _next_behind(self) -> dict[Watch, int]:
        """Return the next batch of lagging watches with their next revisions, longest-waiting streams first."""
        starts: dict[Watch, int] = {}
        for stream in list(self._served):
            del self._served[stream]
            if stream.is_read:
                chosen = islice(stream.behind, WATCHES_AT_ONCE - len(starts))
                starts.update({watch: watch.next_revision for watch in chosen})
            if len(starts) >= WATCHES_AT_ONCE:
                break
        return starts

    async def _read_for(self, starts: dict[Watch, int]) -> None:
        streams = {watch.stream: None for watch in starts}
        # Shrink the page as more streams share it, because each of them queues it.
        max_bytes = max(min(PAGE_BYTES, MAX_QUEUED_BYTES // 2 // len(streams), MAX_STREAM_BYTES // 2), PART_BYTES)
        self.backpressure.begin_page([stream.last_page for stream in streams], self.revision)
        far = {
            watch: start for watch, start in starts.items() if watch.is_new and start + NEAR_REVISIONS <= self.revision
        }
        await self._read_and_send(skip_quiet, far)
        await self._read_and_send(partial(read_page, max_bytes=max_bytes), self._with_convoy(self._starts(starts)))
        self._read_rest(self._starts(starts))
        for watch, start in starts.items():
            watch.is_new = False
            if self._is_behind(watch):
                self._assign(watch)
            last_page = LastPage(self._loop.time(), self.revision, watch.next_revision - start)
            watch.stream.last_page = last_page if self._is_behind(watch) else None
        self.backpressure.end_page(is_behind=any(stream.behind for stream in streams))
        for stream in streams:
            self._answer_progress(stream)
            if stream.behind and stream.is_read:
                self._serve_behind(stream)

    def _is_behind(self, watch: Watch) -> bool:
        return watch in watch.stream.behind

    def _starts(self, watches: Iterable[Watch]) -> dict[Watch, int]:
        """Return the next revision of each given watch that still lags."""
        return {
            each: each.next_revision
            for each in watches
            if self._is_behind(each) and each.next_revision <= self.revision
        }

    def _with_convoy(self, starts: dict[Watch, int]) -> dict[Watch, int]:
        """Return the watches in or ahead of the oldest catch-up group. Watches without a group join the next one."""
        if not starts:
            return starts
        for watch, start in starts.items():
            if start > watch.convoy_until or watch.convoy == self._next_convoy:
                watch.convoy, watch.convoy_until = self._next_convoy, self.revision
        convoy, first = min([(watch.convoy, start) for watch, start in starts.items()])
        if convoy == self._next_convoy:
            self._next_convoy += 1
        return {watch: start for watch, start in starts.items() if start >= first}

    async def _read_and_send(self, read: Callable[..., Page], starts: dict[Watch, int]) -> None:
        if starts and not self._lifecycle.is_over:
            page = await self._state_machine.database.read_history(partial(read, starts=_by_selection(starts)))
            if page is not None:
                self._send_page(page, starts)

    def _read_rest(self, starts: dict[Watch, int]) -> None:
        """Try to read the last changes of nearly caught-up watches synchronously, so that they can become live."""
        starts = {watch: start for watch, start in starts.items() if self.revision - start < WATCHES_AT_ONCE}
        if starts and not self._lifecycle.is_over:
            with viewed(self._state_machine.database.rocks) as (view, revisions):
                page = read_rest(view, revisions, _by_selection(starts))
            if page is not None:
                self._send_page(page, starts)

    def _send_page(self, page: Page, starts: dict[Watch, int]) -> None:
        """Queue the events from a page of history, except for streams above `MAX_STREAM_BYTES`.

        Cancel watches whose events are compacted or too large.
        """
        receivers: dict[tuple[Selection, int, WatchStream], list[Watch]] = {}
        for watch, start in starts.items():
            # A watch may have been cancelled or rewound while the thread was reading.
            if not self._is_behind(watch) or watch.next_revision != start:
                continue
            is_too_long = watch.selection == page.too_long and start == page.next_revisions[watch.selection]
            if start < page.revisions.compacted or is_too_long:
                watch.stream.push(Compacted(watch, max(page.revisions.compacted, start + 1)))
                self.remove(watch)
                continue
            receivers.setdefault((watch.selection, start, watch.stream), []).append(watch)
        shared: dict[tuple[Selection, int], list[Events]] = {}
        for (selection, start, stream), watches in receivers.items():
            if stream.size_bytes > MAX_STREAM_BYTES:
                continue
            if (selection, start) not in shared:
                encoded = [each for each in page.encoded[selection] if each.revision >= start]
                shared[selection, start] = _joined(encoded, page.next_revisions[selection] - 1)
            for watch in watches:
                watch.next_revision = max(start, page.next_revisions[selection])
            self._push(stream, watches, shared[selection, start])

    def _restart(self) -> None:
        """Resume the watches from the history of a newly installed snapshot."""
        revisions = self._state_machine.revisions()
        if revisions is None:
            return
        sent, self.revision = self.revision, revisions.latest
        for selection in list(self._groups):
            for watch in self._members(selection):
                self._leave_group(watch)
                watch.next_revision = sent + 1
                self._assign(watch)
        for watch in list(self._waiting.take(self.revision + 1)):
            self._assign(watch)

    # Progress

    def ask_progress(self, stream: WatchStream) -> None:
        """See `WatchStream.ask_progress`. Requests that arrive during a ReadIndex round share the next one."""
        if stream in self._asking:
            self._asking[stream] = True
            return
        try:
            answer = self._ask_leader(self._loop.time() + PROGRESS_TIMEOUT_SECONDS)
        except RequestError:
            return
        self._asking[stream] = False
        answer.add_done_callback(partial(self._asked, stream))

    def _asked(self, stream: WatchStream, answer: "asyncio.Future[bytes | None]") -> None:
        is_asked_again = self._asking.pop(stream)
        if not answer.cancelled() and answer.exception() is None:
            stream.owes_progress = True
            self._answer_progress(stream)
        if is_asked_again and stream in self._streams:
            self.ask_progress(stream)

    def _answer_progress(self, stream: WatchStream) -> None:
        if stream.owes_progress and not stream.behind:
            stream.owes_progress = False
            # A client resumes after the notified revision, and would get events from before a future watch's start.
            if self._waiting.next == NEVER or all(each.next_revision <= self.revision + 1 for each in stream.watches):
                stream.push(Progress(None, self.revision))

    def _notify_later(self, watch: Watch) -> None:
        seconds = self.progress_seconds * (1 + self._random_below(100) / 1000)
        self._notified.add(_nanoseconds(self._loop.time() + seconds), watch)

    def check(self, now: float, *, has_leader: bool) -> None:
        """Send due progress notifications, and end streams that have been without a required leader too long."""
        for watch in list(self._notified.take(_nanoseconds(now))):
            if watch.is_quiet and self._is_live(watch):
                watch.stream.push(Progress(watch, self.revision))
            watch.is_quiet = True
            self._notify_later(watch)
        if has_leader:
            self.leaderless_at = now + self._leaderless_seconds
        elif now > self.leaderless_at:
            for stream in [each for each in self._streams if each.needs_leader]:
                stream.end(Ending.NO_LEADER)


def _nanoseconds(seconds: float) -> int:
    return int(seconds * 1e9)


def _size_bytes(selection: Selection) -> int:
    return WATCH_BYTES + len(selection.key) + len(selection.end)


def _encoded_bytes(encoded: EncodedEvents) -> int:
    return sum(map(len, encoded.events)) + EVENT_BYTES * len(encoded.events)


def _parts(encoded: list[EncodedEvents]) -> list[Events]:
    """Split events into chunks at revision boundaries. The chunks have no watches yet."""
    parts = []
    first = size_bytes = 0
    for end, each in enumerate(encoded, start=1):
        size_bytes += _encoded_bytes(each)
        if size_bytes >= PART_BYTES or end - first == PART_REVISIONS or end == len(encoded):
            parts.append(Events((), encoded[first].revision, encoded[first:end], ITEM_BYTES + size_bytes))
            first, size_bytes = end, 0
    return parts


def _joined(encoded: list[EncodedEvents], last_revision: int) -> list[Events]:
    """Return one response per chunk. The last header has `last_revision`, up to which `encoded` is complete."""
    joined = []
    parts = _parts(encoded)
    for part in parts:
        events = [event for each in part.responses for event in each.events]
        revision = last_revision if part is parts[-1] else part.responses[-1].revision
        joined.append(part._replace(responses=[EncodedEvents(revision, events)]))
    return joined


def _by_selection(starts: dict[Watch, int]) -> dict[Selection, int]:
    """Return the lowest revision for each selection."""
    lowest: dict[Selection, int] = {}
    for watch, start in starts.items():
        lowest[watch.selection] = min(start, lowest.get(watch.selection, start))
    return lowest
