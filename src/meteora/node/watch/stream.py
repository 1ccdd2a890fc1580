"""A watch stream: the ordered queue of items for one reader.

Above `MAX_STREAM_BYTES`, the stream drops its queued events and rewinds each watch to its first dropped event. This
bounds the memory for a stalled reader. When the reader continues, the watches resume from the history, or are cancelled
if it was compacted (see `meteora.node.watch.watches`).

A progress notification guarantees that all earlier events were sent, so it is dropped together with them.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from enum import Enum
from typing import TYPE_CHECKING, Final, NamedTuple

from meteora.node.watch.backpressure import LastPage
from meteora.state.keyspace.events import EncodedEvents, Selection

if TYPE_CHECKING:
    from meteora.node.watch.watches import Watches

MAX_STREAM_BYTES: Final = 8 << 20
"""Bytes of queued events per stream above which they are dropped. This is enough for a few log writes."""

MAX_ANSWERS: Final = 1_000
"""Number of queued responses to requests at which a stream counts as full."""

ITEM_BYTES: Final = 200
"""Estimated bytes of memory overhead per queued `Events` item."""

LAGGING_RESPONSES: Final = 128
"""Responses in one backlog above which a stream lags. A response may then combine several revisions."""

BACKLOG_BYTES: Final = 256 << 10
BACKLOG_RESPONSES: Final = 10_000
"""Limits on the bytes and responses that a reader dequeues as one backlog; the first item may exceed them. They bound
the cost of combining events.
"""


class Watch:
    """The range of one watcher, and its progress."""

    __slots__ = ("convoy", "convoy_until", "is_new", "is_over", "is_quiet", "next_revision", "selection", "stream")

    def __init__(self, stream: "WatchStream", selection: Selection, next_revision: int) -> None:
        self.stream = stream
        self.selection = selection
        self.next_revision = next_revision
        """The first revision not yet queued for the watch. It is not updated while the watch is live."""
        self.is_new = True
        """Whether the watch has not been part of a history read yet."""
        self.convoy = 0
        self.convoy_until = -1
        """The number of the watch's last catch-up group (convoy), and the revision after which it leaves that group."""
        self.is_over = False
        self.is_quiet = True
        """Whether the watch has had no event since its last progress notification was due."""


class Events(NamedTuple):
    """Events for one or more watches, as responses that each have their own header revision."""

    watches: Sequence[Watch]
    first_revision: int
    """The revision of the first event."""
    responses: Sequence[EncodedEvents]
    size_bytes: int
    """Estimated bytes of memory that the events use, counted once for all watches."""


class Progress(NamedTuple):
    """A progress notification: all events up to a revision have been sent."""

    watch: Watch | None
    """The notified watch, or None for all watches of the stream."""
    revision: int


class Compacted(NamedTuple):
    """The cancellation of a watch whose next events were compacted or are too large to send."""

    watch: Watch
    compacted_revision: int


class Ending(Enum):
    """The reason why a stream has ended, delivered as its last item."""

    STOPPED = "the node is stopping"
    CLOSED = "the reader disconnected"
    NO_LEADER = "the stream requires a leader, and there has been none for too long"


class WatchStream:
    """The watches of one client's stream. Use `Watches.open`."""

    def __init__(self, watches: "Watches", *, needs_leader: bool) -> None:
        self._watches = watches
        self.needs_leader = needs_leader
        """Whether the stream ends after too long without a leader."""
        self.watches: dict[Watch, None] = {}
        self.behind: dict[Watch, None] = {}
        """The watches that are catching up."""
        self.size_bytes = 0
        """Bytes of queued events."""
        self.last_page: LastPage | None = None
        self.owes_progress = False
        """Whether a stream-wide progress notification is due as soon as no watch is behind."""
        self._queue: deque[bytes | Events | Progress | Compacted] = deque()
        self._backlog_start: tuple[int, Watch] | None = None
        """The first revision that `with_backlog` dequeued after its first item, with one of its watches."""
        self._answers = 0
        self._ending: Ending | None = None
        self.is_read = False
        """Whether the reader has drained the queue and is waiting for more."""
        self.on_item: Callable[[], None] | None = None
        """Callback that wakes a waiting reader to `poll` again."""

    @property
    def revision(self) -> int:
        """The latest revision dispatched to this node's live watches."""
        return self._watches.revision

    def watch(self, selection: Selection, start_revision: int = 0, *, notifies: bool = False) -> Watch:
        """Start a watch at `start_revision`, or at the next revision if that is 0.

        With `notifies`, the watch gets periodic progress notifications while it is live and idle. Raises `Overloaded`
        if there are too many watches.
        """
        return self._watches.add(self, selection, start_revision, notifies=notifies)

    def cancel(self, watch: Watch) -> None:
        """Cancel a watch. `poll` then skips events that are only for cancelled watches."""
        self._watches.remove(watch)

    def ask_progress(self) -> None:
        """Request a `Progress` item, sent once all watches have reached the cluster's current revision.

        No item is sent if the linearizable read for that revision fails, or if a watch starts beyond the next revision.
        """
        self._watches.ask_progress(self)

    def close(self) -> None:
        """Close the stream and cancel its watches, after the reader has disconnected."""
        self._watches.close(self)
        self.on_item = None

    # Called by the service

    async def next(self) -> "bytes | Events | Progress | Compacted | Ending":
        """Wait for the next item and return it."""
        while (item := self.poll()) is None:
            has_item = asyncio.Event()
            self.on_item = has_item.set
            try:
                await has_item.wait()
            finally:
                self.is_read = False
        return item

    def poll(self) -> "bytes | Events | Progress | Compacted | Ending | None":
        """Return the next item, or None and call `on_item` later. A bytes item is a response from `answer`."""
        self._backlog_start = None
        while not self.is_read:
            if self._ending is not None:
                return self._ending
            if self._queue:
                item = self._queue.popleft()
                if isinstance(item, Events):
                    self._release(item)
                elif isinstance(item, bytes):
                    self._answers -= 1
                if not _is_void(item):
                    return item
                continue
            self.is_read = True
            if self.behind:
                self._watches.catch_up(self)
        return None

    def with_backlog(self, first: Events) -> list[Events]:
        """Return `first`, which `poll` just returned, plus the next events, dequeued up to the backlog limits.

        If the stream lags, each watch's events are combined, because a response costs a client far more than an event.
        """
        items, size_bytes, responses = [first], first.size_bytes, _response_count(first)
        while self._queue and isinstance(item := self._queue[0], Events):
            count = _response_count(item)
            if size_bytes + item.size_bytes > BACKLOG_BYTES or responses + count > BACKLOG_RESPONSES:
                break
            self._queue.popleft()
            self._release(item)
            items.append(item)
            size_bytes += item.size_bytes
            responses += count
        if len(items) == 1:
            return items
        self._backlog_start = items[1].first_revision, items[1].watches[0]
        return _joined_by_watch(items) if responses > LAGGING_RESPONSES else items

    def answer(self, response: bytes) -> None:
        """Append a response from the service to the queue."""
        self._answers += 1
        self._push(response)

    @property
    def is_full(self) -> bool:
        """Whether too many responses are queued to accept another request."""
        return self._answers >= MAX_ANSWERS

    @property
    def is_ended(self) -> bool:
        """Whether the stream has ended, so that the reader only gets the `Ending`."""
        return self._ending is not None

    def first_unsent(self) -> tuple[int, Watch] | None:
        """Return the lowest next revision among the backlog, the first queued events and the lagging watches.

        The result also has that revision's watch. It is None if no events are unsent and no watch lags.
        """
        firsts = [] if self._backlog_start is None else [self._backlog_start]
        for item in self._queue:
            if isinstance(item, Events) and not _is_void(item):
                firsts.append((item.first_revision, item.watches[0]))
                break
        firsts += [(watch.next_revision, watch) for watch in self.behind]
        return min(firsts, key=lambda first: first[0], default=None)

    # Called by `Watches`

    def push_events(self, events: Events) -> None:
        """Queue events for one or more watches."""
        self.size_bytes += events.size_bytes
        self._watches.queued_bytes += events.size_bytes
        for watch in events.watches:
            watch.is_quiet = False
        self._push(events)

    def push(self, item: Progress | Compacted) -> None:
        """Queue a notification. In a long queue, it replaces a trailing `Progress` for the same watch."""
        last = self._queue[-1] if len(self._queue) >= MAX_ANSWERS else None
        if isinstance(last, Progress) and last.watch is item.watch:
            self._queue.pop()
        self._push(item)

    def _push(self, item: bytes | Events | Progress | Compacted) -> None:
        self._queue.append(item)
        self.wake()

    def wake(self) -> None:
        """Wake the reader so that it polls again."""
        was_read, self.is_read = self.is_read, False
        if was_read and self.on_item is not None:
            self.on_item()

    def _release(self, events: Events) -> None:
        self.size_bytes -= events.size_bytes
        self._watches.queued_bytes -= events.size_bytes

    def drop_events(self) -> dict[Watch, int]:
        """Drop queued events and `Progress` items. Return the first dropped revision of each active watch."""
        starts: dict[Watch, int] = {}
        kept: deque[bytes | Events | Progress | Compacted] = deque()
        for item in self._queue:
            if isinstance(item, Events):
                self._release(item)
                for watch in item.watches:
                    if not watch.is_over:
                        starts.setdefault(watch, item.first_revision)
            elif isinstance(item, Progress):
                self.owes_progress |= item.watch is None
            else:
                kept.append(item)
        self._queue = kept
        return starts

    def end(self, ending: Ending) -> None:
        """End the stream: discard the queue and deliver only the reason."""
        self.drop_events()
        self._queue.clear()
        self._ending = self._ending or ending
        self.wake()


def _response_count(events: Events) -> int:
    return len(events.watches) * len(events.responses)


def _joined_by_watch(items: list[Events]) -> list[Events]:
    """Regroup the events into one item per watch. Watches with the same events still share an item."""
    positions: dict[Watch, list[int]] = {}
    for position, item in enumerate(items):
        for watch in item.watches:
            positions.setdefault(watch, []).append(position)
    groups: dict[tuple[int, ...], list[Watch]] = {}
    for watch, of_watch in positions.items():
        groups.setdefault(tuple(of_watch), []).append(watch)
    return [_joined([items[position] for position in group], watches) for group, watches in groups.items()]


def _joined(items: list[Events], watches: list[Watch]) -> Events:
    """Combine items into one response with the last one's header. A single item keeps its responses."""
    responses = items[-1].responses
    if len(items) > 1:
        events = [event for item in items for each in item.responses for event in each.events]
        responses = [EncodedEvents(responses[-1].revision, events)]
    return tuple.__new__(Events, (watches, items[0].first_revision, responses, sum(item.size_bytes for item in items)))


def _is_void(item: bytes | Events | Progress | Compacted) -> bool:
    """Return whether an event or progress item is only for cancelled watches."""
    if isinstance(item, Events):
        return all(watch.is_over for watch in item.watches)
    return isinstance(item, Progress) and item.watch is not None and item.watch.is_over
