"""Copies between stores with etcd's API: what has to be the same, and when a copy is refused.

A Meteora cluster is a source like any other. With an etcd here, it is one, too.
"""

import asyncio
import random
import signal
import subprocess
import sys
from collections.abc import Callable
from contextlib import contextmanager

import grpc
import pytest

from meteora.client.copy_targets import EtcdTarget, MeteoraTarget
from meteora.client.copying import Copier
from meteora.client.etcd_store import EtcdStore
from meteora.client.login import Login
from meteora.client.tls import target_of
from meteora.errors import ChangeRefused
from tests.etcd.conftest import Store
from tests.etcd.real_etcd import running_etcd
from tests.server.served import CHANNEL_OPTIONS, served_cluster, wait_until

LEASES = (7, -7, 1 << 40)
KEYS = [f"{letter}{number}".encode() for letter in "abc" for number in range(200)]


@contextmanager
def store_at(address: str):
    with grpc.insecure_channel(address, CHANNEL_OPTIONS) as channel:
        yield Store(channel)


@pytest.fixture
def new_meteora(tmp_path, free_port):
    """The address of a new cluster."""
    with served_cluster(tmp_path / "new", free_port, 1, "http2") as cluster:
        yield cluster.nodes[0].config.kv_address


@pytest.fixture(params=["meteora", "etcd"])
def source_address(request, tmp_path, free_port):
    if request.param == "etcd":
        with running_etcd(tmp_path, free_port) as address:
            yield address
    else:
        with served_cluster(tmp_path / "source", free_port, 1, "http2") as cluster:
            yield cluster.nodes[0].config.kv_address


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
) -> int:
    """Copy a store, and change the source on the way. Return the last revision that was copied."""

    async def copy() -> int:
        stores = (
            EtcdStore(target_of(source, None), Login(*login)),
            EtcdStore(target_of(target, None), Login(None, None)),
        )
        stopped = asyncio.Event()
        changing = None

        def begun(_: object) -> None:
            nonlocal changing
            changing = asyncio.create_task(asyncio.to_thread(change))
            changing.add_done_callback(lambda _: stopped.set())

        try:
            revision = await Copier(stores[0], kind(stores[1]), stores[1]).run(stopped, begun)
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
        assert process.stdout.readline().startswith("copied 1 keys and ")
        store.put(b"a", b"2")
        wait_until(lambda: copy.range(b"a").kvs[0].value == b"2", "the copy follows")
        process.send_signal(signal.SIGINT)
        assert process.stdout.read() == f"the last revision copied is {store.revision}\n"
    assert process.returncode == 0
