"""A few seconds of each part, and the verdict on histories that break a promise. `make endure` runs ten minutes."""

import asyncio
import random

import pytest

from meteora.client import Change, Entry
from tests.endurance.coordination import Run as Coordination
from tests.endurance.coordination import complaints
from tests.endurance.disk import FSYNC, POSITION, READ, WRITE, Disk
from tests.endurance.memory import Sample, growth_of, peaks
from tests.endurance.power import NotPossible
from tests.endurance.power import Run as Power
from tests.endurance.watchers import Watchers
from tests.endurance.watches import Run as Watches

SECONDS = 4.0
FEW_WATCHERS = 40


@pytest.fixture
def ports(free_port):
    return [free_port() for _ in range(6)]


def test_programs_work_together_while_leaders_are_killed(tmp_path, ports):
    assert asyncio.run(Coordination(tmp_path, ports, seed=1).run(SECONDS, kill_every_seconds=1.0)) == []


def test_watchers_see_each_event_once_while_nodes_are_killed(tmp_path, ports):
    run = Watches(tmp_path, ports, seed=1, watchers=FEW_WATCHERS)
    assert asyncio.run(run.run(SECONDS, kill_every_seconds=1.0)) == []


def test_losses_of_power_lose_no_acknowledged_write(tmp_path, ports):
    run = Power(tmp_path, ports, seed=1, kinds=["new"])
    try:
        assert asyncio.run(run.run(SECONDS, kill_every_seconds=0.2)) == []
    except NotPossible as reason:
        pytest.skip(str(reason))


@pytest.mark.parametrize("seed", range(20))
def test_disk_keeps_what_was_flushed(tmp_path, seed):
    image = tmp_path / "image"
    image.write_bytes(bytes(4096))
    disk = Disk(image)
    disk.answer(WRITE, memoryview(POSITION.pack(512, 1024) + b"a" * 1024))
    disk.answer(FSYNC, memoryview(b""))
    disk.answer(WRITE, memoryview(POSITION.pack(1024, 1024) + b"b" * 1024))
    disk.lose_power(random.Random(seed))
    content = disk.answer(READ, memoryview(POSITION.pack(0, 4096)))
    sectors = [set(content[at : at + 512]) for at in range(0, 4096, 512)]
    assert sectors[:2] == [{0}, {ord("a")}]
    assert sectors[2] in ({ord("a")}, {ord("b")})
    assert sectors[3] in ({0}, {ord("b")})


@pytest.mark.parametrize(
    ("values", "wrong"),
    [
        (["0", "1", "2 last"], []),
        (["0", "2 last"], ["watched/7: 2 last instead of 1"]),
        (["0", "0", "1 last"], ["watched/7: 0 instead of 1"]),
    ],
)
def test_missed_or_repeated_event_is_reported(values, wrong):
    async def see():
        for value in values:
            yield value

    async def follow():
        watchers = Watchers(1)
        await watchers.follow(7, see())
        return watchers.wrong

    assert asyncio.run(follow()) == wrong


def put(revision, key, text, created=0):
    return Change(key, Entry(key, text.encode(), revision, created or revision, 0), revision)


def delete(revision, key):
    return Change(key, None, revision)


GOOD = [
    put(2, "scheduler/a", "one"),
    put(3, "acts", "one 2"),
    put(4, "scheduler/b", "two"),
    put(5, "visits", "1"),
    put(6, "results/jobs/0", "one"),
    delete(7, "scheduler/a"),
    put(8, "acts", "two 4"),
    put(9, "settings/last", ""),
]
RECORDS = {"visits": 1, "held": [(1.0, 2), (2.0, 4)], "settings": [9], "mirrored": {"last": 9}}


def test_good_history_has_no_complaint():
    assert list(complaints(GOOD, [RECORDS], 1)) == []


@pytest.mark.parametrize(
    ("changes", "records", "complaint"),
    [
        ({3: put(3, "other", "")}, {"visits": 2}, "the counter ended at [1] after 2 visits"),
        ({8: put(8, "acts", "one 2")}, {}, "revision 8: one wrote to acts without the lock"),
        ({5: put(5, "acts", "two 2")}, {"visits": 0}, "revision 5: two wrote to acts under the fence of one"),
        ({3: put(3, "results/jobs/0", "two")}, {}, "a job was not done, or done twice"),
        ({}, {"held": [(1.0, 4), (2.0, 2)]}, "two workers had the lock at one time"),
        ({}, {"settings": [9, 9]}, "a watch has missed a change of a setting, or returned one twice"),
        ({}, {"mirrored": {}}, "a mirror ended with another state than the store"),
        ({9: put(10, "settings/last", "")}, {"settings": [10], "mirrored": {"last": 10}}, "the history has gaps"),
    ],
)
def test_history_that_breaks_a_promise_is_reported(changes, records, complaint):
    history = [changes.get(change.revision, change) for change in GOOD]
    (found,) = complaints(history, [RECORDS | records], 1)
    assert found.startswith(complaint)


@pytest.mark.parametrize(("growth", "wrong"), [(0.0, []), (1.0, ["the memory grows from 173 to 203 MiB"])])
def test_memory_that_grows_after_the_warm_up_is_reported(growth, wrong):
    samples = [Sample(requests, 100 + min(requests, 40) * 0.1 + growth * requests) for requests in range(100)]
    assert growth_of(*peaks(samples)) == wrong
