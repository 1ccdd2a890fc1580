"""Writes of every kind share fsyncs, and many entries at once hold up neither the event loop nor other clients."""

import asyncio
import math
from collections import Counter

import pytest

from meteora.features import OWN_RELEASE, SUPPORTED_LEVEL
from meteora.node import loop
from meteora.node.requests.writes import ENTRY_COST_BYTES, MAX_IN_FLIGHT_BYTES
from meteora.state.alarms import AlarmChange
from meteora.state.command import Command, CommandKind
from meteora.state.keyspace.copying import CopiedKeys, CopiedRevisions
from meteora.state.keyspace.lease_commands import Grant, encode_revocation
from meteora.state.keyspace.records import encode_revision, latest_key
from meteora.state.keyspace.store import ALONE
from meteora.state.keyspace.transaction import Delete, Put, alone, encode
from meteora.state.users import Change, Token
from meteora.storage import rocks
from tests.polling import until
from tests.unit.node import test_floods
from tests.unit.node.nodes import Network, running, soon, three

pytestmark = pytest.mark.long

WRITES = 100

VALUES = {
    CommandKind.PUT: b"value",
    CommandKind.DELETE: b"",
    CommandKind.CHANGE_USERS: Change(0, tokens={bytes(32): Token("alice", 1)}).encode(),
    CommandKind.TRANSACTION: encode(alone(Put(b"key", b"value"))),
    CommandKind.RANGE_TRANSACTION: encode(alone(Delete(b"a", b"b"))),
    CommandKind.COMPACT: encode_revision(1),
    CommandKind.GRANT_LEASE: Grant(7, 600).encode(),
    CommandKind.REVOKE_LEASE: encode_revocation(7),
    CommandKind.SET_ALARM: AlarmChange(1, False).encode(),
    CommandKind.COPY_KEYS: CopiedKeys(1, ()).encode(),
    CommandKind.COPY_REVISIONS: CopiedRevisions(2, (alone(Put(b"key", b"value")),)).encode(),
}

OF_NO_CLIENT = {
    CommandKind.RAISE_LEVEL,
    CommandKind.EXPIRE_LEASES,
    CommandKind.RECORD_REMAINING,
    CommandKind.RAISE_REVISION,
    CommandKind.MARK_TIME,
}

KINDS = [kind for kind in CommandKind if kind not in OF_NO_CLIENT]


@pytest.fixture(autouse=True)
def untimed_passes(monkeypatch):
    monkeypatch.setattr(loop, "APPLYING_SECONDS", math.inf)


def fsyncs(node):
    return sum(node.counts.log_write_seconds.counts)


def write_all(node, kinds):
    commands = [Command(kind, 77, number, 1, False, b"key", VALUES[kind]) for number, kind in enumerate(kinds, 1)]
    return [node.write(each, soon(), "flood") for each in commands]


async def revoke_many(node):
    """Return the fsyncs of as many revokes as may share one."""
    before = fsyncs(node)
    await asyncio.gather(*(node.keyspace.revoke_lease(7, soon()) for _ in range(loop.PROPOSED_AT_ONCE)))
    return fsyncs(node) - before


@pytest.mark.parametrize("asked", [0, 1], ids=["leader", "follower"])
@pytest.mark.parametrize("kinds", [*([kind] for kind in KINDS), KINDS], ids=[*(kind.name for kind in KINDS), "mixed"])
def test_waiting_writes_share_fsyncs(tmp_path, kinds, asked):
    async def story():
        async with three(tmp_path, release=OWN_RELEASE) as trio:
            nodes = [each.node for each in (trio.leader, *trio.followers)]
            for each in nodes[1:]:
                nodes[0].inbox.introduced(each.node_id, 10 * each.node_id, "", OWN_RELEASE)
            await until(lambda: all(each.feature_level.current == SUPPORTED_LEVEL for each in nodes))
            before = {each: fsyncs(each) for each in nodes}
            await asyncio.gather(*write_all(nodes[asked], (kinds * WRITES)[:WRITES]))
            assert max(fsyncs(each) - before[each] for each in nodes) <= WRITES // 8

    asyncio.run(story())


def test_commands_that_scan_share_no_entry(tmp_path):
    async def story():
        async with test_floods.alone(tmp_path) as node:
            indexes = [each.index for each in await asyncio.gather(*write_all(node, KINDS))]
            commands = Counter(indexes)
            assert {commands[index] for kind, index in zip(KINDS, indexes, strict=True) if kind in ALONE} == {1}

    asyncio.run(story())


def test_slow_entries_are_applied_in_several_passes(tmp_path, monkeypatch):
    monkeypatch.setattr(loop, "APPLYING_SECONDS", 0.0)

    async def story():
        async with test_floods.alone(tmp_path) as node:
            flood = write_all(node, [CommandKind.RANGE_TRANSACTION] * loop.PROPOSED_AT_ONCE)
            await flood[0]
            assert sum(each.done() for each in flood) < 5
            await asyncio.gather(*flood)

    asyncio.run(story())


def test_quiet_put_waits_for_few_slow_entries(tmp_path, monkeypatch):
    monkeypatch.setattr(loop, "APPLYING_SECONDS", 0.0)

    async def story():
        async with test_floods.alone(tmp_path) as node:
            flood = write_all(node, [CommandKind.RANGE_TRANSACTION] * 400)
            applied = await flood[100]
            quiet = await node.put(b"quiet", b"", soon(), "quiet")
            assert quiet.index - applied.index <= 3 * loop.PROPOSED_AT_ONCE
            await asyncio.gather(*flood)

    asyncio.run(story())


def test_few_slow_entries_share_an_fsync(tmp_path, monkeypatch):
    monkeypatch.setattr(loop, "APPLYING_SECONDS", 0.0)

    async def story():
        async with test_floods.alone(tmp_path) as node:
            await revoke_many(node)
            assert await revoke_many(node) >= loop.PROPOSED_AT_ONCE // 8

    asyncio.run(story())


def test_quick_entries_share_fsyncs_again_after_slow_ones(tmp_path, monkeypatch):
    async def story():
        async with test_floods.alone(tmp_path) as node:
            monkeypatch.setattr(loop, "APPLYING_SECONDS", 0.0)
            await revoke_many(node)
            monkeypatch.setattr(loop, "APPLYING_SECONDS", math.inf)
            assert min([await revoke_many(node) for _ in range(loop.PROPOSED_AT_ONCE)]) == 1

    asyncio.run(story())


def test_pass_takes_a_part_of_many_short_entries(tmp_path):
    async def story():
        async with test_floods.alone(tmp_path) as node:
            before = sum(node.counts.apply_seconds.counts)
            node._raw.propose([b""] * 5_000)
            await node.put(b"last", b"", soon())
            assert sum(node.counts.apply_seconds.counts) - before >= 5
            assert node._main_loop._to_apply_bytes == 0

    asyncio.run(story())


def test_entries_on_their_way_are_bounded(tmp_path):
    async def story():
        async with test_floods.alone(tmp_path) as node:
            write_all(node, [CommandKind.REVOKE_LEASE] * 1_000)
            entries = 0
            while node._writes.has_queued:
                entries += len(node._writes.take_batches(0.0, 1))
            assert entries <= MAX_IN_FLIGHT_BYTES // ENTRY_COST_BYTES

    asyncio.run(story())


def test_short_delete_reads_its_range_once(tmp_path, monkeypatch):
    bounds, cursor = [], rocks._cursor
    monkeypatch.setattr(rocks, "_cursor", lambda *given, **more: bounds.append(given[1]) or cursor(*given, **more))

    async def story():
        async with running(tmp_path, Network(), release=OWN_RELEASE) as one:
            await until(lambda: one.node.feature_level.current == SUPPORTED_LEVEL)
            for count in (1, 2):
                await one.node.keyspace.transact(alone(Put(b"a%d" % count, b"")), soon())
                result = await one.node.keyspace.transact(alone(Delete(b"a", b"b")), soon())
                assert (result.effect.changes, bounds.count(latest_key(b"b"))) == (1, count)

    asyncio.run(story())
