"""Watches: every event once and in order, whatever the readers, the log and the disk do."""

import asyncio
from collections import defaultdict
from contextlib import asynccontextmanager
from itertools import product
from random import Random

import pytest

from meteora.errors import NotApplied, Overloaded
from meteora.node.lifecycle import Lifecycle
from meteora.node.watch import watches
from meteora.node.watch.stream import BACKLOG_BYTES, LAGGING_RESPONSES, Compacted, Ending, Events, Progress, Watch
from meteora.node.watch.watches import Watches
from meteora.state.command import Command, CommandKind, raise_level
from meteora.state.keyspace import events
from meteora.state.keyspace.events import Selection
from meteora.state.keyspace.records import encode_revision
from meteora.state.keyspace.transaction import is_in_range
from meteora.state.machine import StateMachine
from meteora.testing.keyspace import Model
from tests.unit.state.keyspace.test_keyspace import ENDS, KEYS
from tests.unit.state.keyspace.test_staging import long_from
from tests.unit.state.keyspace.test_store import LEVEL, some_entries
from tests.unit.state.state_machines import delete, entry_of, put

ELECTION_SECONDS = 1.0
PROGRESS_SECONDS = 600.0


class Encoded(bytes):
    """An event as watchers are sent it: as long as its values."""

    event: events.Event


def encode(event):
    encoded = Encoded(b"x" * sum(len(pair.value) for pair in (event.pair, event.previous) if pair is not None))
    encoded.event = event
    return encoded


class Node:
    """The watches of a state machine, which tests apply entries to."""

    def __init__(self, machine, lifecycle):
        self.machine = machine
        self.has_leader = True
        self.watches = Watches(
            machine,
            lifecycle,
            ask_leader=self.ask_leader,
            random_below=lambda _: 0,
            seed=1,
            election_seconds=ELECTION_SECONDS,
            progress_seconds=PROGRESS_SECONDS,
        )
        self.index = machine.applied_index

    def ask_leader(self, _):
        if not self.has_leader:
            raise NotApplied("no leader")
        answer = asyncio.get_running_loop().create_future()
        answer.set_result(None)
        return answer

    def apply(self, *commands):
        """Apply one entry."""
        self.index += 1
        self.machine.apply([entry_of(self.index, *commands)])


@asynccontextmanager
async def running(path):
    machine = StateMachine.open(path)
    lifecycle = Lifecycle(asyncio.get_running_loop(), run_pass=lambda: None, give_up=lambda _: None)
    try:
        node = Node(machine, lifecycle)
        node.apply(raise_level(LEVEL))
        yield node
        assert not lifecycle.failed.done(), lifecycle.failed.exception()
    finally:
        lifecycle.is_over = True
        if lifecycle.tasks:
            await asyncio.wait(lifecycle.tasks)
        lifecycle.failed.cancel()
        machine.close()


@pytest.fixture
def run(tmp_path):
    """Runs a test with a node of its own."""

    def run(test):
        async def whole():
            async with running(tmp_path / "kv") as node:
                await test(node)

        asyncio.run(whole())

    return run


def compaction_to(revision):
    return Command(CommandKind.COMPACT, 0, 0, 0, False, b"", encode_revision(revision))


# Under all that can happen


class Created(bytes):
    """The answer to the request for a watch."""

    watch: Watch


class Checker:
    """Reads one stream, and compares what its watches are told with a plain model."""

    def __init__(self, node, random, model):
        self._random = random
        self._pauses = Random(random.random())
        """The reader draws at times that no seed decides."""
        self._model = model
        self.stream = node.watches.open()
        self.starts = {}
        self.known = []
        """Watches whose creation was answered: only these are meant by what comes later."""
        self.told = defaultdict(list)
        self._headers = defaultdict(int)
        self.is_slow = random.random() < 0.5
        self._stripped = set()
        """Watches with the revisions that they have read as the compacted one."""
        self.promises = 0
        self.compacted = 0

    def begin(self):
        key, end = self._random.choice(KEYS), self._random.choice(ENDS)
        wants = [self._random.random() < 0.8 for _ in range(3)]
        start = self._random.choice([0, 0, self._random.randrange(1, self._model.revision + 4)])
        watch = self.stream.watch(Selection(encode, key, end, *wants), start)
        self.starts[watch] = start or self.stream.revision + 1
        created = Created()
        created.watch = watch
        self.stream.answer(created)

    def expected(self, watch, last):
        """Events from the watch's start up to a revision."""
        selection, expected = watch.selection, []
        for revision in range(max(self.starts[watch], 2), last + 1):
            before, after = self._model.history[revision - 1], self._model.history[revision]
            for key in sorted(before.keys() | after.keys()):
                old, new = before.get(key), after.get(key)
                wanted = selection.has_puts if new else selection.has_deletes
                if old != new and wanted and is_in_range(key, selection.key, selection.end):
                    previous = (
                        old.value
                        if old and selection.has_previous and (watch, revision) not in self._stripped
                        else None
                    )
                    expected.append((revision, key, new and new.value, previous))
        return expected

    async def read(self):
        while True:
            item = await self.stream.next()
            match item:
                case Created():
                    self.known.append(item.watch)
                case Events():
                    self._take_backlog(item)
                case Progress():
                    self.promises += 1
                    for watch in self.known:
                        if not watch.is_over:
                            assert self.told[watch] == self.expected(watch, item.revision)
                case Compacted():
                    self._check_compacted(item)
                case Ending():
                    return
            if self.is_slow:
                await asyncio.sleep(self._pauses.random() * 0.003)

    def _take_backlog(self, first):
        for item in self.stream.with_backlog(first):
            assert set(item.watches) <= set(self.known)
            self._take(item)

    def _take(self, item):
        for watch, response in product(item.watches, item.responses):
            told = self.told[watch]
            found = [each.event for each in response.events]
            assert found
            assert response.revision >= found[-1].revision
            assert self._headers[watch] < found[0].revision, "no event follows a header that covers it"
            self._headers[watch] = response.revision
            assert [each.revision for each in found] == sorted(each.revision for each in found)
            if found[0].revision <= self._model.compacted and not any(
                each.previous for each in found if each.revision == found[0].revision
            ):
                self._stripped.add((watch, found[0].revision))
            told += sorted(
                (each.revision, each.key, each.pair and each.pair.value, each.previous and each.previous.value)
                for each in found
            )

    def _check_compacted(self, item):
        self.compacted += 1
        told = self.told[item.watch]
        expected = self.expected(item.watch, self._model.revision)
        assert told == expected[: len(told)]
        assert item.compacted_revision <= self._model.compacted


@pytest.fixture
def small(monkeypatch):
    """All bounds are reached soon."""
    monkeypatch.setattr("meteora.node.watch.stream.LAGGING_RESPONSES", 2)
    monkeypatch.setattr(watches, "LIVE_BYTES", 5_000)
    monkeypatch.setattr(watches, "MAX_QUEUED_BYTES", 30_000)
    monkeypatch.setattr(watches, "MAX_STREAM_BYTES", 6_000)
    monkeypatch.setattr(watches, "WATCHES_AT_ONCE", 5)
    monkeypatch.setattr(watches, "NEAR_REVISIONS", 0)
    monkeypatch.setattr(events, "PAGE_CHANGES", 20)
    monkeypatch.setattr(watches, "PART_REVISIONS", 5)
    monkeypatch.setattr(events, "REST_CHANGES", 6)
    monkeypatch.setattr(events, "REVISION_BYTES", 100)


async def jump(follower, leader, folder):
    """Install a snapshot of the leader's state."""
    manifest = await leader.database.create_snapshot(folder / "out")
    state = await follower.machine.database.build(folder / "out", manifest, folder / f"kv-{manifest.index}")
    await follower.machine.adopt(state)
    follower.index = leader.applied_index


class Follower:
    """Applies what a leader does, and now and then misses some of it and gets a snapshot."""

    def __init__(self, node, random, folder):
        self._node = node
        self._random = random
        self._folder = folder
        self._missed = 0
        self.leader = StateMachine.open(folder / "leader")
        self.leader.apply([entry_of(1, raise_level(LEVEL))])

    async def apply(self, entries):
        self.leader.apply(entries)
        if self._missed or self._random.random() < 0.03:
            self._missed += 1
        else:
            with long_from(self._random.choice([0, 1_000])):
                self._node.machine.apply(entries)
        if self._missed > 3:
            await self.catch_up()

    async def catch_up(self):
        if self._missed:
            self._missed = 0
            await jump(self._node, self.leader, self._folder)


def do_something(checker, random):
    if random.random() < 0.3:
        checker.begin()
    if random.random() < 0.2:
        checker.stream.ask_progress()
    if random.random() < 0.1 and checker.stream.watches:
        checker.stream.cancel(random.choice(list(checker.stream.watches)))


async def until_promised(checkers, readers):
    """Each stream is told of its progress once more, and so has everything."""
    before = [each.promises for each in checkers]
    for each in checkers:
        # A stream with a watch for a later revision gets no progress.
        for watch, start in each.starts.items():
            if start > each.stream.revision + 1:
                each.stream.cancel(watch)
        each.stream.ask_progress()
    async with asyncio.timeout(20):
        while any(each.promises == count for each, count in zip(checkers, before, strict=True)):
            await asyncio.sleep(0.001)
            for reader in readers:
                assert not reader.done(), reader.result()


@pytest.mark.long
@pytest.mark.usefixtures("small")
@pytest.mark.parametrize("seed", range(12))
def test_each_watch_is_told_exactly_what_a_plain_model_says(tmp_path, run, seed):
    random = Random(seed)

    async def test(node):
        follower = Follower(node, random, tmp_path)
        model = Model()
        checkers = [Checker(node, random, model) for _ in range(6)]
        readers = [asyncio.create_task(each.read()) for each in checkers]
        for _ in range(150):
            await follower.apply(some_entries(random, follower.leader.applied_index, model))
            do_something(random.choice(checkers), random)
            if random.random() < 0.5:
                await asyncio.sleep(random.choice([0, 0, 0.001]))
        await follower.catch_up()
        await until_promised(checkers, readers)
        assert node.watches.revision == model.revision
        for each in checkers:
            each.stream.close()
        await asyncio.gather(*readers)
        assert len(node.watches) == node.watches.queued_bytes == 0
        follower.leader.close()

    run(test)


# One thing at a time

A = Selection(encode, b"a")


def test_live_events_of_a_revision_are_a_response_with_its_number(run):
    async def test(node):
        stream = node.watches.open()
        stream.watch(A)
        node.apply(put(b"a", b"1"), put(b"b", b""), put(b"a", b"2"))
        item = await stream.next()
        assert [(each.revision, len(each.events)) for each in item.responses] == [(2, 1), (4, 1)]

    run(test)


def test_overlapping_ranges_share_a_live_event(run):
    async def test(node):
        stream = node.watches.open()
        alike = {stream.watch(A._replace(end=end)) for end in (b"", b"b", b"c")}
        other = stream.watch(A._replace(end=b"d", has_previous=True))
        node.apply(put(b"a", b"1"))
        assert [set((await stream.next()).watches) for _ in range(2)] == [alike, {other}]

    run(test)


@pytest.fixture
def pages(monkeypatch):
    """Return a list that gets the first revision of each page of history. A page has ten changes."""
    firsts = []

    def read_page(*arguments, starts, max_bytes):
        firsts.append(min(starts.values()))
        return events.read_page(*arguments, starts=starts, max_bytes=max_bytes)

    monkeypatch.setattr(events, "PAGE_CHANGES", 10)
    monkeypatch.setattr(events, "REST_CHANGES", 1)
    monkeypatch.setattr(watches, "RECENT_WATCHES", 0)
    monkeypatch.setattr(watches, "read_page", read_page)
    return firsts


@pytest.mark.parametrize("end", [b"", b"b"])
def test_watch_of_quiet_keys_reads_no_history(run, pages, end):
    async def test(node):
        node.apply(put(b"a", b""), put(b"aa", b""), delete(b"aa"), *[put(b"b", b"")] * 200)
        stream = node.watches.open()
        stream.watch(A._replace(end=end), 5)
        stream.ask_progress()
        assert await stream.next() == Progress(None, 204)
        assert not pages

    run(test)


@pytest.mark.parametrize("quiet_keys", [1, 2, events.QUIET_KEYS])
@pytest.mark.parametrize("end", [b"", b"b"])
def test_skipping_misses_no_event(run, monkeypatch, end, quiet_keys):
    monkeypatch.setattr(events, "QUIET_KEYS", quiet_keys)
    keys = [b"a", b"ab", b"a", b"ab", b"b", b"a", b"b", b"a", b"ac", b"b", b"ac", b"ad", b"a"]

    async def test(node):
        node.apply(*[delete(key) if at in {3, 5} else put(key, b"") for at, key in enumerate(keys)])
        node.apply(*[put(b"b", b"")] * 100)
        for start in range(1, len(keys) + 2):
            stream = node.watches.open()
            stream.watch(A._replace(end=end), start)
            found = [each.event.revision for each in (await stream.next()).responses[0].events]
            assert found == [at for at, key in enumerate(keys, 2) if at >= start and is_in_range(key, b"a", end)]

    run(test)


def test_newcomers_share_the_next_pass_over_the_history(run, pages):
    async def test(node):
        node.apply(put(b"a", b""), *[put(b"b", b"")] * 199, delete(b"a"))
        waiting = []
        while len(pages) < 15:
            stream = node.watches.open()
            stream.watch(A, 3)
            waiting.append(asyncio.create_task(stream.next()))
            await asyncio.sleep(0)
            # This takes turns with the pages on their thread.
            await node.machine.database.read_history(lambda *_: None)
        await asyncio.gather(*waiting)
        assert pages == [*range(3, 203, 10)] * 2

    run(test)


def test_watch_gets_a_turn_beside_many_that_stay_behind(run, pages, monkeypatch):
    monkeypatch.setattr(watches, "WATCHES_AT_ONCE", 2)

    async def test(node):
        node.apply(*[put(b"a", b"")] * 100)
        stream = node.watches.open()
        _, chasing, hindmost = [stream.watch(A, start) for start in (87, 87, 2)]
        while hindmost not in (receivers := (await stream.next()).watches):
            assert len(pages) < 100
            if chasing in receivers:
                node.apply(*[put(b"a", b"")] * 10)

    run(test)


def test_a_full_entry_of_large_objects_is_told_live(run):
    async def test(node):
        stream = node.watches.open()
        stream.watch(A._replace(has_previous=True))
        node.apply(*[put(b"a", bytes(6_000))] * 175)
        await asyncio.sleep(0)
        assert not stream.behind

    run(test)


@pytest.mark.parametrize(("prompt_seconds", "is_held"), [(600, True), (0, False)])
def test_writes_wait_for_a_prompt_client_only(run, monkeypatch, prompt_seconds, is_held):
    monkeypatch.setattr("meteora.node.watch.backpressure.PROMPT_SECONDS", prompt_seconds)
    monkeypatch.setattr("meteora.node.watch.backpressure.HOLD_SECONDS", 600)
    monkeypatch.setattr("meteora.node.watch.backpressure.GAP_SECONDS", 600)
    monkeypatch.setattr(events, "PAGE_CHANGES", 10)
    monkeypatch.setattr(events, "REST_CHANGES", 1)

    async def test(node):
        node.apply(*[put(b"a", b"")] * 100)
        stream = node.watches.open()
        stream.watch(A, 1)
        await stream.next()
        node.apply(*[put(b"a", b"")] * 100)
        await stream.next()
        assert node.watches.backpressure.holds_writes == is_held

    run(test)


def test_stream_that_stands_still_costs_its_bound_and_misses_nothing(run, monkeypatch):
    monkeypatch.setattr(watches, "MAX_STREAM_BYTES", 10_000)

    async def test(node):
        stream = node.watches.open()
        stream.watch(A)
        for _ in range(1_000):
            node.apply(put(b"a", b"x" * 100))
            await asyncio.sleep(0)
            assert node.watches.queued_bytes <= 11_000
        assert (len(node.watches), node.watches.behind) == (1, 1)
        revisions = []
        while len(revisions) < 1_000:
            revisions += [event.event.revision for each in (await stream.next()).responses for event in each.events]
        assert revisions == list(range(2, 1_002))

    run(test)


def test_slow_streams_share_a_bound_and_a_quick_one_goes_on_live(run, monkeypatch):
    monkeypatch.setattr(watches, "MAX_QUEUED_BYTES", 20_000)

    async def test(node):
        slow, quick = [node.watches.open() for _ in range(50)], node.watches.open()
        for stream in (*slow, quick):
            stream.watch(A)
        for revision in range(2, 102):
            reading = asyncio.create_task(quick.next())
            await asyncio.sleep(0)
            node.apply(put(b"a", b"x" * 100))
            item = await reading
            assert [each.revision for each in item.responses] == [revision]
            assert not quick.behind
            await asyncio.sleep(0)
            assert node.watches.queued_bytes <= 20_000

    run(test)


def test_watch_behind_a_compaction_ends_and_a_live_one_does_not(run):
    async def test(node):
        live, past = node.watches.open(), node.watches.open()
        live.watch(A)
        node.apply(put(b"a", b"1"), put(b"a", b"2"), put(b"a", b"3"))
        behind = past.watch(A, 2)
        node.apply(compaction_to(4))
        item = await past.next()
        assert item == Compacted(behind, 4)
        node.apply(put(b"a", b"4"))
        assert [each.revision for _ in range(2) for each in (await live.next()).responses] == [2, 3, 4, 5]

    run(test)


def test_stream_that_needs_a_leader_ends_after_three_election_timeouts(run):
    async def test(node):
        needing, other = node.watches.open(needs_leader=True), node.watches.open()
        now = asyncio.get_running_loop().time()
        node.watches.check(now, has_leader=True)
        node.watches.check(now + 3 * ELECTION_SECONDS, has_leader=False)
        node.watches.check(now + 3 * ELECTION_SECONDS, has_leader=True)
        node.watches.check(now + 6 * ELECTION_SECONDS, has_leader=False)
        assert not needing.is_ended
        node.watches.check(now + 6.1 * ELECTION_SECONDS, has_leader=False)
        assert await needing.next() is Ending.NO_LEADER
        assert not other.is_ended

    run(test)


def test_progress_is_not_promised_while_no_leader_confirms_it(run):
    async def test(node):
        stream = node.watches.open()
        stream.watch(A)
        node.has_leader = False
        stream.ask_progress()
        node.has_leader = True
        await asyncio.sleep(0)
        node.apply(put(b"a", b""))
        assert isinstance(await stream.next(), Events)
        stream.ask_progress()
        assert await stream.next() == Progress(None, 2)

    run(test)


def test_progress_is_never_below_the_start_of_a_watch(run):
    async def test(node):
        stream = node.watches.open()
        stream.watch(A, 3)
        stream.ask_progress()
        await asyncio.sleep(0)
        node.apply(put(b"a", b""))
        stream.ask_progress()
        assert await stream.next() == Progress(None, 2)

    run(test)


def test_quiet_watch_is_told_of_its_progress_and_a_busy_one_is_not(run):
    async def test(node):
        stream = node.watches.open()
        quiet, busy = stream.watch(Selection(encode, b"b"), notifies=True), stream.watch(A, notifies=True)
        node.apply(put(b"a", b""))
        assert (await stream.next()).watches == [busy]
        now = asyncio.get_running_loop().time() + PROGRESS_SECONDS + 1
        node.watches.check(now, has_leader=True)
        assert await stream.next() == Progress(quiet, 2)
        node.watches.check(now, has_leader=True)
        stream.cancel(quiet)
        node.watches.check(now + PROGRESS_SECONDS, has_leader=True)
        assert await stream.next() == Progress(busy, 2)

    run(test)


def test_node_refuses_more_watches_than_it_has_memory_for(run, monkeypatch):
    monkeypatch.setattr(watches, "MAX_WATCHES_BYTES", 3 * watches.WATCH_BYTES)

    async def test(node):
        stream = node.watches.open()
        kept = [stream.watch(A) for _ in range(2)]
        with pytest.raises(Overloaded):
            stream.watch(A)
        stream.cancel(kept[0])
        stream.watch(A)

    run(test)


def test_watches_that_end_before_they_are_due_take_no_memory(run):
    async def test(node):
        stream = node.watches.open()
        for _ in range(1_000):
            stream.cancel(stream.watch(A, 1 << 60, notifies=True))
        assert len(node.watches._waiting._heap) <= 64
        assert len(node.watches._notified._heap) <= 64

    run(test)


def test_watch_waits_for_a_revision_that_no_float_holds(run):
    """Only compiled code would round it."""

    async def test(node):
        node.watches.open().watch(A, 2**53 + 1)
        assert node.watches._waiting.next == 2**53 + 1

    run(test)


def test_stop_ends_all_streams_and_those_opened_later(run):
    async def test(node):
        stream = node.watches.open()
        reading = asyncio.create_task(stream.next())
        await asyncio.sleep(0)
        node.watches.end()
        assert await reading is Ending.STOPPED
        assert await node.watches.open().next() is Ending.STOPPED

    run(test)


# A stream that lags


def watches_of(stream, key, end=b"", count=1):
    return [stream.watch(Selection(encode, key, end, True, True, False)) for _ in range(count)]


def take_backlog(stream):
    """Return the responses of each watch: the revision of the header, and those of the events."""
    found = defaultdict(list)
    for item in stream.with_backlog(stream.poll()):
        for watch, (header, encoded) in product(item.watches, item.responses):
            found[watch].append((header, [each.event.revision for each in encoded]))
    return found


@pytest.mark.parametrize(("extra", "expected"), [(0, [(2, [2]), (3, [3])]), (1, [(3, [2, 3])])])
def test_revisions_are_joined_only_if_the_stream_lags(run, extra, expected):
    async def test(node):
        stream = node.watches.open()
        equal = watches_of(stream, b"a", count=LAGGING_RESPONSES // 2 + extra)
        for key in (b"a", b"a", b"other"):
            node.apply(put(key, b""))
        assert take_backlog(stream) == dict.fromkeys(equal, expected)

    run(test)


def test_a_burst_in_one_write_stays_live(run):
    async def test(node):
        stream = node.watches.open()
        first, _ = watches_of(stream, b"a") + watches_of(stream, b"b")
        node.apply(*[put(b"a", b"")] * LAGGING_RESPONSES, put(b"b", b""))
        assert take_backlog(stream)[first] == [(each, [each]) for each in range(2, 2 + LAGGING_RESPONSES)]

    run(test)


def test_overlapping_watches_each_get_their_backlog(run):
    async def test(node):
        stream = node.watches.open()
        even, odd, both = watches_of(stream, b"a") + watches_of(stream, b"b") + watches_of(stream, b"a", b"c")
        for key in [b"a", b"b"] * 50:
            node.apply(put(key, b""))
        assert take_backlog(stream) == {
            even: [(100, [*range(2, 102, 2)])],
            odd: [(101, [*range(3, 102, 2)])],
            both: [(101, [*range(2, 102)])],
        }
        assert node.watches.queued_bytes == 0

    run(test)


def test_backlog_ends_before_an_answer(run):
    async def test(node):
        stream = node.watches.open()
        (watch,) = watches_of(stream, b"a")
        node.apply(put(b"a", b""))
        stream.answer(b"created")
        node.apply(put(b"a", b""))
        assert take_backlog(stream) == {watch: [(2, [2])]}

    run(test)


def test_backlog_ends_before_a_long_event(run):
    async def test(node):
        stream = node.watches.open()
        (watch,) = watches_of(stream, b"a")
        node.apply(put(b"a", b""))
        node.apply(put(b"a", bytes(BACKLOG_BYTES)))
        assert take_backlog(stream) == {watch: [(2, [2])]}

    run(test)


def test_backlog_is_unsent_until_the_reader_returns(run):
    async def test(node):
        stream = node.watches.open()
        (watch,) = watches_of(stream, b"a")
        for _ in range(3):
            node.apply(put(b"a", b""))
        take_backlog(stream)
        assert (stream.first_unsent(), stream.poll(), stream.first_unsent()) == ((3, watch), None, None)

    run(test)
