"""etcd's Watch service by what its clients rely on. Each test has the number of its statement."""

from contextlib import ExitStack

import grpc
import pytest

from meteora.features import LEVEL_OF_REVISIONS
from meteora.node.watch.watches import PART_BYTES
from meteora.pb.etcd import rpc_pb2 as pb
from meteora.pb.etcd.kv_pb2 import Event, KeyValue
from tests.etcd.conftest import Watcher
from tests.etcd.test_kv import ALL, op_delete, op_put
from tests.polling import wait_until
from tests.server.served import PATIENCE_SECONDS

COMPACTED = "etcdserver: mvcc: required revision has been compacted"


def seen(events):
    """Kind, key and revision of each event."""
    return [(Event.EventType.Name(each.type), each.kv.key, each.kv.mod_revision) for each in events]


def ask_progress(watcher):
    watcher.ask(progress_request=pb.WatchProgressRequest())


def sync(watcher):
    """Wait until all that was asked before has had its effect. Return the responses until then."""
    ask_progress(watcher)
    responses = []
    while not responses or responses[-1].watch_id != -1:
        responses.append(watcher.next())
    return responses[:-1]


def test_each_create_has_one_answer_in_order_and_before_its_events(store, watcher):
    first = store.put(b"a").header.revision
    for key in (b"a", b"b", b"c"):
        watcher.ask(create_request=pb.WatchCreateRequest(key=key, start_revision=first))
    store.put(b"c")
    responses = [watcher.next() for _ in range(5)]
    assert [each.watch_id for each in responses if each.created] == [0, 1, 2]
    for watch_id in (0, 2):
        of_watch = [each.created for each in responses if each.watch_id == watch_id]
        assert of_watch == [True, False]


def test_server_numbers_watches_and_takes_given_ids(watcher):
    assert [watcher.create(b"a", watch_id=each).watch_id for each in (0, 1, 0, 7, 0)] == [0, 1, 2, 7, 3]
    watcher.ask(cancel_request=pb.WatchCancelRequest(watch_id=3))
    assert watcher.next().canceled
    assert watcher.create(b"a").watch_id == 4


def test_watch_begins_with_its_revision(store, watcher):
    first = store.put(b"a", b"1").header.revision
    second = store.put(b"a", b"2").header.revision
    # The last one has events at once.
    now, future, past = (watcher.create(b"a", start_revision=each) for each in (0, second + 2, second))
    assert [each.created for each in (now, past, future)] == [True, True, True]
    store.put(b"a", b"3")
    store.put(b"a", b"4")
    found = {now.watch_id: [], past.watch_id: [], future.watch_id: []}
    while sum(map(len, found.values())) < 6:
        response = watcher.next()
        found[response.watch_id] += [each.kv.mod_revision for each in response.events]
    assert list(found.values()) == [[first + 2, first + 3], [first + 1, first + 2, first + 3], [first + 3]]


def test_empty_key_is_the_first_one(store, watcher):
    watcher.create(b"", b"\x00")
    revision = store.put(b"\x00").header.revision
    store.put(b"\xff\xff")
    assert seen(watcher.events(2)) == [("PUT", b"\x00", revision), ("PUT", b"\xff\xff", revision + 1)]


def test_watch_of_removed_history_ends_and_names_what_is_left(store, watcher):
    first = store.put(b"a").header.revision
    compacted = store.put(b"a").header.revision
    store.put(b"a")
    store.compact(compacted)
    answer = watcher.create(b"a", start_revision=first)
    assert (answer.created, answer.canceled) == (True, False)
    end = watcher.next()
    assert (end.watch_id, end.canceled, end.compact_revision) == (answer.watch_id, True, compacted)
    assert (end.header.revision, end.cancel_reason, end.created) == (0, "", False)
    watcher.create(b"a", start_revision=compacted)
    assert [revision for _, _, revision in seen(watcher.events(2))] == [compacted, compacted + 1]


@pytest.mark.parametrize(
    ("fields", "reason"),
    [
        ({"key": b"a", "watch_id": 5}, "mvcc: duplicate watch ID provided on the WatchStream"),
        ({"key": b"b", "range_end": b"a"}, "mvcc: watcher range is empty"),
        ({"key": b"b", "range_end": b"b"}, "mvcc: watcher range is empty"),
        ({"key": b"b", "start_revision": -1}, COMPACTED),
    ],
)
def test_refusal_is_created_and_canceled_at_once(watcher, fields, reason):
    watcher.create(b"a", watch_id=5)
    answer = watcher.create(**fields)
    assert (answer.created, answer.canceled, answer.watch_id, answer.cancel_reason) == (True, True, -1, reason)
    assert watcher.create(b"a").watch_id == 0


def test_put_has_the_whole_pair_and_delete_the_key_alone(store, watcher):
    watcher.create(b"a")
    first = store.put(b"a", b"1").header.revision
    store.put(b"a", b"2")
    store.delete(b"a")
    created, changed, deleted = watcher.events(3)
    pair = {"key": b"a", "create_revision": first}
    assert created == Event(kv=KeyValue(**pair, mod_revision=first, version=1, value=b"1"))
    assert changed == Event(kv=KeyValue(**pair, mod_revision=first + 1, version=2, value=b"2"))
    assert deleted == Event(type="DELETE", kv=KeyValue(key=b"a", mod_revision=first + 2))


@pytest.mark.parametrize("value", [b"short", b"long" * 1000], ids=["short", "long"])
@pytest.mark.parametrize("is_live", [True, False], ids=["live", "from the past"])
def test_previous_pair_is_on_every_event_but_creations(store, watcher, value, is_live):
    start = store.revision + 1
    if is_live:
        watcher.create(b"a", prev_kv=True)
    store.put(b"a", value)
    kept = store.put(b"a", b"2").header.revision
    store.delete(b"a")
    if not is_live:
        watcher.create(b"a", prev_kv=True, start_revision=start)
    created, changed, deleted = watcher.events(3)
    assert not created.HasField("prev_kv")
    assert (changed.prev_kv.value, changed.prev_kv.mod_revision) == (value, start)
    assert deleted.prev_kv.value == b"2"
    store.compact(kept)
    watcher.create(b"a", prev_kv=True, start_revision=kept)
    assert [each.HasField("prev_kv") for each in watcher.events(2)] == [False, True]


def test_all_events_of_a_revision_are_in_one_response(store, watcher):
    watcher.create(*ALL)
    store.put(b"c")
    long = b"x" * 20_000
    revision = store.txn(success=[op_put(b"b", long), op_delete(b"c"), op_put(b"a", long)]).header.revision
    store.delete(b"a", b"c")
    first, second, third = (seen(watcher.next().events) for _ in range(3))
    assert first == [("PUT", b"c", revision - 1)]
    assert second == [("PUT", b"b", revision), ("DELETE", b"c", revision), ("PUT", b"a", revision)]
    assert third == [("DELETE", b"a", revision + 1), ("DELETE", b"b", revision + 1)]
    watcher.create(*ALL, start_revision=revision)
    assert seen(watcher.next().events) == second + third


def test_long_history_comes_whole_and_in_order(store, watcher):
    start = store.revision + 1
    for round_number in range(20):
        store.txn(success=[op_put(b"%d" % number, b"%d" % round_number) for number in range(128)])
    store.put_many(b"a", 1_100)
    watcher.create(*ALL, start_revision=start)
    responses = []
    while not responses or responses[-1].events[-1].kv.mod_revision < start + 1_119:
        responses.append(watcher.next())
    revisions = [event.kv.mod_revision for each in responses for event in each.events]
    expected = [start + number for number in range(20) for _ in range(128)]
    assert revisions == expected + [start + 20 + number for number in range(1_100)]
    of_responses = [{event.kv.mod_revision for event in each.events} for each in responses]
    assert max(map(len, of_responses)) <= 1_000
    assert sum(map(len, of_responses)) == 1_120


def test_header_has_the_revision_of_live_events_and_else_the_current_one(store, watcher):
    watcher.create(b"a")
    first = store.put(b"a").header.revision
    store.put(b"b")
    store.put(b"a")
    last = store.put(b"b").header.revision
    assert [watcher.next().header.revision for _ in range(2)] == [first, first + 2]
    watcher.create(b"a", start_revision=first)
    past = watcher.next()
    assert (len(past.events), past.header.revision) == (2, last)


def test_header_is_below_the_events_still_to_come(store, watcher):
    revisions = [store.put(b"a", b"x" * PART_BYTES).header.revision for _ in range(3)]
    last = store.put(b"b").header.revision
    watcher.create(b"a", start_revision=revisions[0])
    assert [watcher.next().header.revision for _ in revisions] == [*revisions[:-1], last]


def test_created_header_is_below_the_start(store, watcher):
    last = store.put(b"b").header.revision
    headers = [watcher.create(b"never put", start_revision=each).header for each in (0, last + 5, last, 1)]
    assert [each.revision for each in headers] == [last, last, last - 1, 1]


def test_fragments_of_many_events_are_below_the_limit(store, watcher):
    for first in range(0, 1_200, 100):
        store.txn(success=[op_put(b"k%d" % number, b"x" * 3_000) for number in range(first, first + 100)])
    watcher.create(b"k", b"l", prev_kv=True, fragment=True)
    revision = store.delete(b"k", b"l").header.revision
    responses = [watcher.next()]
    while responses[-1].fragment:
        responses.append(watcher.next())
    assert max(each.ByteSize() for each in responses) < 2 << 20
    assert sum(len(each.events) for each in responses) == 1_200
    assert {each.header.revision for each in responses} == {revision}


@pytest.mark.parametrize("accepts_fragments", [True, False])
def test_long_response_is_split_only_if_asked_for(store, watcher, accepts_fragments):
    start = store.revision + 1
    for key in (b"a", b"b", b"c"):
        store.put(key, b"x" * 1_000_000)
    store.delete(b"a", b"d")
    watcher.create(*ALL, start_revision=start + 3, prev_kv=True, fragment=accepts_fragments)
    responses = [watcher.next()]
    while responses[-1].fragment:
        responses.append(watcher.next())
    assert [len(each.events) for each in responses] == ([2, 1] if accepts_fragments else [3])
    assert all(each.ByteSize() < 2 << 20 for each in responses) == accepts_fragments


def test_filters_drop_events(store, watcher):
    no_puts = watcher.create(b"a", filters=["NOPUT"]).watch_id
    no_deletes = watcher.create(b"a", filters=["NODELETE"]).watch_id
    watcher.create(b"a", filters=["NOPUT", "NODELETE"])
    revision = store.put(b"a").header.revision
    store.delete(b"a")
    responses = sync(watcher)
    assert [(each.watch_id, seen(each.events)) for each in responses] == [
        (no_deletes, [("PUT", b"a", revision)]),
        (no_puts, [("DELETE", b"a", revision + 1)]),
    ]


def test_cancelled_watch_says_so_and_nothing_more(store, watcher):
    watcher.create(b"a")
    watcher.create(b"a")
    watcher.ask(cancel_request=pb.WatchCancelRequest(watch_id=9))
    watcher.ask(cancel_request=pb.WatchCancelRequest(watch_id=0))
    answer = watcher.next()
    assert (answer.watch_id, answer.canceled, answer.cancel_reason) == (0, True, "")
    store.put(b"a")
    assert [each.watch_id for each in sync(watcher)] == [1]


def test_quiet_watch_is_told_of_its_progress(store, cluster, watcher):
    watches = cluster.nodes[0].node.watches
    usual, watches.progress_seconds = watches.progress_seconds, 0.01
    try:
        revision = store.put(b"b").header.revision
        watch_id = watcher.create(b"a", progress_notify=True, watch_id=5).watch_id
        progress = watcher.next()
        assert (progress.watch_id, progress.header.revision, len(progress.events)) == (watch_id, revision, 0)
        later = store.put(b"b").header.revision
        while watcher.next().header.revision < later:
            """The promise follows the changes of other keys."""
    finally:
        watches.progress_seconds = usual


def test_progress_is_told_of_the_whole_stream_on_request(store, stores, watcher):
    watcher.create(b"a")
    for number in range(10):
        revision = stores[number % 3].put(b"b").header.revision
        ask_progress(watcher)
        progress = watcher.next()
        assert (progress.watch_id, len(progress.events)) == (-1, 0)
        assert progress.header.revision >= revision


def test_progress_comes_behind_all_events_that_it_promises(store, watcher):
    start = store.revision + 1
    store.put_many(b"a", 2_500)
    watcher.create(b"a", start_revision=start)
    assert sum(len(each.events) for each in sync(watcher)) == 2_500


def test_compaction_leaves_a_watch_alone_that_is_caught_up(store, watcher):
    watcher.create(b"a")
    revision = store.put(b"b").header.revision
    store.compact(revision)
    store.put(b"a", b"1")
    assert [event.kv.value for event in watcher.next().events] == [b"1"]


def test_stream_goes_on_when_the_client_asks_for_nothing_more(store, watcher):
    watcher.create(b"a")
    watcher.end_requests()
    revision = store.put(b"a").header.revision
    assert seen(watcher.events(1)) == [("PUT", b"a", revision)]


def test_streams_go_on_when_the_leader_changes(store, cluster):
    with ExitStack() as parts:
        streams = [parts.enter_context(Watcher(each.channel, hasleader="true")) for each in cluster.nodes]
        start = store.revision + 1
        for each in streams:
            each.create(b"a")
        for _ in range(2):
            store.put(b"a")
            leader = cluster.leader
            assert leader.run(lambda server: server.node.leadership.hand_over(PATIENCE_SECONDS))
            wait_until(lambda leader=leader: cluster.is_whole() and not leader.node.leads, "another node leads")
        store.put(b"a")
        for each in streams:
            assert [event.kv.mod_revision for event in each.events(3)] == [start, start + 1, start + 2]


def test_feature_level_is_that_of_revisions(cluster):
    assert all(each.node.feature_level.current >= LEVEL_OF_REVISIONS for each in cluster.nodes)


def test_stream_ends_with_the_error_of_a_request_that_is_none(cluster):
    call = cluster.nodes[0].channel.stream_stream("/etcdserverpb.Watch/Watch")(iter([b"\xff\xff"]), timeout=10)
    with pytest.raises(grpc.RpcError) as error:
        next(call)
    assert error.value.code() is grpc.StatusCode.INTERNAL
