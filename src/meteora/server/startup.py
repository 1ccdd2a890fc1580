"""Decide whether a node founds a cluster, joins one, goes on in its own, or must not start.

The steps, in the order of this file:

1. `prepare_directory` carries out a reset, and `ensure_usable` refuses a state that must not take part.
   With `--auto-replace` the next start runs `set_damaged_aside`, and the node then joins with an empty directory.
2. `ensure_member`: a member goes on. Any other node joins the cluster that it is told of, or founds one. A node on
   etcd's data takes the steps of `meteora.server.swap` instead.
   `ensure_no_copy` and `ensure_only_cluster` then stop a node that was copied or restored to several hosts.
3. `confirm_membership`, once the node runs: the other members learn its address, and it learns that they know it.

Each step notes its result in the data directory only when it is final, so a crash between two steps repeats the first.
"""

import asyncio
import secrets
import shlex
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import AbstractAsyncContextManager, contextmanager, suppress
from datetime import UTC, datetime
from functools import partial
from pathlib import Path

from meteora.config import ANY_NODE_ID, NodeConfig
from meteora.errors import (
    MAJORITY_ADVICE,
    ConfigurationError,
    DataDirectoryError,
    DirectoryDamaged,
    JoinRefused,
    MeteoraError,
)
from meteora.features import SUPPORTED_LEVEL
from meteora.node import Node, Removal
from meteora.node.disk.recovery import create_cluster
from meteora.observability.logs import get_logger
from meteora.pb import peer_pb2
from meteora.server.directory_notes import note_failure
from meteora.server.membership.cluster import Cluster, member_of
from meteora.server.membership.finding import PeerSearch
from meteora.server.membership.founding import Former, Newcomer, meet, members_at
from meteora.server.membership.joining import (
    announce,
    ask_until_heard,
    join,
    join_request,
    keep_address_recorded,
    statement,
)
from meteora.storage.data_directory import DataDirectory, Identity, finish_reset, has_hidden_etcd, read_identity
from meteora.storage.disk_thread import DiskThread
from meteora.storage.etcd_files import has_etcd_data
from meteora.storage.legacy.log_migration import has_log, migrate_log
from meteora.storage.raft_log import RaftLog
from meteora.transport.dialler import Dialler

Reception = Callable[[Newcomer], AbstractAsyncContextManager[None]]
"""Answers other nodes on the Raft port, for as long as the block lasts."""

MAX_DAMAGED_STATES = 3
"""Damaged states in one data directory. More would fill a disk that keeps damaging them."""

_log = get_logger("server")


# 1. May this state take part?


def prepare_directory(config: NodeConfig) -> None:
    """Carry out a reset. Raise `DataDirectoryError` if a node without peers would found a cluster beside `.member`.

    Call this before the directory is opened: a restore needs it empty.
    """
    path = config.data_directory
    if aside := finish_reset(path, datetime.now(UTC)):
        _log.warning("member/ was deleted: old state set aside", moved_to=aside)
    if not config.peers_to_ask and has_hidden_etcd(path) and not has_etcd_data(path) and read_identity(path) is None:
        raise _beside_etcd(path)


def _beside_etcd(path: Path) -> DataDirectoryError:
    return DataDirectoryError(
        f"data directory {path} has the data of etcd in .member, so this node founds no empty cluster there. If "
        "another member was restored, name it and this one in --initial-cluster. If none was, leave only .member in "
        f"the directory, and run `meteora restore etcd.db -d {shlex.quote(str(path))}`. For an empty cluster, move "
        ".member away"
    )


def ensure_usable(config: NodeConfig, directory: DataDirectory) -> None:
    """Raise `DataDirectoryError` if the node must not start with the state in its directory. Writes nothing."""
    identity, path = directory.identity, config.data_directory
    if identity is None:
        return
    if identity.recovering:
        raise DataDirectoryError(
            f"data directory {path} was being made a new cluster, and that is not done: go on with it by meteora "
            f"recover --force-new-cluster -d {path}"
        )
    if failure := identity.diverged or identity.claimed:
        raise DirectoryDamaged(f"data directory {path}: {failure}")
    if identity.removed and not config.peers_to_ask:
        raise removed_error(config, identity)


def removed_error(config: NodeConfig, identity: Identity) -> DataDirectoryError:
    """Say how a node goes on that was removed from its cluster and is not told which one to join."""
    known = f" (last known: {', '.join(identity.peers)})" if identity.peers else ""
    return DataDirectoryError(
        f"node {identity.node_id} was removed from cluster {identity.cluster_id:016x}; to join it anew, start it "
        f"with -p and the Raft address of a member{known}: its old state is then set aside, nothing is deleted; to "
        f"start a new cluster, choose another data directory than {config.data_directory}"
    )


async def set_damaged_aside(
    config: NodeConfig, directory: DataDirectory, dialler: Dialler, damage: MeteoraError
) -> None:
    """Wait until the cluster can do without this directory's member, and set its state aside.

    Until then the state stays in place: if more members are lost, it may be the best that is left. Raises
    `DataDirectoryError`, with the `damage` that has stopped the node, if the cluster refuses.
    """
    refusal = f"{str(damage).removesuffix('.')}. --auto-replace has changed nothing"
    if len(earlier := directory.damaged_states) >= MAX_DAMAGED_STATES:
        names = ", ".join(each.name for each in earlier)
        raise DataDirectoryError(f"{refusal}, because the data is damaged again: check the disk, and remove {names}")
    _log.error("the data is damaged: asking to replace this member", cause=damage, remedy=MAJORITY_ADVICE)
    try:
        await join(dialler, config.peers_to_ask, _trial(config, directory.instance_id))
    except JoinRefused as error:
        raise DataDirectoryError(f"{refusal}, because {error}") from None
    _log.warning("damaged state set aside", moved_to=directory.set_damaged_aside(datetime.now(UTC)))


def _trial(config: NodeConfig, former_instance_id: int) -> peer_pb2.JoinReq:
    """Return the request that asks whether the node could replace its former self, and changes nothing."""
    request = join_request(config, 0)
    request.replaces = request.is_trial = True
    request.former_instance_id = former_instance_id
    return request


# 2. Go on, join, or found


def needs_peers(config: NodeConfig, directory: DataDirectory) -> bool:
    """Return whether `ensure_member` waits for other nodes."""
    identity = directory.identity
    return bool(config.peers_to_ask) and (identity is None or not identity.cluster_id or identity.removed)


async def ensure_member(config: NodeConfig, directory: DataDirectory, dialler: Dialler, reception: Reception) -> bool:
    """Make the node a member of a cluster if it is in none, and return whether it has joined one just now.

    Waits until the cluster admits the node. Raises `ConfigurationError`, `DataDirectoryError` or `JoinRefused`.
    """
    _set_aside_removed(directory)
    await asyncio.to_thread(_migrate, directory)
    identity = directory.identity or _create_identity(config, directory)
    if identity.cluster_id:
        _go_on(config, directory, identity)
        return False
    # Absolute, because a relative path from the wrong working directory is a common mistake.
    _log.info("no member's data in the data directory", directory=str(config.data_directory.absolute()))
    if config.node_id not in (ANY_NODE_ID, identity.node_id):
        # No cluster has admitted it under the old id. The node with the new id needs an instance id of its own.
        make_log(config, directory, identity.node_id)
        identity = _create_identity(config, directory)
    members = await _members_to_join(config, directory, identity, dialler, reception)
    if not members:
        await _found(config, directory, identity)
        return False
    make_log(config, directory, identity.node_id)
    request = join_request(config, identity.instance_id, needs_announcement=_needs_announcement(config, directory))
    # The directory of a member that was removed never removes that member's successor.
    former = directory.former
    request.replaces = config.auto_replace and not (former and former.removed)
    request.former_instance_id = former.instance_id if former and request.replaces else 0
    if request.replaces and await _has_former_self(config, directory, dialler, members, request.former_instance_id):
        request.needs_announcement = False
        request.learner = config.learner if directory.replaces_replica is None else directory.replaces_replica
    reply = await join(dialler, members, request)
    directory.begin_catch_up()
    directory.set_cluster(reply.cluster_id, node_id=reply.node_id)
    return True


def _needs_announcement(config: NodeConfig, directory: DataDirectory) -> bool:
    """Return whether the node must have been added. A service manager restarts one that was removed on purpose."""
    state, former = config.initial_cluster_state, directory.former
    return state == "existing" if former is None else state is not None and former.removed


async def _has_former_self(
    config: NodeConfig, directory: DataDirectory, dialler: Dialler, members: Sequence[str], former_instance_id: int
) -> bool:
    """Return whether the node takes a member's place, and so has that member's role and needs no announcement.

    The mark of a new member keeps both: once the leader has removed the former self, no record has them.
    """
    if directory.replaces_replica is None:
        with suppress(JoinRefused):
            reply = await join(dialler, members, _trial(config, former_instance_id))
            is_known = reply.HasField("replaces_replica")
            directory.begin_catch_up(replaces_replica=reply.replaces_replica if is_known else None)
    return directory.is_catching_up


def _set_aside_removed(directory: DataDirectory) -> None:
    if directory.identity is not None and directory.identity.removed:
        aside = directory.set_aside(datetime.now(UTC))
        _log.info("this node was removed from its cluster before: old state set aside", moved_to=aside)


def _migrate(directory: DataDirectory) -> None:
    if migrate_log(directory):
        _log.info("moved the log to the format of this release: earlier ones can't use the directory any more")


def _create_identity(config: NodeConfig, directory: DataDirectory) -> Identity:
    return directory.create_identity(config.node_id, secrets.randbits(63) + 1)


def _go_on(config: NodeConfig, directory: DataDirectory, identity: Identity) -> None:
    if not has_log(directory.raft_path):
        # Without its log, this node could vote twice, and deny what it has acknowledged.
        raise DirectoryDamaged(
            f"data directory {config.data_directory} is of a member, but its log, raft/, is gone, and "
            "with it what the node has promised: let it join anew: meteora leave -i "
            f"{identity.node_id} at another member, then start it with -p and an empty directory"
        )
    if config.peer_raft_address is not None or config.initial_cluster:
        option = "--initial-cluster" if config.initial_cluster else "-p"
        _log.info(
            f"already a member: {option} only says where else to look for the others",
            cluster=f"{identity.cluster_id:016x}",
        )


async def _members_to_join(
    config: NodeConfig, directory: DataDirectory, identity: Identity, dialler: Dialler, reception: Reception
) -> Sequence[str]:
    """Return Raft addresses of members; none if this node is to found a cluster."""
    former = directory.former
    if former is not None and not former.removed:
        if not config.peers_to_ask:
            raise DataDirectoryError(
                f"data directory {config.data_directory} has set a damaged state aside, and its node has yet to join "
                "anew: start it with -p and the Raft address of a member"
            )
        return config.peers_to_ask
    if former is not None:
        if not config.peers_to_ask:
            raise removed_error(config, former)
        _log.info("this node was removed, and joins again")
    if config.initial_cluster_state and config.initial_cluster and config.raft_address not in config.initial_cluster:
        raise ConfigurationError(
            f"--initial-cluster lacks {config.raft_address}, the address that this node advertises to its peers"
        )
    if config.initial_cluster_state == "existing" and not config.peers_to_ask:
        raise ConfigurationError("--initial-cluster-state existing needs the other members in --initial-cluster")
    if not config.initial_cluster or _needs_announcement(config, directory):
        return config.peers_to_ask
    left = None if former is None else Former(former.cluster_id, former.peers)
    # The other nodes of the list ask this one the same question at the same time.
    is_moved = has_hidden_etcd(directory.path)
    async with reception(Newcomer(identity.instance_id, config.initial_cluster, left, has_etcd_data=is_moved)):
        return await meet(dialler, config.initial_cluster, config.raft_address, identity.instance_id, left)


async def _found(config: NodeConfig, directory: DataDirectory, identity: Identity) -> None:
    if has_hidden_etcd(directory.path):
        raise _beside_etcd(directory.path)
    if config.learner:
        raise ConfigurationError("a node with --learner can't found a cluster: give -p the Raft address of a member")
    if identity.node_id == ANY_NODE_ID:
        identity = directory.create_identity(1, identity.instance_id)
    member = member_of(join_request(config, identity.instance_id))._replace(promote=False)
    with _opened_log(directory) as log:
        await create_cluster(log, identity.node_id, member, SUPPORTED_LEVEL)
    # The identity comes last: until it names a cluster there is none, and the next start repeats all of this.
    cluster_id = secrets.randbits(63) + 1
    directory.set_cluster(cluster_id, founder=True)
    _log.info("created a cluster", cluster=f"{cluster_id:016x}")


def make_log(config: NodeConfig, directory: DataDirectory, node_id: int) -> None:
    """Make the log before there is a cluster: a member without a log is then known to have lost it."""
    with _opened_log(directory) as log:
        last_index = log.last_index()
    if last_index:
        raise DataDirectoryError(
            f"data directory {config.data_directory} is of node {node_id}, which was stopped while it "
            f"created a cluster of its own: start it with -i {node_id} and without -p or --initial-cluster to go "
            "on with that, or choose another directory with -d"
        )


@contextmanager
def _opened_log(directory: DataDirectory) -> Iterator[RaftLog]:
    disk = DiskThread("raft log")
    try:
        log = RaftLog.open(directory.raft_path, disk)
        try:
            yield log
        finally:
            log.close()
    finally:
        disk.close()


async def ensure_no_copy(config: NodeConfig, directory: DataDirectory, node: Node, search: PeerSearch) -> None:
    """Raise `DataDirectoryError` if this directory's member runs elsewhere, or a peer knows of a newer directory.

    The node must not have started, and the Raft port must not be open yet: an answer at its own address then comes
    from another process. A copy of a cluster's only member is a cluster of its own, unless it is meant to join.
    """
    is_alone = node.members.by_id.keys() == {node.node_id}
    places = await search.look() if config.peers_to_ask or not is_alone else []
    # With etcd's flags, `ensure_only_cluster` has the better advice.
    is_meant_to_join = config.node_id == ANY_NODE_ID and config.initial_cluster_state is None
    if places and (is_meant_to_join or not is_alone):
        recovery = f"first run: meteora recover --force-new-cluster -d {shlex.quote(str(directory.name))}"
        remedy = "start it without -p and --initial-cluster" if is_alone else recovery
        raise DataDirectoryError(
            f"data directory {directory.path} is a copy of that of node {node.node_id}, which runs at {places[0]}. To "
            f"open the copy by itself, {remedy}. To add a member, start it with an empty directory. To move this "
            "member, stop it before you copy its directory"
        )
    if node.failed.done():
        note_failure(directory, node.failed)
        ensure_usable(config, directory)
        node.failed.result()


async def ensure_only_cluster(config: NodeConfig, identity: Identity, node: Node, dialler: Dialler) -> None:
    """Raise `DataDirectoryError` if a lone member with etcd's flags finds another cluster on its list.

    etcd's runbook restores a snapshot on every member, and here each restore makes a cluster. So does each copy of a
    restored directory, under one cluster id. The Raft port must be open, and the KV port not yet: then of two nodes
    that start together, one at least finds the other.
    """
    is_alone = [member.instance_id for member in node.members.by_id.values()] == [identity.instance_id]
    if config.initial_cluster_state is None or not is_alone or not config.peers_to_ask:
        return
    replies = await members_at(dialler, config.initial_cluster)
    replies.pop(config.raft_address, None)
    # A node may have joined meanwhile, and a removed one may not know it yet.
    members = node.members
    known = {member.instance_id for member in members.by_id.values()} | {instance for _, instance in members.removed}
    if config.raft_address in config.initial_cluster:
        known.discard(identity.instance_id)  # Otherwise the list may have this node under another address.
    if others := [address for address, reply in replies.items() if reply.instance_id not in known]:
        raise DataDirectoryError(
            f"data directory {config.data_directory} is a cluster of its own, and --initial-cluster names members of "
            f"another one: {', '.join(others)}. Restore on one member only, and start the others with empty directories"
        )


# 3. The other members know this one


async def confirm_membership(
    config: NodeConfig,
    node: Node,
    cluster: Cluster,
    dialler: Dialler,
    instance_id: int,
    *,
    has_just_joined: bool,
    disconnected: Callable[[], Collection[int]],
) -> None:
    """Ask the other members again to admit this node if none has spoken to it; then tell them each new address of it.

    `disconnected` gives the peers without a stream. A node that the cluster does not admit after all notes its removal,
    and so stops.
    """
    request = join_request(config, instance_id, needs_announcement=config.initial_cluster_state is not None)
    request.run_id = node.settings.session_id
    is_unknown = config.peers_to_ask and not node.members.by_id
    if is_unknown and not await ask_until_heard(dialler, node, config.peers_to_ask, request):
        node.removal.note(Removal.WHILE_RUNNING if has_just_joined else Removal.WHILE_DOWN)
        return

    def reachable() -> Sequence[str]:
        missing = disconnected()
        return [address for peer, address in node.peer_addresses.items() if peer not in missing]

    stated = partial(statement, config, node, request)
    await keep_address_recorded(
        node, lambda: member_of(stated()), lambda: announce(dialler, reachable, stated(), cluster)
    )
