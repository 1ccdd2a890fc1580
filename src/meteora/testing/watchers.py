"""Watchers that go from node to node: each must see exactly what the log says, once and in order.

A watcher does what clients of etcd do: after a break it resumes after the last header's revision. So each header is
a promise that no event up to its revision is still to come. The fragments of a response count as one response.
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
"""Watches of one call."""

CALL_SECONDS: Final = (0.5, 5.0, 60.0)
"""The length of a call, on average: one of these."""

PAUSE_SECONDS: Final = (0.0, 0.0, 0.3, 2.0)
"""Between two responses that a watcher reads: one of these for each call."""

POLL_SECONDS: Final = 0.2
ASK_RATE: Final = 0.1
"""How often a watcher that has read a response asks for a promise."""

WatchCall = BidiStream[rpc_pb2.WatchRequest, rpc_pb2.WatchResponse]

EVERYTHING: Final = -1
"""The id in a promise for all watches of a call."""

_LACKS_LOGIN: Final = ("user name is empty", "invalid auth token")


class _Watch:
    """One range, and how much of its changes is known."""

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
        """Its start is the first revision that is not known; 0 before the first call."""
        self._keyspace = cluster.keyspace
        self._fragments: list[rpc_pb2.WatchResponse] = []
        """The parts of an incomplete response."""

    def begin(self) -> rpc_pb2.WatchRequest:
        """Return the request for all that is not known."""
        self._fragments.clear()
        return rpc_pb2.WatchRequest(create_request=self.request)

    def missing(self, last_revision: int) -> Iterator[kv_pb2.Event]:
        """Return the events up to a revision that are not known."""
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
        """Check a response, and note what is known by it."""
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
            self.take_promise(revision)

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
            self._fail(f"the header of revision {header_revision} comes with the later events {events}")
        expected = list(self.missing(last_revision)) if last_revision <= self._keyspace.revision else []
        model, first_revision = self._keyspace.model, events[0].kv.mod_revision
        if list(events) != expected and model is not None and first_revision <= model.compacted:
            # The events of the compacted revision have no previous versions.
            for event in (each for each in expected if each.kv.mod_revision == first_revision):
                event.ClearField("prev_kv")
        if list(events) != expected:
            self._fail(f"received the events {events}, but expected {expected}")
        self.request.start_revision = last_revision + 1
        self.take_promise(header_revision)

    def take_promise(self, revision: int) -> None:
        """Take note that no event up to a revision is still to come."""
        if revision > self._keyspace.revision or any(self.missing(revision)):
            self._fail(f"progress up to revision {revision} was reported too early")
        self.request.start_revision = max(self.request.start_revision, revision + 1)

    def _take_end(self, response: rpc_pb2.WatchResponse) -> None:
        model = self._keyspace.model
        if model is None or not self.request.start_revision < response.compact_revision <= model.compacted:
            self._fail(f"the watch was cancelled unexpectedly: {response}")
        self.request.start_revision = response.compact_revision

    def _fail(self, what: str) -> NoReturn:
        self._keyspace.fail("watches see what the log says", f"{self.request}: {what}")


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
        self._is_patient = True
        self._asked_at: deque[int] = deque()
        """The revisions that were there when the watcher asked for promises that have not come."""
        self._watching: asyncio.Task[None] | None = None

    def start(self) -> None:
        """Begin to watch."""
        self._cluster.loop.call_in(self._process, 0.0, self._begin)

    def _begin(self) -> None:
        self._watching = asyncio.ensure_future(self._work())

    def hurry(self) -> None:
        """Read without pauses from now on."""
        self._is_patient = False

    def is_complete(self) -> bool:
        """Return whether nothing is missing."""
        revision = self._cluster.keyspace.revision
        return all(each.request.start_revision and not any(each.missing(revision)) for each in self._watches.values())

    async def stop(self) -> None:
        """End the last call."""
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
            if self._is_patient:
                await asyncio.sleep(self._random.uniform(0, pause_seconds))

    def _take(self, response: rpc_pb2.WatchResponse, created: set[int]) -> None:
        if response.watch_id != EVERYTHING:
            self._watches[response.watch_id].take(response)
            if response.canceled:
                created.remove(response.watch_id)
            else:
                created.add(response.watch_id)
            return
        # Questions may share an answer.
        if not self._asked_at or response.header.revision < self._asked_at.popleft():
            self._cluster.keyspace.fail(
                "watches see what the log says", f"unrequested or stale progress notification: {response}"
            )
        for watch_id in created:
            self._watches[watch_id].take_promise(response.header.revision)
