"""A node merges its tables once a compaction has removed enough, or deletions are worth it."""

import asyncio
from random import Random

import pytest

from meteora.features import SUPPORTED_LEVEL
from meteora.node.disk import reclaiming
from meteora.node.disk.disk_space import SpaceMonitor
from meteora.node.disk.reclaiming import Reclaiming
from meteora.node.lifecycle import Lifecycle
from meteora.state.command import compact, raise_level
from tests.unit.state.state_machines import delete, entry_of, opened, put

KEYS = 100


def shrinks(folder, deleted_keys, filled_share, *, stops=False):
    """Delete and compact keys of a state that fills this share of its quota. Return whether a check frees space."""

    async def story(machine):
        random = Random(1)
        machine.apply([entry_of(1, raise_level(SUPPORTED_LEVEL))])
        machine.apply([entry_of(2, *[put(b"%d" % each, random.randbytes(50_000)) for each in range(KEYS)])])
        await machine.database.flush()
        before = machine.database.stored_bytes
        machine.apply([entry_of(3, *[delete(b"%d" % each) for each in range(deleted_keys)])])
        machine.apply([entry_of(4, compact(machine.revisions().latest))])
        monitor = SpaceMonitor(1, int(before / filled_share), 0)
        monitor.measured(before, None)
        lifecycle = Lifecycle(asyncio.get_running_loop(), run_pass=lambda: None, give_up=pytest.fail)
        Reclaiming(monitor, machine, lifecycle).check(0.0)
        lifecycle.is_over = stops
        await asyncio.gather(*lifecycle.tasks)
        lifecycle.failed.cancel()
        return machine.database.stored_bytes < before

    with opened(folder) as machine:
        return asyncio.run(story(machine))


@pytest.mark.parametrize(("deleted_keys", "filled_share"), [(40, 0.1), (5, 0.95), (1, 1.1)])
def test_node_merges_sooner_the_fuller_it_is(tmp_path, deleted_keys, filled_share):
    assert shrinks(tmp_path, deleted_keys, filled_share)


def test_little_removed_history_is_not_worth_a_merge(tmp_path):
    assert not shrinks(tmp_path, 5, 0.1)


def test_node_that_stops_begins_no_merge(tmp_path):
    assert not shrinks(tmp_path, KEYS, 1.1, stops=True)


@pytest.fixture
def merges(tmp_path, monkeypatch):
    """Return a function that deletes keys beside 500 KB of others, and tells whether their tables are rewritten."""
    monkeypatch.setattr(reclaiming, "MANY_DELETIONS", 50)

    async def story(machine, deletions, *, lost_seconds=0.0, quiet_seconds=1.0):
        random, rocks = Random(1), machine.database.rocks
        lifecycle = Lifecycle(asyncio.get_running_loop(), run_pass=lambda: None, give_up=pytest.fail)
        merging = Reclaiming(SpaceMonitor(1, 0, 0), machine, lifecycle)
        machine.apply([entry_of(1, raise_level(SUPPORTED_LEVEL))])
        machine.apply([entry_of(2, *[put(b"%d" % each, random.randbytes(500)) for each in range(500)])])
        await machine.database.flush()
        before = rocks.tables()
        machine.apply([entry_of(3, *[put(b"job", b""), delete(b"job")] * deletions)])
        rocks.view().page(b"v1", b"v2", 1)
        rocks.lost_seconds = lost_seconds
        merging.check(0.0)
        merging.check(quiet_seconds)
        await asyncio.gather(*lifecycle.tasks)
        lifecycle.failed.cancel()
        return rocks.tables() != before

    with opened(tmp_path) as machine:
        yield lambda deletions, **how: asyncio.run(story(machine, deletions, **how))


def test_light_churn_rewrites_no_table(merges):
    assert not merges(100)


@pytest.mark.parametrize(("lost_seconds", "is_merged"), [(0.0001, False), (0.01, True)])
def test_node_merges_once_scans_have_lost_enough(merges, lost_seconds, is_merged):
    assert merges(100, lost_seconds=lost_seconds, quiet_seconds=0) == is_merged


def test_slow_scans_without_deletions_cause_no_merge(merges):
    assert not merges(1, lost_seconds=10)


@pytest.mark.parametrize(("quiet_seconds", "is_merged"), [(0.1, False), (1.0, True)])
def test_heavy_deletions_are_merged_when_they_pause(merges, quiet_seconds, is_merged):
    assert merges(2_000, quiet_seconds=quiet_seconds) == is_merged


def test_unmerged_deletions_have_a_limit(merges, monkeypatch):
    monkeypatch.setattr(reclaiming, "MAX_DELETIONS", 100)
    assert merges(100)
