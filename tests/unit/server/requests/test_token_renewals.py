"""Tokens of etcd's API live while they are used, on every node."""

import asyncio
from contextlib import closing

import pytest

from meteora.errors import Unauthenticated
from meteora.features import OWN_RELEASE, SUPPORTED_LEVEL
from meteora.server.requests.gate import Gate, TokenUse, digest_of
from meteora.server.requests.token_renewals import renewable
from meteora.state.users import Change, Token, User
from tests.polling import until
from tests.unit.node.nodes import soon, three

TOKEN, FIXED = renewable("secret", 1), "fixed"


class Cluster:
    """Three nodes with one clock. At time 0 alice has got two tokens, with a TTL of one second."""

    def __init__(self, trio):
        self.now = 0.0
        self.cut_off = trio.network.cut_off
        self.leader, self.follower = trio.leader.node, trio.followers[0].node
        self.gates = {node: Gate(node, lambda: self.now) for node in (self.leader, self.follower)}

    def accepts(self, node, at, token=TOKEN):
        self.now = at
        return self.gates[node].identify(token).user == "alice"

    async def until_expiry_is(self, expires_at_ms):
        await until(lambda: self.leader.users.tokens[digest_of(TOKEN)].expires_at_ms == expires_at_ms)


@pytest.fixture
def run(tmp_path):
    async def with_cluster(story):
        async with three(tmp_path, release=OWN_RELEASE) as trio:
            for each in trio.followers:
                trio.leader.node.inbox.introduced(each.node.node_id, 10 * each.node.node_id, "", OWN_RELEASE)
            await until(lambda: all(each.node.feature_level.current == SUPPORTED_LEVEL for each in trio.nodes))
            tokens = {digest_of(each): Token("alice", 1_250) for each in (TOKEN, FIXED)}
            await trio.leader.node.change_users(Change(0, {"alice": User("hash")}, {}, tokens, True), soon())
            await until(lambda: all(each.node.users.is_enabled for each in trio.nodes))
            await story(Cluster(trio))

    return lambda story: asyncio.run(with_cluster(story))


def test_only_use_of_a_renewable_token_moves_its_expiry(run):
    async def story(cluster):
        node = cluster.leader
        assert [cluster.accepts(node, at, FIXED) for at in (1, 2)] == [True, False]
        assert [cluster.accepts(node, at) for at in (1, 2, 3, 4.25)] == [True, True, True, False]

    run(story)


def test_uses_within_the_slack_write_nothing(run):
    async def story(cluster):
        assert cluster.accepts(cluster.leader, 0.2)
        await cluster.leader.put(b"later", b"", soon())
        await cluster.until_expiry_is(1_250)

    run(story)


def test_node_catches_up_before_it_refuses_a_token(run):
    async def story(cluster):
        cluster.cut_off.add(cluster.follower.node_id)
        assert cluster.accepts(cluster.leader, 1)
        await cluster.until_expiry_is(2_250)
        assert not cluster.accepts(cluster.follower, 2)
        cluster.cut_off.clear()
        assert (await cluster.gates[cluster.follower].admit(TOKEN, soon())).user == "alice"

    run(story)


def test_token_in_use_outlasts_a_partition(run):
    async def story(cluster):
        cluster.cut_off.add(cluster.follower.node_id)
        assert all(cluster.accepts(cluster.follower, at) for at in range(10))
        await cluster.leader.change_users(Change(1, {"bob": User("")}), soon())
        cluster.cut_off.clear()
        await cluster.until_expiry_is(10_250)

    run(story)


def test_late_renewal_shortens_no_token(run):
    async def story(cluster):
        cluster.cut_off.add(cluster.follower.node_id)
        assert cluster.accepts(cluster.follower, 1)
        assert cluster.accepts(cluster.leader, 1.125)
        await cluster.until_expiry_is(2_375)
        cluster.cut_off.clear()
        await until(lambda: not cluster.follower.load.writes_pending)
        assert cluster.accepts(cluster.leader, 2.3)

    run(story)


def test_late_renewal_revives_no_token_of_an_old_password(run):
    async def story(cluster):
        cluster.cut_off.add(cluster.follower.node_id)
        await cluster.leader.change_users(Change(1, {"alice": User("another hash")}), soon())
        assert cluster.accepts(cluster.follower, 1)
        cluster.cut_off.clear()
        await until(lambda: not cluster.follower.load.writes_pending)
        assert not cluster.leader.users.tokens

    run(story)


def test_open_stream_counts_as_use(run):
    async def story(cluster):
        with closing(TokenUse(cluster.gates[cluster.follower], TOKEN)):
            for cluster.now in (1, 2):
                await cluster.until_expiry_is(cluster.now * 1_000 + 1_250)

    run(story)


def test_token_with_another_ttl_is_refused(run):
    async def story(cluster):
        gate = cluster.gates[cluster.leader]
        for token in ("secret.9000", "fixed.1000", "secret." + "9" * 5_000, "secret.²"):
            with closing(TokenUse(gate, token)), pytest.raises(Unauthenticated):
                await gate.admit(token, soon())

    run(story)
