"""Startup checks against the peers: copied directories, split brain, and the node's membership and address."""

import shlex
from collections.abc import Callable, Collection, Sequence
from functools import partial

from meteora.config import ANY_NODE_ID, NodeConfig
from meteora.errors import DataDirectoryError
from meteora.node import Node, Removal
from meteora.server.directory_notes import note_failure
from meteora.server.membership.cluster import Cluster
from meteora.server.membership.finding import PeerSearch
from meteora.server.membership.founding import ask_peers
from meteora.server.membership.joining import (
    announce,
    join_request,
    join_until_contacted,
    keep_address_recorded,
    statement,
)
from meteora.server.membership.records import member_of
from meteora.server.start.host import Host
from meteora.server.start.plan import ensure_usable
from meteora.storage.data_directory import DataDirectory
from meteora.transport.dialler import Dialler


async def ensure_no_copy(config: NodeConfig, directory: DataDirectory, node: Node, search: PeerSearch) -> None:
    """Raise `DataDirectoryError` if this member is found running elsewhere, or a peer shows that its data is stale.

    This must run before the node starts and the Raft port opens, so that any response comes from another process. A
    copy of a sole member is an independent cluster, unless it is configured to join.
    """
    is_alone = node.members.by_id.keys() == {node.node_id}
    places = await search.look() if config.peers_to_ask or not is_alone else []
    names_original = any(place in config.peers_to_ask for place in places)
    # With etcd's flags, `ensure_only_cluster` has the better advice.
    is_meant_to_join = (config.node_id == ANY_NODE_ID or names_original) and config.initial_cluster_state is None
    if places and (is_meant_to_join or not is_alone):
        recovery = f"first run: meteora recover --force-new-cluster -d {shlex.quote(str(directory.name))}"
        remedy = "start it without -p and --initial-cluster" if is_alone else recovery
        raise DataDirectoryError(
            f"data directory {directory.path} is a copy of the directory of node {node.node_id}, which runs at "
            f"{places[0]}. To run the copy on its own, {remedy}. To add a member, start it with an empty directory. "
            "To move this member, stop it before you copy its directory"
        )
    if node.failed.done():
        note_failure(directory, node.failed)
        assert directory.identity is not None
        ensure_usable(config, directory.identity)
        node.failed.result()


async def ensure_only_cluster(config: NodeConfig, directory: DataDirectory, node: Node, dialler: Dialler) -> None:
    """Raise `DataDirectoryError` if a sole member finds another cluster at a -p or --initial-cluster address.

    etcd's runbook restores a snapshot on every member, but in Meteora each restore creates a separate cluster. So does
    each copy of a restored directory, with the same cluster id. This must run after the Raft port opens and before the
    KV port does. If two nodes that list and can reach each other start together, at least one then finds the other.

    The conflicting addresses are persisted until they respond without a conflict or are removed from the flags. A
    service manager may keep restarting a refused node, which must not take over when the other cluster is down. Such a
    node also runs this check before it opens its Raft port, so that no empty node joins it and the other cluster does
    not find it.
    """
    instance_id, members = node.settings.instance_id, node.members
    # A member that was added but has not joined has no instance id, and does not keep this node from committing alone.
    joined = [member.instance_id for member in members.by_id.values() if member.instance_id]
    is_alone = joined == [instance_id] and len(members.configuration.voters) == 1
    assert directory.identity is not None
    asked = config.peers_to_ask if is_alone or directory.identity.peers else ()
    replies = await ask_peers(dialler, config) if asked else {}
    if node.failed.done():
        return  # The caller reports that failure, and --auto-replace may repair it.
    # A node may have joined during the probe, and a removed node may not know of its removal.
    known = node.members.instance_ids - {instance_id}
    own_run = node.settings.run_id  # An address may point to this process.
    found = [
        place
        for place, reply in replies.items()
        if reply.cluster_id and reply.instance_id not in known and reply.run_id != own_run
    ]
    silent = [place for place in directory.identity.peers if place in asked and place not in replies]
    if {*found, *silent} != set(directory.identity.peers):
        directory.note_other_cluster([*found, *silent])
    if others := [*found, *(f"{place} (found at an earlier start)" for place in silent)]:
        option = "-p" if config.peer_raft_address else "--initial-cluster"
        options = option if config.has_etcd_flags else "-p and --initial-cluster"
        raise DataDirectoryError(
            f"data directory {config.data_directory} is a cluster of its own, and {option} names members of another "
            f"one: {', '.join(others)}. Restore on one member only. Back up this directory first: it may hold the only "
            "copy of its data. To join the other cluster, start it with an empty directory. To replace the other "
            "cluster, stop its members and move their data away. Then, or to run this node alone, start it without "
            f"{options} once"
        )


async def confirm_membership(
    config: NodeConfig,
    node: Node,
    cluster: Cluster,
    host: Host,
    *,
    has_just_joined: bool,
    disconnected: Callable[[], Collection[int]],
) -> None:
    """Repeat the join request until the node knows the membership, then keep its recorded address current.

    `disconnected` returns the peers without a stream. If the cluster refuses the join, the node records its removal and
    stops.
    """
    dialler, must_be_added = host.dialler, config.initial_cluster_state is not None
    request = join_request(config, node.settings.instance_id, host.release, needs_announcement=must_be_added)
    request.run_id = node.settings.run_id
    is_unknown = config.peers_to_ask and not node.members.by_id
    if is_unknown and not await join_until_contacted(dialler, node, config.peers_to_ask, request):
        node.removal.note(Removal.WHILE_RUNNING if has_just_joined else Removal.WHILE_DOWN)
        return

    def reachable() -> Sequence[str]:
        missing = disconnected()
        return [address for peer, address in node.peer_addresses.items() if peer not in missing]

    stated = partial(statement, config, node, request)
    await keep_address_recorded(
        node, lambda: member_of(stated()), lambda: announce(dialler, reachable, stated(), cluster)
    )
