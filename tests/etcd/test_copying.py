"""Copies between stores with etcd's API: what has to be the same, and when a copy is refused.

A Meteora cluster is a source like any other. With an etcd here, it is one, too.
"""

import asyncio
import random
import signal
import subprocess
import sys
from collections.abc import Callable
from contextlib import ExitStack, closing, contextmanager

import grpc
import pytest

from meteora.cli import run
from meteora.client.core.login import Login
from meteora.client.tls import target_of
from meteora.config import MAX_KEY_BYTES
from meteora.errors import ChangeRefused, HistoryGone, InvalidRequest, NotApplied, RequestError
from meteora.migrate import etcd_store
from meteora.migrate import feed as copy_feed
from meteora.migrate.comparison import compare
from meteora.migrate.copying import Copier
from meteora.migrate.etcd_store import EtcdStore
from meteora.migrate.feed import Feed
from meteora.migrate.leases import CopiedLeases
from meteora.migrate.targets import EtcdTarget, MeteoraTarget
from meteora.pb.etcd import rpc_pb2 as pb
from meteora.pb.etcd.rpc_pb2_grpc import AuthStub
from tests.etcd.conftest import Store, Watcher
from tests.etcd.real_etcd import running_etcd
from tests.polling import wait_until
from tests.server.served import CALL_SECONDS, CHANNEL_OPTIONS, Protection, served_cluster

ROOT = ("root", "secret")
LEASES = (7, -7, 1 << 40)
KEYS = [f"{letter}{number}".encode() for letter in "abc" for number in range(200)]


def channel_to(address: str) -> grpc.Channel:
    return Protection.at(address).channel(address, ("grpc.max_receive_message_length", -1))


def etcd_store_at(address: str, login, warn: Callable[[str], object] = lambda _: None) -> EtcdStore:
    protection = Protection.at(address)
    return EtcdStore(target_of(address, protection.tls), Login(*(protection.root or login)), warn)


@contextmanager
def store_at(address: str):
    with channel_to(address) as channel:
        yield Store(channel)


@pytest.fixture
def new_meteora(tmp_path, free_port):
    """The address of a new cluster."""
    with served_cluster(tmp_path / "new", free_port, 1) as cluster:
        yield cluster.nodes[0].config.kv_address


@pytest.fixture(params=["meteora", "etcd"])
def source_address(request, tmp_path, free_port):
    if request.param == "etcd":
        with running_etcd(tmp_path, free_port) as address:
            yield address
    else:
        with served_cluster(tmp_path / "source", free_port, 1) as cluster:
            yield cluster.nodes[0].config.kv_address


@pytest.fixture
def etcd_address(tmp_path, free_port):
    with running_etcd(tmp_path, free_port, "--max-request-bytes=4000000", "--bcrypt-cost=4") as address:
        yield address


@pytest.fixture
def etcd(etcd_address):
    with store_at(etcd_address) as store:
        yield store


def put(key: bytes, value: bytes = b"", lease: int = 0) -> pb.RequestOp:
    return pb.RequestOp(request_put={"key": key, "value": value, "lease": lease})


def delete(key: bytes, end: bytes) -> pb.RequestOp:
    return pb.RequestOp(request_delete_range={"key": key, "range_end": end})


def enable_auth(address: str) -> None:
    with grpc.insecure_channel(address, CHANNEL_OPTIONS) as channel:
        auth = AuthStub(channel)
        auth.UserAdd(pb.AuthUserAddRequest(name="root", password=ROOT[1]), timeout=CALL_SECONDS)
        auth.UserGrantRole(pb.AuthUserGrantRoleRequest(user="root", role="root"), timeout=CALL_SECONDS)
        auth.AuthEnable(pb.AuthEnableRequest(), timeout=CALL_SECONDS)


def with_stores(work: Callable, *addresses: str, login=(None, None)):
    """Return the result of a coroutine function that gets a store for each address."""

    async def run_work():
        stores = [etcd_store_at(each, login) for each in addresses]
        try:
            return await work(*stores)
        finally:
            for store in stores:
                await store.close()

    return asyncio.run(run_work())


def fill(store: Store, seed: int) -> None:
    """Change keys and leases in all ways."""
    chance = random.Random(seed)
    for lease in LEASES:
        if lease not in store.all_leases():
            store.grant(1000, lease)
    for key in chance.sample(KEYS, 300):
        value = b"x" * chance.choice([0, 10, 3000])
        store.put(key, value, lease=chance.choice([0, 0, *LEASES]))
    store.put(b"again", b"%d" % seed)
    store.delete(b"b", b"b3")
    store.revoke(chance.choice(LEASES))


def keys_of(store: Store):
    return list(store.range(b"\x00", b"\x00").kvs)


def copied(
    source: str,
    target: str,
    kind: Callable,
    change: Callable[[], object] = lambda: None,
    login: tuple[str | None, str | None] = (None, None),
    *,
    target_login: tuple[str | None, str | None] = (None, None),
    warn: Callable[[str], object] = lambda _: None,
) -> int:
    """Copy a store, and change the source on the way. Return the last revision that was copied."""

    async def copy() -> int:
        stores = (
            etcd_store_at(source, login, warn),
            etcd_store_at(target, target_login, warn),
        )
        stopped = asyncio.Event()
        changing = None

        def begun(_: object) -> None:
            nonlocal changing
            changing = asyncio.create_task(asyncio.to_thread(change))
            changing.add_done_callback(lambda _: stopped.set())

        try:
            revision = await Copier(stores[0], kind(stores[1]), stores[1], warn).run(stopped, begun)
            await changing
            return revision
        finally:
            for store in stores:
                await store.close()

    return asyncio.run(copy())


def test_copy_has_the_revisions_and_leases_of_its_source(source_address, new_meteora):
    with store_at(source_address) as source, store_at(new_meteora) as copy:
        fill(source, 1)
        last = copied(source_address, new_meteora, MeteoraTarget, lambda: (fill(source, 2), fill(source, 3)))
        assert keys_of(copy) == keys_of(source)
        assert sorted(copy.all_leases()) == sorted(source.all_leases())
        assert (last, copy.put(b"next").header.revision) == (source.revision, last + 1)


def test_etcd_gets_the_keys_and_leases_of_a_cluster(source_address, new_meteora):
    with store_at(source_address) as etcd, store_at(new_meteora) as cluster:
        fill(cluster, 1)
        copied(new_meteora, source_address, EtcdTarget, lambda: fill(cluster, 2))
        found, expected = ([(each.key, each.value, each.lease) for each in keys_of(store)] for store in (etcd, cluster))
        assert found == expected
        assert sorted(etcd.all_leases()) == sorted(cluster.all_leases())


def test_cluster_with_keys_does_not_become_a_copy(new_meteora, stores, cluster):
    with store_at(new_meteora) as copy:
        copy.put(b"own")
        with pytest.raises(ChangeRefused, match="only an empty cluster"):
            copied(cluster.nodes[0].config.kv_address, new_meteora, MeteoraTarget)
        assert [each.key for each in keys_of(copy)] == [b"own"]


def test_write_by_another_program_ends_the_copy(new_meteora, store, cluster):
    def change() -> None:
        with store_at(new_meteora) as copy:
            copy.put(b"own")
        store.put(b"a")

    with pytest.raises(ChangeRefused, match="no other program"):
        copied(cluster.nodes[0].config.kv_address, new_meteora, MeteoraTarget, change)


def test_import_follows_an_etcd_until_it_is_interrupted(new_meteora, store, cluster):
    store.put(b"a", b"1")
    source = cluster.nodes[0].config.kv_address
    command = [sys.executable, "-m", "meteora", "import", "-a", new_meteora, "--from-etcd", f"http://{source}"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process, store_at(new_meteora) as copy:
        assert process.stdout.readline().startswith("copied 1 key and ")
        store.put(b"a", b"2")
        wait_until(lambda: copy.range(b"a").kvs[0].value == b"2", "the copy follows")
        process.send_signal(signal.SIGINT)
        assert process.stdout.read() == f"the last revision copied is {store.revision}\n"
    assert process.returncode == 0


def test_import_without_a_login_names_the_options(etcd_address, new_meteora, capsys):
    enable_auth(etcd_address)
    assert run(["import", "-a", new_meteora, "--from-etcd", etcd_address]) == 1
    assert "--etcd-user" in capsys.readouterr().err


@pytest.mark.parametrize("words", ["export --prefix a --to-etcd", "export file --to-etcd", "import file --from-etcd"])
def test_copy_rejects_arguments_that_it_would_ignore(words, cluster):
    address = cluster.nodes[0].config.kv_address
    assert run([*words.split(), address, "-a", address]) == 2


@pytest.mark.parametrize("words", ["export --to-etcd", "import /dev/null --from-etcd"])
def test_copy_rejects_an_empty_address(words, cluster):
    assert run([*words.split(), "", "-a", cluster.nodes[0].config.kv_address]) == 2


# Sizes


def events_of(address: str, revision: int, count: int):
    with channel_to(address) as channel, Watcher(channel) as watcher:
        watcher.create(b"\x00", b"\x00", start_revision=revision)
        return watcher.events(count)


@pytest.mark.parametrize(
    "change",
    [
        lambda etcd: etcd.revoke(7),
        lambda etcd: etcd.txn(success=[delete(b"06", b"2"), put(b"new"), delete(b"0", b"05")]),
        lambda etcd: etcd.txn(success=[delete(b"0", b"06"), delete(b"060", b"2"), put(b"06")]),
    ],
    ids=["scattered keys of a lease", "ranges", "put between ranges"],
)
def test_long_revision_has_the_same_events(etcd, etcd_address, new_meteora, change):
    etcd.grant(1000, 7)
    for begin in range(0, 1200, 100):
        numbers = range(begin, begin + 100)
        etcd.txn(success=[put(b"%04d" % each + b"k" * 5000, lease=7 if each % 5 else 0) for each in numbers])
    last = copied(etcd_address, new_meteora, MeteoraTarget, lambda: change(etcd))
    assert events_of(new_meteora, last, 960) == events_of(etcd_address, last, 960)


async def pages_of(store: EtcdStore):
    return [page async for page in store.pages(await store.revision())]


def test_pages_stay_short_when_values_grow(etcd, etcd_address, monkeypatch):
    monkeypatch.setattr(etcd_store, "MAX_PAGE_BYTES", 1 << 20)
    etcd.txn(success=[put(b"a%d" % each) for each in range(16)])
    for each in range(20):
        etcd.put(b"b%d" % each, bytes(500_000))
    pages = with_stores(pages_of, etcd_address)
    assert [pair for page in pages for pair in page] == keys_of(etcd)
    assert max(sum(len(pair.value) for pair in page) for page in pages) <= 2_000_000


def test_pages_have_each_key_once_however_keys_are_spread(etcd, etcd_address, monkeypatch):
    monkeypatch.setattr(etcd_store, "MAX_PAGE_KEYS", 3)
    chance = random.Random(1)
    for prefix in (b"\x00", b"a", b"a" * 254, b"b" * 300, b"\xff" * 254):
        keys = {prefix + bytes(chance.choices([0, 1, 9, 255], k=chance.randrange(5))) for _ in range(100)}
        etcd.txn(success=map(put, keys))
    assert [pair for page in with_stores(pages_of, etcd_address) for pair in page] == keys_of(etcd)


def test_longest_keys_are_copied_and_deleted(etcd, etcd_address, new_meteora):
    for each in range(60):
        etcd.put((b"%02d" % each).ljust(MAX_KEY_BYTES))
    assert copied(etcd_address, new_meteora, MeteoraTarget, lambda: etcd.delete(b"0", b"4")) == etcd.revision


@pytest.mark.parametrize(
    "operations",
    [[put(b"odd" * 30_000)], [put(b"a"), put(b"odd", bytes(3_000_000))], [delete(b"o", b"\x00"), put(b"odd")]],
    ids=["long key", "long value", "deleted and put"],
)
def test_import_names_the_key_that_it_cannot_take(etcd, etcd_address, new_meteora, operations):
    etcd.put(b"odd")
    with pytest.raises(InvalidRequest, match="can't copy key 'odd"):
        copied(etcd_address, new_meteora, MeteoraTarget, lambda: etcd.txn(success=operations))


def test_key_that_one_revision_puts_and_deletes(etcd, etcd_address, new_meteora):
    operations = [put(b"b"), delete(b"a", b"\x00")]
    assert copied(etcd_address, new_meteora, MeteoraTarget, lambda: etcd.txn(success=operations)) == etcd.revision


# Comparison


@pytest.mark.parametrize(
    ("operation", "finding"),
    [
        (delete(b"a", b""), "the copy lacks key 'a'"),
        (delete(b"c", b""), "the copy lacks key 'c'"),
        (put(b"b"), "only the copy has key 'b'"),
        (put(b"d"), "only the copy has key 'd'"),
        (put(b"c", b"other"), "key 'c' has a different value"),
        (put(b"c"), "key 'c' has a different version"),
    ],
)
def test_comparison_names_the_first_difference(store, cluster, operation, finding):
    before = store.txn(success=[put(b"a"), put(b"c")]).header.revision
    store.txn(success=[operation])
    with pytest.raises(RequestError, match=finding):
        with_stores(
            lambda both: compare(both, before, both, before + 1, ["value", "version"]),
            cluster.nodes[0].config.kv_address,
        )


def test_export_fails_if_the_etcd_has_lost_a_key(store, cluster, etcd, etcd_address):
    store.put(b"a")
    with pytest.raises(RequestError, match="the copy lacks key 'a'"):
        copied(cluster.nodes[0].config.kv_address, etcd_address, EtcdTarget, lambda: etcd.delete(b"a"))


# Leases


def test_lease_that_a_list_lacks_keeps_its_keys(cluster, etcd, etcd_address):
    async def work(source, target):
        leases = CopiedLeases(source, target)
        await leases.ensure([11, 12])
        etcd.put(b"a", lease=11)
        await leases.sync_with_source()

    with_stores(work, cluster.nodes[0].config.kv_address, etcd_address)
    assert etcd.all_leases() == [11]


def test_lease_with_another_time_to_live_is_named(etcd, etcd_address, new_meteora):
    async def work(source, target):
        leases = CopiedLeases(source, target)
        await leases.ensure([7])
        with store_at(new_meteora) as copy:
            copy.put(b"a", lease=7)
        etcd.grant(1000, 7)
        await leases.compare()

    with pytest.raises(RequestError, match="lease 7 again"):
        with_stores(work, etcd_address, new_meteora)


def test_export_rejects_another_lease_with_the_same_id(new_meteora, etcd, etcd_address):
    etcd.grant(500, 7)
    with store_at(new_meteora) as source:
        source.grant(1000, 7)
    with pytest.raises(ChangeRefused, match="lease 7 with a different TTL"):
        copied(new_meteora, etcd_address, EtcdTarget)


# Auth


@pytest.mark.parametrize("has_auth", [False, True])
def test_import_warns_if_only_the_source_has_auth(etcd, etcd_address, new_meteora, has_auth):
    etcd.put(b"a")
    enable_auth(etcd_address)
    if has_auth:
        enable_auth(new_meteora)
    warnings = []
    copied(etcd_address, new_meteora, MeteoraTarget, login=ROOT, target_login=ROOT, warn=warnings.append)
    assert any("auth is enabled at the source" in each for each in warnings) != has_auth


def test_new_watch_logs_in_first(etcd, etcd_address):
    revision = etcd.put(b"a").header.revision
    enable_auth(etcd_address)

    async def follow(source):
        with closing(Feed(source, revision - 1)) as feed:
            while not (events := await feed.next()):
                pass
        return events

    assert [each.kv.key for each in with_stores(follow, etcd_address, login=ROOT)] == [b"a"]


# Faults of the source


def test_import_goes_on_with_another_member(tmp_path, free_port, new_meteora):
    with served_cluster(tmp_path / "source", free_port, 3) as source:
        first, second = source.followers[0], source.leader
        store, addresses = Store(second.channel), f"{first.config.kv_address},{second.config.kv_address}"
        last = copied(addresses, new_meteora, MeteoraTarget, lambda: (store.put(b"a"), first.end(), store.put(b"b")))
        assert last == store.revision


def test_import_reports_a_source_that_is_gone(tmp_path, free_port, new_meteora, monkeypatch):
    with ExitStack() as running:
        address = running.enter_context(running_etcd(tmp_path, free_port))
        monkeypatch.setattr(etcd_store, "REQUEST_TIMEOUT_SECONDS", 5.0)
        with pytest.raises(NotApplied, match=address):
            copied(address, new_meteora, MeteoraTarget, running.close)


def test_source_that_has_gone_back_ends_the_copy(store, cluster):
    with pytest.raises(RequestError, match="revision decreased"):
        with_stores(lambda source: Feed(source, store.revision + 1).next(), cluster.nodes[0].config.kv_address)


def test_delete_at_the_compacted_revision_ends_the_copy(etcd, etcd_address):
    # Before 3.5.18, an etcd's watch from there omits the delete.
    revision = etcd.put(b"a").header.revision
    etcd.compact(etcd.delete(b"a").header.revision)
    with pytest.raises(HistoryGone):
        with_stores(lambda source: Feed(source, revision).next(), etcd_address)


def test_response_without_a_cluster_id_is_of_the_same_cluster(etcd, etcd_address):
    # The gRPC proxy of etcd 3.5 confirms a shared watch so.
    revision = etcd.put(b"a").header.revision

    async def follow(source):
        with closing(Feed(source, revision - 1)) as feed:
            await feed.connect()
            feed._take(pb.WatchResponse(created=True))
            return await feed.next_batch()

    assert [each.kv.key for each in with_stores(follow, etcd_address)] == [b"a"]


def test_revision_that_never_arrives_ends_the_copy(etcd, etcd_address, new_meteora, monkeypatch):
    # The copy of this revision has no event, so a watch of the copy stays silent.
    last = copied(
        etcd_address, new_meteora, MeteoraTarget, lambda: etcd.txn(success=[put(b"b"), delete(b"a", b"\x00")])
    )
    for name in ("CHECK_SECONDS", "ATTEMPT_SECONDS", "REQUEST_TIMEOUT_SECONDS"):
        monkeypatch.setattr(copy_feed, name, 0.0)

    async def follow(source):
        with closing(Feed(source, last - 1)) as feed:
            while not await feed.next():
                pass

    with pytest.raises(NotApplied, match=f"did not send revision {last}"):
        with_stores(follow, new_meteora)
