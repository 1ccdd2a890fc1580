"""`meteora du` and `meteora top`, and the clients' methods behind them."""

import asyncio
import json
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

from meteora import cli
from meteora.client import AsyncClient, Client, InvalidRequest, PermissionDenied, PrefixUsage
from meteora.pb import kv_pb2
from meteora.pb.etcd import rpc_pb2 as pb
from meteora.pb.kv_pb2_grpc import KvServiceStub
from meteora.state.keyspace.usage import KEPT_ROWS
from tests.etcd.conftest import Store, Watcher
from tests.polling import wait_until
from tests.server.served import CALL_SECONDS, PATIENCE_SECONDS, Protection, served_cluster
from tests.server.test_audit_log import PASSWORD, Audited

SAMPLE_SECONDS = 0.3


@pytest.fixture(scope="module")
def cluster(tmp_path_factory, free_port):
    with served_cluster(tmp_path_factory.mktemp("inspection"), free_port, 3) as cluster:
        wait_until(lambda: all(each.node.revision for each in cluster.nodes), "there are revisions")
        yield cluster


@pytest.fixture
def store(cluster):
    """A store without keys and history."""
    store = Store(cluster.nodes[0].channel)
    store.put(b"key")
    store.compact(store.delete(b"\x00", b"\x00").header.revision)
    return store


@pytest.fixture
def client(cluster):
    with Client(cluster.nodes[0].config.kv_address, timeout_seconds=PATIENCE_SECONDS) as client:
        yield client


@pytest.fixture
def run(cluster, capfd):
    """A function that runs a command, and returns what it prints."""

    def run(*words):
        assert cli.run([*words, "-a", cluster.nodes[0].config.kv_address, "--timeout", str(PATIENCE_SECONDS)]) == 0
        return capfd.readouterr().out

    return run


def sampled(sample, work, is_complete):
    """Repeat some work during samples, until one is complete: a slow machine may do nothing in one."""
    found = []

    def attempt():
        with ThreadPoolExecutor(1) as thread:
            future = thread.submit(sample)
            while not future.done():
                work()
        found.append(future.result())
        return is_complete(found[-1])

    wait_until(attempt, "a sample has the work")
    return found[-1]


# du


def test_usage_counts_keys_and_bytes_by_prefix(store, client):
    for key, size in ((b"a/1", 10), (b"a/b/2", 5_000), (b"c/3", 1), (b"flat", 1)):
        store.put(key, bytes(size))
    usage = client.usage()
    assert [row[:3] for row in usage.rows] == [(b"a/", 2, 5_018), (b"flat", 1, 5), (b"c/", 1, 4)]
    assert usage.total[:3] == (b"", 4, 5_027)
    assert [row[:3] for row in client.usage("a/").rows] == [(b"a/b/", 1, 5_005), (b"a/1", 1, 13)]


def test_history_counts_for_its_prefix_until_compaction(store, client):
    store.put(b"kept/key", bytes(2_000))
    for _ in range(3):
        store.put(b"gone/key", bytes(2_000))
    revision = store.delete(b"gone/key").header.revision
    first = client.usage().rows[0]
    assert first[:3] == (b"gone/", 0, 0)
    assert 6_000 < first.history_bytes < 7_000
    store.compact(revision)
    assert client.usage().rows == (PrefixUsage(b"kept/", 1, 2_008, 0),)


def test_largest_of_very_many_prefixes_is_found(store, client):
    count = 2 * KEPT_ROWS + 100
    store.put(b"0 large", bytes(1_000))
    for first in range(0, count, 100):
        puts = (pb.PutRequest(key=b"%05d" % each, value=bytes(100)) for each in range(first, first + 100))
        store.txn(success=[pb.RequestOp(request_put=each) for each in puts])
    usage = client.usage(limit=1)
    assert (usage.rows[0].prefix, usage.total.keys, usage.is_approximate) == (b"0 large", count + 1, True)
    assert usage.total.size_bytes == 1_007 + 105 * count


def test_du_prints_a_table_with_the_rest(store, run):
    store.put(b"a\x1b:1", bytes(3_068))
    store.compact(store.put(b"b:1", bytes(1_021)).header.revision)
    assert run("du", "--separator", ":", "--limit", "1").splitlines() == [
        "PREFIX    KEYS  SIZE     HISTORY  SHARE",
        "a\\x1b:    1     3.0 KiB  0 bytes  75%",
        "(others)  1     1.0 KiB  0 bytes  25%",
        "(total)   2     4.0 KiB  0 bytes  100%",
        "The history takes 0% of 4.0 KiB.",
        "Sizes are before compression, so they differ from what the quota counts.",
    ]


def test_du_prints_json_with_any_key(store, run):
    store.compact(store.put(b"\xff/1").header.revision)
    numbers = {"keys": 1, "size_bytes": 3, "history_bytes": 0}
    expected = {
        "total": {"prefix": "", **numbers},
        "rows": [{"prefix_base64": "/y8=", **numbers}],
        "approximate": False,
    }
    assert json.loads(run("du", "--json")) == expected


# top


def test_noisy_client_is_first_among_fifty(cluster, run):
    with ExitStack() as parts:
        addresses = [cluster.nodes[each % 3].config.kv_address for each in range(50)]
        noisy, *quiet = (KvServiceStub(parts.enter_context(Protection.current.channel(each))) for each in addresses)
        flood = kv_pb2.BatchReq(operations=[{"put": {"key": b"noisy/jobs/1"}}] * 500)

        def work():
            calls = [each.Get.future(kv_pb2.GetReq(key=b"quiet/1"), timeout=CALL_SECONDS) for each in quiet]
            for call in (*calls, noisy.Batch.future(flood, timeout=CALL_SECONDS)):
                call.result()

        def sample():
            return json.loads(run("top", "--json", "--limit", "50", "--seconds", "1"))

        top = sampled(sample, work, lambda top: len(top["clients"]) > 1 and top["total"]["writes"])
    assert top["clients"][0]["writes"] == top["total"]["writes"]
    assert [row["prefix"] for row in top["prefixes"]] == ["noisy/jobs/", "quiet/"]
    assert [(row["address"], row["reads"]) for row in top["hosts"]] == [("127.0.0.1", top["total"]["reads"])]


def test_top_ranks_by_the_bytes_of_responses(store, run):
    store.put(b"large/key", bytes(100_000))

    def work():
        for key in (b"small/1", b"small/2", b"large/key"):
            store.range(key)

    def sample():
        return run("top", "--by", "bytes", "--seconds", str(SAMPLE_SECONDS))

    text = sampled(sample, work, lambda text: "large/" in text and "small/" in text)
    assert [line.split()[0] for line in text.splitlines()[-3:]] == ["PREFIX", "large/", "small/"]


def test_messages_of_streams_are_counted(cluster, client):
    with Watcher(cluster.nodes[1].channel) as watcher:
        top = sampled(lambda: client.activity(SAMPLE_SECONDS), lambda: watcher.create(b"w/1"), lambda top: top.prefixes)
    assert top.prefixes[0].prefix == b"w/"


def test_only_the_watch_that_is_not_read_lags(cluster, store, client):
    with (
        Watcher(cluster.nodes[0].channel) as reading,
        Protection.current.channel(cluster.nodes[0].config.kv_address, ("grpc.http2.bdp_probe", 0)) as channel,
        Watcher(channel) as stalled,
    ):
        reading.create(b"read")
        stalled.create(b"stalled")
        for _ in range(10):
            store.put(b"stalled", bytes(500_000))
        store.put(b"read")
        reading.events(1)
        (watch,) = client.activity(0.01).watches
    assert (watch.node_id, watch.key) == (1, b"stalled")
    assert 2 <= watch.revisions <= 11


def test_member_that_is_down_is_named(tmp_path, free_port):
    async def sample(address):
        async with AsyncClient(address, timeout_seconds=PATIENCE_SECONDS) as client:
            return await client.activity(0.01)

    with served_cluster(tmp_path, free_port, 3) as cluster:
        down = cluster.followers[0]
        down.end()
        assert list(asyncio.run(sample(cluster.leader.config.kv_address)).missing) == [down.config.node_id]


def test_sample_has_a_longest_time(client):
    with pytest.raises(InvalidRequest, match="60 seconds at most"):
        client.activity(61)


def test_user_may_count_only_its_keys_and_not_sample(tmp_path, free_port):
    with served_cluster(tmp_path, free_port, 1) as cluster:
        (node,) = cluster.nodes
        wait_until(lambda: node.node.revision, "there are revisions")
        Audited(node).root.ask("Put", key=b"z")
        with Client(node.config.kv_address, username="alice", password=PASSWORD) as alice:
            assert alice.usage("a").total == PrefixUsage(b"a", 0, 0, 0)
            for refused in (alice.usage, alice.activity):
                with pytest.raises(PermissionDenied):
                    refused()
