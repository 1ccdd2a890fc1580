"""A node merges its tables once a compaction has removed enough."""

import asyncio
from random import Random

import pytest

from meteora.features import SUPPORTED_LEVEL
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
