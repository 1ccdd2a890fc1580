"""One stream of watches: all that its reader has yet to take, in order.

Beyond `MAX_STREAM_BYTES` the stream drops the events that wait, and its watches go back to the first of them: they go
on from the disk once the reader takes something again (see `meteora.node.watch.watches`). So nothing is lost, and a
reader that stands still costs little memory.

Rule: an answer about progress promises that all earlier events were sent. So it is dropped together with them.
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
"""Bytes of events that wait for one stream: those of a few writes to the log. A single response may be longer."""

MAX_ANSWERS: Final = 1_000
"""Answers to requests that wait for one stream. With more, the stream takes no further request."""

ITEM_BYTES: Final = 200
"""Memory that events take beside their own bytes."""

LAGGING_RESPONSES: Final = 128
"""Waiting responses above which a stream lags, as on etcd. Then a response may have the events of several revisions."""

BACKLOG_BYTES: Final = 256 << 10
BACKLOG_RESPONSES: Final = 10_000
"""Bytes and responses of the waiting events that a reader takes at once. They bound the work of one join."""


class Watch:
    """The range of one watcher, and its progress."""

    __slots__ = ("convoy", "convoy_until", "is_new", "is_over", "is_quiet", "next_revision", "selection", "stream")

    def __init__(self, stream: "WatchStream", selection: Selection, next_revision: int) -> None:
        self.stream = stream
        self.selection = selection
        self.next_revision = next_revision
        """The first revision that the watch has not got. A live watch does not update it."""
        self.is_new = True
        """Whether the watch has never had a turn at the history."""
        self.convoy = 0
        self.convoy_until = -1
        """The number of the watch's last convoy, and the revision after which it leaves that."""
        self.is_over = False
        self.is_quiet = True
        """Whether no event came since the last answer about its progress was due."""


class Events(NamedTuple):
    """Events of watches that want the same, as responses that each have a revision of their own in the header."""

    watches: Sequence[Watch]
    first_revision: int
    """The revision of the first event."""
    responses: Sequence[EncodedEvents]
    size_bytes: int
    """Memory that the events take, once for all watches."""


class Progress(NamedTuple):
    """A promise that no event up to a revision is still to come."""

    watch: Watch | None
    """None: the promise is for all watches of the stream."""
    revision: int


class Compacted(NamedTuple):
    """The end of a watch whose next events were removed."""

    watch: Watch
    compacted_revision: int


class Ending(Enum):
    """Why a stream has ended: the last item that it has."""

    STOPPED = "the node is stopping"
    CLOSED = "its reader has gone"
    NO_LEADER = "the stream requires a leader, and there has been none for too long"


class WatchStream:
    """The watches of one client's stream. Use `Watches.open`."""

    def __init__(self, watches: "Watches", *, needs_leader: bool) -> None:
        self._watches = watches
        self.needs_leader = needs_leader
        """Whether the stream ends when there is no leader."""
        self.watches: dict[Watch, None] = {}
        self.behind: dict[Watch, None] = {}
        """The watches that have yet to catch up."""
        self.size_bytes = 0
        """Bytes of the events that wait."""
        self.last_page: LastPage | None = None
        self.owes_progress = False
        """Whether an answer about the progress of all watches is due as soon as none is behind."""
        self._queue: deque[bytes | Events | Progress | Compacted] = deque()
        self._backlog_start: tuple[int, Watch] | None = None
        """The first revision of the backlog that the reader is sending, with one of its watches."""
        self._answers = 0
        self._ending: Ending | None = None
        self.is_read = False
        """Whether the reader has taken everything, and waits for more."""
        self.on_item: Callable[[], None] | None = None
        """Called when a reader that waits should `poll` again."""

    @property
    def revision(self) -> int:
        """The revision that all watches have got, or will get before any later one."""
        return self._watches.revision

    def watch(self, selection: Selection, start_revision: int = 0, *, notifies: bool = False) -> Watch:
        """Begin a watch at `start_revision`; 0: with the next revision. Raises `Overloaded` if there are too many.

        `notifies`: the watch gets its progress from time to time while nothing else happens.
        """
        return self._watches.add(self, selection, start_revision, notifies=notifies)

    def cancel(self, watch: Watch) -> None:
        """End a watch. Its events that still wait are dropped."""
        self._watches.remove(watch)

    def ask_progress(self) -> None:
        """Answer with `Progress` once all watches have got to the latest revision that anybody knows at this moment.

        There is no answer while a watch begins beyond the next revision.
        """
        self._watches.ask_progress(self)

    def close(self) -> None:
        """End the stream with all its watches. The reader has gone."""
        self._watches.close(self)
        self.on_item = None

    # For the service

    async def next(self) -> "bytes | Events | Progress | Compacted | Ending":
        """Return the next item, once there is one."""
        while (item := self.poll()) is None:
            has_item = asyncio.Event()
            self.on_item = has_item.set
            try:
                await has_item.wait()
            finally:
                self.is_read = False
        return item

    def poll(self) -> "bytes | Events | Progress | Compacted | Ending | None":
        """Return the next item, or None and then call `on_item`. Bytes are an answer of the service itself."""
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
        """Return the events that `poll` has just returned, and take those that wait directly behind them.

        If the stream lags, the events of each watch are joined: a response costs a client far more than an event.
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
        """Add an answer of the service, behind all that waits."""
        self._answers += 1
        self._push(response)

    @property
    def is_full(self) -> bool:
        """Whether so many answers wait that the stream takes no further request."""
        return self._answers >= MAX_ANSWERS

    @property
    def is_ended(self) -> bool:
        """Whether the reader gets nothing but the reason why the stream has ended."""
        return self._ending is not None

    def first_unsent(self) -> tuple[int, Watch] | None:
        """Return the oldest revision that a watch has yet to get, with that watch; None if none has."""
        firsts = [] if self._backlog_start is None else [self._backlog_start]
        for item in self._queue:
            if isinstance(item, Events) and not _is_void(item):
                firsts.append((item.first_revision, item.watches[0]))
                break
        firsts += [(watch.next_revision, watch) for watch in self.behind]
        return min(firsts, key=lambda first: first[0], default=None)

    # For the watches

    def push_events(self, events: Events) -> None:
        """Add events of some watches."""
        self.size_bytes += events.size_bytes
        self._watches.queued_bytes += events.size_bytes
        for watch in events.watches:
            watch.is_quiet = False
        self._push(events)

    def push(self, item: Progress | Compacted) -> None:
        """Add anything else. For a reader that stands still, an answer about progress replaces the one before."""
        last = self._queue[-1] if len(self._queue) >= MAX_ANSWERS else None
        if isinstance(last, Progress) and last.watch is item.watch:
            self._queue.pop()
        self._push(item)

    def _push(self, item: bytes | Events | Progress | Compacted) -> None:
        self._queue.append(item)
        self.wake()

    def wake(self) -> None:
        """Have the reader look at the stream again."""
        was_read, self.is_read = self.is_read, False
        if was_read and self.on_item is not None:
            self.on_item()

    def _release(self, events: Events) -> None:
        self.size_bytes -= events.size_bytes
        self._watches.queued_bytes -= events.size_bytes

    def drop_events(self) -> dict[Watch, int]:
        """Drop all events that wait. Return the revision from which each watch needs its events again."""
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
        """Let the reader take no more than `ending`."""
        self.drop_events()
        self._queue.clear()
        self._ending = self._ending or ending
        self.wake()


def _response_count(events: Events) -> int:
    return len(events.watches) * len(events.responses)


def _joined_by_watch(items: list[Events]) -> list[Events]:
    """Return the same events, with each watch in one item. Watches of the same events still share them."""
    positions: dict[Watch, list[int]] = {}
    for position, item in enumerate(items):
        for watch in item.watches:
            positions.setdefault(watch, []).append(position)
    groups: dict[tuple[int, ...], list[Watch]] = {}
    for watch, of_watch in positions.items():
        groups.setdefault(tuple(of_watch), []).append(watch)
    return [_joined([items[position] for position in group], watches) for group, watches in groups.items()]


def _joined(items: list[Events], watches: list[Watch]) -> Events:
    """Join items into one response, with the header of the last. Watches that wait for only one item are still live."""
    responses = items[-1].responses
    if len(items) > 1:
        events = [event for item in items for each in item.responses for event in each.events]
        responses = [EncodedEvents(responses[-1].revision, events)]
    return tuple.__new__(Events, (watches, items[0].first_revision, responses, sum(item.size_bytes for item in items)))


def _is_void(item: bytes | Events | Progress | Compacted) -> bool:
    """Return whether the watches of an item are over."""
    if isinstance(item, Events):
        return all(watch.is_over for watch in item.watches)
    return isinstance(item, Progress) and item.watch is not None and item.watch.is_over
