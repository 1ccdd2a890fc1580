"""Watchers that move between nodes and check their events against the model.

A watch must receive its events exactly once and in order, except those lost to compaction. After a reconnect, it
resumes after the highest header revision that it has seen, ignoring cancellations. Such a header must therefore not be
ahead of an undelivered event. The fragments of a response count as one response.
"""

import asyncio
from collections import deque
from collections.abc import Iterator, Sequence
from typing import Final, NoReturn

from meteora.client.core.etcd_methods import WATCH
from meteora.client.core.outcome import Failure
from meteora.client.net.bidi_stream import BidiStream
from meteora.pb.etcd import kv_pb2, rpc_pb2
from meteora.state.keyspace.transaction import is_in_range
from meteora.testing.answers import key_value
from meteora.testing.api import Apis
from meteora.testing.api_clients import SimulatedPool
from meteora.testing.cluster import Cluster
from meteora.testing.keyspace import Change
from meteora.testing.logins import EtcdLogin
from meteora.testing.requests import ALL, ENDS, KEYS

MAX_WATCHES: Final = 3
"""Maximum number of watches on one stream."""

CALL_SECONDS: Final = (0.5, 5.0, 60.0)
"""Choices for the mean duration of a stream, in seconds."""

PAUSE_SECONDS: Final = (0.0, 0.0, 0.3, 2.0)
"""Choices for the maximum seconds that a watcher pauses after a response. Each stream picks one."""

POLL_SECONDS: Final = 0.2
ASK_RATE: Final = 0.1
"""Probability that a watcher sends a progress request after reading a response."""

WatchCall = BidiStream[rpc_pb2.WatchRequest, rpc_pb2.WatchResponse]

EVERYTHING: Final = -1
"""The watch id of a progress notification that covers all watches on a stream."""

_LACKS_LOGIN: Final = ("user name is empty", "invalid auth token")


class _Watch:
    """A watched range and its progress."""

    def __init__(self, cluster: Cluster, number: int) -> None:
        choose = cluster.random.choice
        key, end = choose(KEYS), choose((*ENDS, ALL))
        self.request = rpc_pb2.WatchCreateRequest(
            key=key,
            range_end=end if end == ALL or end > key else b"",
            watch_id=number,
            progress_notify=choose((False, True)),
            filters=choose(((), (), (), ("NOPUT",), ("NODELETE",))),
            prev_kv=choose((False, True)),
            fragment=choose((False, True)),
        )
        """The create request. `start_revision` is the first unseen revision, or 0 until the watch is created."""
        self._keyspace = cluster.keyspace
        self._fragments: list[rpc_pb2.WatchResponse] = []
        """The fragments of an incomplete response."""

    def begin(self) -> rpc_pb2.WatchRequest:
        """Return the request that creates or resumes the watch."""
        self._fragments.clear()
        return rpc_pb2.WatchRequest(create_request=self.request)

    def missing(self, last_revision: int) -> Iterator[kv_pb2.Event]:
        """Yield the expected events up to `last_revision` that the watch has not received."""
        model = self._keyspace.model
        assert model is not None
        for revision in range(max(self.request.start_revision, 2), last_revision + 1):
            yield from (self._event(revision, change) for change in model.changes(revision) if self._wants(change))

    def _wants(self, change: Change) -> bool:
        request = self.request
        is_left_out = (request.NODELETE if change.new is None else request.NOPUT) in request.filters
        return is_in_range(change.key, request.key, request.range_end) and not is_left_out

    def _event(self, revision: int, change: Change) -> kv_pb2.Event:
        key, new, old = change
        return kv_pb2.Event(
            type=kv_pb2.Event.DELETE if new is None else kv_pb2.Event.PUT,
            kv=kv_pb2.KeyValue(key=key, mod_revision=revision) if new is None else key_value(key, new),
            prev_kv=key_value(key, old) if old is not None and self.request.prev_kv else None,
        )

    def take(self, response: rpc_pb2.WatchResponse) -> None:
        """Check a response, and advance the watch's progress."""
        revision = response.header.revision
        if response.fragment or self._fragments:
            self._take_fragment(response)
        elif response.canceled:
            self._take_end(response)
        elif response.created and not self.request.start_revision:
            self.request.start_revision = revision + 1
        elif response.events:
            self._take_events(response.events, revision)
        else:
            self.check_progress(revision)

    def _take_fragment(self, response: rpc_pb2.WatchResponse) -> None:
        self._fragments.append(response)
        if not (self.request.fragment and response.events and response.header == self._fragments[0].header):
            self._fail(f"these are not the fragments of one response: {self._fragments}")
        if not response.fragment:
            self._take_events([event for each in self._fragments for event in each.events], response.header.revision)
            self._fragments.clear()

    def _take_events(self, events: Sequence[kv_pb2.Event], header_revision: int) -> None:
        last_revision = events[-1].kv.mod_revision
        if header_revision < last_revision:
            self._fail(f"a response at revision {header_revision} contains later events: {events}")
        expected = list(self.missing(last_revision)) if last_revision <= self._keyspace.revision else []
        model, first_revision = self._keyspace.model, events[0].kv.mod_revision
        if list(events) != expected and model is not None and first_revision <= model.compacted:
            # The events of the compacted revision have no previous versions.
            for event in (each for each in expected if each.kv.mod_revision == first_revision):
                event.ClearField("prev_kv")
        if list(events) != expected:
            self._fail(f"received the events {events}, but expected {expected}")
        self.request.start_revision = last_revision + 1
        self.check_progress(header_revision)

    def check_progress(self, revision: int) -> None:
        """Check that all events up to `revision` were delivered, and advance past it."""
        if revision > self._keyspace.revision or any(self.missing(revision)):
            self._fail(f"progress up to revision {revision} was reported too early")
        self.request.start_revision = max(self.request.start_revision, revision + 1)

    def _take_end(self, response: rpc_pb2.WatchResponse) -> None:
        model = self._keyspace.model
        if model is None or not self.request.start_revision < response.compact_revision <= model.compacted:
            self._fail(f"the watch was cancelled unexpectedly: {response}")
        self.request.start_revision = response.compact_revision

    def _fail(self, what: str) -> NoReturn:
        self._keyspace.fail("watch events match the model", f"{self.request}: {what}")


class Watcher:
    """A client that watches some ranges."""

    def __init__(self, apis: Apis, number: int) -> None:
        self._cluster = cluster = apis.cluster
        self._random = cluster.random
        self._watches = {each: _Watch(cluster, each) for each in range(1, 2 + self._random.randrange(MAX_WATCHES))}
        self._process = cluster.loop.new_process(f"watcher{number}")
        self._pool = SimulatedPool(apis, self._process)
        self._login = EtcdLogin(self._pool)
        self._needs_login = False
        self._is_over = False
        self._reads_slowly = True
        self._asked_at: deque[int] = deque()
        """The latest revision at the time of each progress request. A response for `EVERYTHING` removes the oldest
        item.
        """
        self._watching: asyncio.Task[None] | None = None

    def start(self) -> None:
        """Start watching."""
        self._cluster.loop.call_in(self._process, 0.0, self._begin)

    def _begin(self) -> None:
        self._watching = asyncio.ensure_future(self._work())

    def hurry(self) -> None:
        """Read without pauses from now on."""
        self._reads_slowly = False

    def is_complete(self) -> bool:
        """Return whether every watch was created and has received its events up to the latest revision."""
        revision = self._cluster.keyspace.revision
        return all(each.request.start_revision and not any(each.missing(revision)) for each in self._watches.values())

    async def stop(self) -> None:
        """Stop watching, and wait for the current stream to close."""
        self._is_over = True
        assert self._watching is not None
        await self._watching

    async def _work(self) -> None:
        while not self._is_over:
            machine = self._random.choice(list(self._cluster.machines.values()))
            if self._needs_login:
                await self._login.log_in(machine)
                self._needs_login = False
            first, *others = (watch.begin() for watch in self._watches.values())
            call = await self._pool.open_stream(machine.kv_address, WATCH, first, self._login.headers)
            if not isinstance(call, Failure):
                for request in others:
                    call.send(request)
                await self._follow(call)
                call.close()
            await asyncio.sleep(self._random.uniform(0, POLL_SECONDS))

    async def _follow(self, call: WatchCall) -> None:
        """Read the responses of one call."""
        self._asked_at.clear()
        created: set[int] = set()
        ends_at = self._cluster.loop.now + self._random.expovariate(1 / self._random.choice(CALL_SECONDS))
        pause_seconds = self._random.choice(PAUSE_SECONDS)
        while not (self._is_over or call.is_over) and self._cluster.loop.now < ends_at:
            response = await call.next(POLL_SECONDS)
            if not isinstance(response, rpc_pb2.WatchResponse):
                continue
            if self._cluster.conditions.token_seconds and response.cancel_reason.endswith(_LACKS_LOGIN):
                self._needs_login = True
                return
            self._take(response, created)
            if response.canceled:
                call.send(self._watches[response.watch_id].begin())
            if self._random.random() < ASK_RATE:
                self._asked_at.append(self._cluster.keyspace.revision)
                call.send(rpc_pb2.WatchRequest(progress_request=rpc_pb2.WatchProgressRequest()))
            if self._reads_slowly:
                await asyncio.sleep(self._random.uniform(0, pause_seconds))

    def _take(self, response: rpc_pb2.WatchResponse, created: set[int]) -> None:
        if response.watch_id != EVERYTHING:
            self._watches[response.watch_id].take(response)
            if response.canceled:
                created.remove(response.watch_id)
            else:
                created.add(response.watch_id)
            return
        # Several progress requests may share one response.
        if not self._asked_at or response.header.revision < self._asked_at.popleft():
            self._cluster.keyspace.fail(
                "watch events match the model", f"unrequested or stale progress notification: {response}"
            )
        for watch_id in created:
            self._watches[watch_id].check_progress(response.header.revision)
