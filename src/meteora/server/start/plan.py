"""The startup decision: resume, join, bootstrap, migrate from etcd, set the state aside, or refuse to start.

This module does no I/O. Its checks depend on the configuration and on `Findings`.
"""

import shlex
from collections.abc import Sequence
from enum import Enum, auto
from typing import Final, NamedTuple

from meteora.config import NodeConfig
from meteora.errors import SALVAGE_ADVICE, ConfigurationError, DataDirectoryError, DirectoryDamaged, MeteoraError
from meteora.storage.etcd_files import HIDDEN, MARK, is_mark
from meteora.storage.identity import Identity

MAX_DAMAGED_STATES: Final = 3
"""Maximum corrupt states kept in one data directory, so that a faulty disk does not fill up with them."""


class Findings(NamedTuple):
    """The facts about a data directory that determine the startup plan."""

    identity: Identity | None = None
    former: Identity | None = None
    """The identity of the state last moved aside, if any. None if the directory has a cluster or `damage` is set."""
    has_log: bool = False
    has_only_etcd: bool = False
    """Whether the directory has etcd data and is not yet part of a Meteora cluster."""
    etcd_trace: str = ""
    """The path of a trace of earlier data that forbids a bootstrap, such as `.member`, or an empty string."""
    old_data: str = ""
    """The name of the latest `.before-*` directory, left by a restore or recovery runbook. Empty if there is none."""
    damage: MeteoraError | None = None
    """The corruption error that ended the previous run of a node with `--auto-replace`."""
    damaged_states: Sequence[str] = ()
    """The names of the states that were set aside as corrupt."""


class Plan(Enum):
    """The next startup step."""

    RESUME = auto()
    """Resume as an existing member."""
    REPLACE = auto()
    """Set the corrupt state aside once the cluster can replace this member. Then plan again."""
    SET_ASIDE = auto()
    """Set the state of a removed member aside. Then plan again."""
    SWAP = auto()
    """Migrate etcd's data in place, together with the other etcd members."""
    JOIN = auto()
    """Join through the configured peers."""
    MEET = auto()
    """Probe all nodes in `--initial-cluster`, then join their cluster or bootstrap one."""
    FOUND = auto()
    """Bootstrap a single-node cluster."""


def plan_start(config: NodeConfig, found: Findings) -> Plan:
    """Return the next step. Raise `DataDirectoryError` or `ConfigurationError` if the node must not start."""
    identity = found.identity
    if found.damage is not None:
        _check_corrupt_state_limit(found.damage, found.damaged_states)
        return Plan.REPLACE
    if identity is not None:
        ensure_usable(config, identity)
    if found.has_only_etcd:
        return Plan.SWAP
    if identity is None or not identity.cluster_id:
        return _plan_of_newcomer(config, found)
    if identity.removed:
        return Plan.SET_ASIDE
    if not found.has_log:
        # Without its log, this node could vote twice in a term and lose acknowledged entries.
        raise DirectoryDamaged(
            f"data directory {config.data_directory} belongs to a member, but its log, raft/, is gone, along with its "
            f"votes and acknowledged entries. To rejoin, run meteora leave -i {identity.node_id} against another "
            f"member, then start this node with -p and an empty directory. {SALVAGE_ADVICE}"
        )
    return Plan.RESUME


def _plan_of_newcomer(config: NodeConfig, found: Findings) -> Plan:
    former = found.former
    if former is not None and not former.removed:
        if not config.peers_to_ask:
            raise DataDirectoryError(
                f"a corrupt state was set aside in data directory {config.data_directory}, and the node has not "
                f"rejoined: start it with -p and the Raft address of a member. {SALVAGE_ADVICE}"
            )
        return Plan.JOIN
    if former is not None and not config.peers_to_ask:
        raise removed_error(config, former)
    if config.initial_cluster_state and config.initial_cluster and config.raft_address not in config.initial_cluster:
        raise ConfigurationError(
            f"--initial-cluster lacks {config.raft_address}, the address that this node advertises to its peers"
        )
    if config.initial_cluster_state == "existing" and not config.peers_to_ask:
        raise ConfigurationError("--initial-cluster-state existing needs the other members in --initial-cluster")
    if config.initial_cluster and not needs_announcement(config, former):
        return Plan.MEET
    if config.peers_to_ask:
        return Plan.JOIN
    ensure_may_bootstrap(config, found)
    return Plan.FOUND


def needs_announcement(config: NodeConfig, former: Identity | None) -> bool:
    """Return whether an operator must add the node before it joins, as in etcd.

    This keeps a restart from undoing the node's removal.
    """
    state = config.initial_cluster_state
    return state == "existing" if former is None else state is not None and former.removed


def ensure_may_bootstrap(config: NodeConfig, found: Findings) -> None:
    """Raise `DataDirectoryError` or `ConfigurationError` if this node must not bootstrap a cluster."""
    if found.etcd_trace:
        raise beside_etcd_error(config, found.etcd_trace)
    if found.old_data:
        raise DataDirectoryError(
            f"data directory {config.data_directory} has old data in {found.old_data}, so this node will not "
            "bootstrap an empty cluster: finish the restore or recovery. For an empty cluster, move .before-* away"
        )
    if config.learner:
        raise ConfigurationError(
            "a node with --learner can't bootstrap a cluster: set -p to the Raft address of a member"
        )


def ensure_usable(config: NodeConfig, identity: Identity) -> None:
    """Raise `DataDirectoryError` if a flag in the stored identity forbids starting the node."""
    path = config.data_directory
    if identity.recovering:
        raise DataDirectoryError(
            f"data directory {path} has an unfinished recovery: complete it with meteora recover --force-new-cluster "
            f"-d {path}"
        )
    if failure := identity.diverged or identity.claimed:
        raise DirectoryDamaged(f"data directory {path}: {failure}")
    if identity.removed and not config.peers_to_ask:
        raise removed_error(config, identity)


def _check_corrupt_state_limit(damage: MeteoraError, earlier: Sequence[str]) -> None:
    if len(earlier) >= MAX_DAMAGED_STATES:
        raise not_replaced_error(damage, f"the data is corrupt again: check the disk, and remove {', '.join(earlier)}")


def not_replaced_error(damage: MeteoraError, cause: str) -> DataDirectoryError:
    """Return the error for corruption that `--auto-replace` could not repair."""
    return DataDirectoryError(f"{str(damage).removesuffix('.')}. --auto-replace made no changes, because {cause}")


def removed_error(config: NodeConfig, identity: Identity) -> DataDirectoryError:
    """Return the error for a removed node that has no configured peers to rejoin through."""
    known = f" (last known: {', '.join(identity.peers)})" if identity.peers else ""
    return DataDirectoryError(
        f"node {identity.node_id} was removed from cluster {identity.cluster_id:016x}; to rejoin, start it with -p "
        f"and the Raft address of a member{known}: its old state is then set aside, nothing is deleted; to start a "
        f"new cluster, choose a data directory other than {config.data_directory}. {SALVAGE_ADVICE}"
    )


def beside_etcd_error(config: NodeConfig, trace: str) -> DataDirectoryError:
    """Return the error for a node that would bootstrap an empty cluster despite traces of existing data."""
    path = config.data_directory
    if trace == MARK:
        return DataDirectoryError(
            f"data directory {path} has {MARK} but no data in member/store, so this node will not bootstrap an empty "
            "cluster. Releases 0.5.0 and 0.6.0 kept the data beside member/, so their copies of member/ are empty: "
            "restore the whole data directory, or a snapshot. For an empty cluster, move all contents of member/ out "
            "of the directory"
        )
    if is_mark(trace):
        other = (path / trace).parent
        return DataDirectoryError(
            f"data directory {path} has no member data, but {other} is the member/ of a Meteora node, so this node "
            "will not bootstrap an empty cluster. To use that data, make it the member/ of --data-dir. For an empty "
            f"cluster, move {other} out of the directory"
        )
    if any(trace.endswith(f"/{default}") for default in config.etcd_default_directories):
        return DataDirectoryError(
            f"data directory {path} has no member data, but etcd's default directory {trace} has data or is "
            f"unreadable, so this node will not bootstrap an empty cluster. To use that data, add --data-dir {trace} "
            f"and run the node as its owner. For an empty cluster, add --data-dir {path}"
        )
    if trace != HIDDEN:
        return DataDirectoryError(
            f"data directory {path} has no member data, but {path / trace} has etcd data, so this node will not "
            "bootstrap an empty cluster. Mount etcd's volume, or correct --data-dir. For an empty cluster, use "
            "directories separate from that data, or move it away"
        )
    return DataDirectoryError(
        f"data directory {path} has etcd data in .member, so this node will not bootstrap an empty cluster there. If "
        "another member was restored, list it and this node in --initial-cluster. If none was, leave only .member in "
        f"the directory, and run `meteora restore etcd.db -d {shlex.quote(str(path))}`. For an empty cluster, move "
        ".member away"
    )
