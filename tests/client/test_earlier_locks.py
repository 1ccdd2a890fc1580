"""Locks, semaphores and read-write locks of release 0.5.0 beside those of this client."""

import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

from meteora.client import Client, LockBusy
from tests.client.conftest import PATIENT_SECONDS
from tests.cluster.earlier_release import RELEASE_0_5_0, unpacked

PROGRAM = """
import sys, meteora
assert meteora.__file__.startswith(sys.argv[1])
with meteora.Client(sys.argv[2], timeout_seconds=30) as client:
    while words := input().split():
        with getattr(client, words[0])(words[1], *map(int, words[2:])) as lock:
            print(lock.fence, lock.put("mixed-step", ""), flush=True)
            input()
"""


@pytest.fixture(scope="module")
def source(tmp_path_factory):
    return unpacked(tmp_path_factory.mktemp("earlier"), RELEASE_0_5_0)


@pytest.fixture
def earlier(source, endpoints, monkeypatch):
    """A process that takes the lock that a line names, prints its fence, and releases it at the next line."""
    monkeypatch.setenv("PYTHONPATH", str(source), prepend=os.pathsep)
    command = [sys.executable, "-c", PROGRAM, str(source), endpoints]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, bufsize=1) as process:
        yield process
        process.kill()


@pytest.fixture
def client(endpoints):
    with Client(endpoints, timeout_seconds=PATIENT_SECONDS) as client:
        yield client


@pytest.mark.parametrize(
    ("old", "new"),
    [("lock", "lock"), ("semaphore", "semaphore"), ("read_lock", "write_lock"), ("write_lock", "read_lock")],
)
def test_releases_take_turns(earlier, client, old, new):
    name, limit = f"mixed-{old}", [2] if old == "semaphore" else []
    if limit:
        client.semaphore(name, 2).acquire()
    with client.mirror(f"{name}/") as queue, ThreadPoolExecutor(1) as pool:
        with getattr(client, new)(name, *limit) as first:
            print(old, name, *limit, file=earlier.stdin)
            queue.until(lambda keys: len(keys) == 2 + len(limit), PATIENT_SECONDS)
            released_after = client.put("mixed-step", "")
        fence, held_at = map(int, earlier.stdout.readline().split())
        assert held_at > released_after + 1
        with pytest.raises(LockBusy):
            getattr(client, new)(name, *limit, wait_seconds=0).acquire()
        waiting = pool.submit(getattr(client, new)(name, *limit, wait_seconds=PATIENT_SECONDS).acquire)
        queue.until(lambda keys: any(each.created > fence for each in keys.values()), PATIENT_SECONDS)
        print(file=earlier.stdin)
        assert first.fence < fence < waiting.result().fence


def test_readers_of_both_releases_share_a_lock(earlier, client):
    print("read_lock mixed-readers", file=earlier.stdin)
    assert earlier.stdout.readline()
    with client.read_lock("mixed-readers", wait_seconds=0):
        assert len(client.keys("mixed-readers/")) == 2
