"""The decision of a start."""

from dataclasses import replace
from itertools import product

import pytest

from meteora.config import NodeConfig
from meteora.errors import ConfigurationError, Corruption, DataDirectoryError, DirectoryDamaged
from meteora.server.start.plan import MAX_DAMAGED_STATES, Findings, Plan, plan_start
from meteora.storage.identity import Identity

ALONE = NodeConfig(address="n1")
WITH_PEER = replace(ALONE, peer_raft_address="n2:7000")
WITH_LIST = replace(ALONE, initial_cluster=("n1:7000", "n2:7000"))
EXISTING = replace(WITH_LIST, initial_cluster_state="existing")

NEWCOMER = Identity(node_id=1, instance_id=5)
MEMBER = replace(NEWCOMER, cluster_id=7)
REMOVED = replace(MEMBER, removed=True)
DAMAGE = Corruption("bent")


@pytest.mark.parametrize(
    ("config", "found", "plan"),
    [
        (ALONE, Findings(), Plan.FOUND),
        (ALONE, Findings(NEWCOMER, has_log=True), Plan.FOUND),
        (WITH_PEER, Findings(), Plan.JOIN),
        (WITH_LIST, Findings(), Plan.MEET),
        (EXISTING, Findings(), Plan.JOIN),
        (WITH_PEER, Findings(MEMBER, has_log=True), Plan.RESUME),
        (WITH_LIST, Findings(has_only_etcd=True), Plan.SWAP),
        (WITH_PEER, Findings(REMOVED), Plan.SET_ASIDE),
        (WITH_LIST, Findings(former=REMOVED), Plan.MEET),
        (WITH_LIST, Findings(MEMBER, damage=DAMAGE), Plan.REPLACE),
        (WITH_LIST, Findings(former=MEMBER), Plan.JOIN),
    ],
)
def test_plan(config, found, plan):
    assert plan_start(config, found) is plan


@pytest.mark.parametrize(
    ("config", "found", "error", "words"),
    [
        (ALONE, Findings(MEMBER), DirectoryDamaged, "raft/, is gone"),
        (ALONE, Findings(replace(MEMBER, claimed="old copy"), has_log=True), DirectoryDamaged, "old copy"),
        (ALONE, Findings(replace(MEMBER, recovering=True), has_log=True), DataDirectoryError, "recover"),
        (ALONE, Findings(REMOVED), DataDirectoryError, "was removed"),
        (ALONE, Findings(old_data=".before-2026"), DataDirectoryError, "finish the restore"),
        (ALONE, Findings(etcd_trace=".member"), DataDirectoryError, "etcd data"),
        (replace(ALONE, learner=True), Findings(), ConfigurationError, "--learner"),
        (replace(EXISTING, address="n3"), Findings(), ConfigurationError, "lacks n3:7000"),
        (WITH_PEER, Findings(damage=DAMAGE, damaged_states=["x"] * MAX_DAMAGED_STATES), DataDirectoryError, "again"),
    ],
)
def test_refusal(config, found, error, words):
    with pytest.raises(error, match=words):
        plan_start(config, found)


def test_only_a_node_without_a_past_founds_alone():
    for config, identity, former, has_log in product(
        (ALONE, WITH_PEER, WITH_LIST, EXISTING), (None, NEWCOMER, MEMBER, REMOVED), (None, MEMBER, REMOVED), (0, 1)
    ):
        try:
            founds = plan_start(config, Findings(identity, former, has_log)) is Plan.FOUND
        except DataDirectoryError:
            founds = False
        assert founds == (config is ALONE and identity in (None, NEWCOMER) and former is None)
