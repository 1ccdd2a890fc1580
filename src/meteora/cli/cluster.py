"""The commands that show and change the members of a cluster."""

import json
from typing import TYPE_CHECKING, Any

import click

from meteora.cli.connection import with_client
from meteora.cli.error_messages import RECOVERY_ADVICE
from meteora.cli.exit_status import SUCCESS, UNAVAILABLE
from meteora.cli.help_text import examples
from meteora.cli.output import table, write_line, write_lines
from meteora.cli.parameters import TEXT
from meteora.cli.setting_types import node_id
from meteora.errors import printable

if TYPE_CHECKING:
    from meteora.client import Client, ClusterStatus, MemberStatus

_COLUMNS = ("ID", "ROLE", "KV ADDRESS", "RAFT ADDRESS", "TERM", "APPLIED", "COMMIT", "RELEASE")


@click.command(epilog=examples("meteora status", "meteora status -a 10.0.0.1:5000,10.0.0.2:5000 -o json"))
@click.option(
    "-o",
    "--output",
    "output_format",
    type=click.Choice(["table", "text", "json"]),
    default="table",
    show_default=True,
    help="Output format.",
)
@with_client
def status(client: "Client", output_format: str) -> int:
    """Show the members and their replication progress.

    Each member reports its own progress. If a node does not respond, its peers may report whether it is down or just
    unreachable from this host. The exit status is 3 if no node responds, no leader is known, or the endpoints belong to
    different clusters.
    """
    cluster = client.status()
    write_lines(json.dumps(as_json(cluster), indent=2) if output_format == "json" else as_table(cluster))
    return SUCCESS if cluster.leader_id is not None and not cluster.foreign_endpoints else UNAVAILABLE


@click.command(epilog=examples("meteora leave -i 3"))
@click.option("-i", "--id", "node_id", metavar="ID", type=node_id, required=True, help="The node to remove.")
@click.option(
    "--force",
    is_flag=True,
    help="Remove the node even if this causes quorum loss, which makes the cluster unavailable.",
)
@with_client
def leave(client: "Client", node_id: int, force: bool) -> int:
    """Remove a node from its cluster.

    The node may be down. To remove a node automatically on shutdown, see `meteora start --enable-auto-leaving`.
    """
    if not client.leave(node_id, force=force):
        raise click.ClickException(f"node {node_id} is not a member of the cluster")
    write_line("OK")
    return SUCCESS


@click.command("add-member", epilog=examples("meteora add-member -i 4 10.0.0.4:7000"))
@click.option("-i", "--id", "node_id", metavar="ID", type=node_id, required=True, help="The node that will join.")
@click.argument("raft_address", type=TEXT)
@with_client
def add_member(client: "Client", node_id: int, raft_address: str) -> int:
    """Register a node at RAFT_ADDRESS so that it can join.

    This is required if authentication is enabled and peers have no certificates. Afterwards, start the node with
    --peer-raft-address.
    """
    client.add_member(node_id, raft_address)
    write_line("OK")
    return SUCCESS


@click.command(epilog=examples("meteora transfer -i 2"))
@click.option(
    "-i", "--id", "node_id", metavar="ID", type=node_id, required=True, help="The node that becomes the leader."
)
@with_client
def transfer(client: "Client", node_id: int) -> int:
    """Transfer leadership to another node.

    Prints OK once that node is the leader. The node must be a voter that the current leader can reach. Writes pause
    during the transfer, usually for a few milliseconds.
    """
    client.transfer(node_id)
    write_line("OK")
    return SUCCESS


def as_table(cluster: "ClusterStatus") -> str:
    """Format the status as a human-readable table."""
    rows = [_COLUMNS, *(_row(member, cluster.leader_id) for member in cluster.members)]
    if any(member.name for member in cluster.members):
        names = ("NAME", *(member.name or "-" for member in cluster.members))
        rows = [(row[0], name, *row[1:]) for row, name in zip(rows, names, strict=True)]
    lines = [
        _unreachable_note(member) for member in cluster.members if member.progress is None and member.is_up is not None
    ]
    if cluster.leader_id is None:
        lines.append(f"No leader is known: writes and linearizable reads fail. {RECOVERY_ADVICE}.")
    elif any(
        member.node_id == cluster.leader_id and not (member.progress or member.is_up) for member in cluster.members
    ):
        lines.append(f"Node {cluster.leader_id} is the leader, according to its peers.")
    lines.extend(f"{each}: stop that node, or correct the endpoints." for each in cluster.foreign_endpoints)
    if cluster.older_members:
        lines.append(f"Feature level {cluster.level}, until all members support a higher one: {cluster.older_members}.")
    lines.extend(f"Puts are refused: {alarm}." for alarm in cluster.alarms)
    lines.extend(
        f"The state of node {other} differs from that of node {member.node_id}: see their logs."
        for member in cluster.members
        if member.progress is not None
        for other in member.progress.differing
    )
    return "\n".join([table(rows), *map(printable, lines)])


def _unreachable_note(member: "MemberStatus") -> str:
    if not member.kv_address:
        return f"Node {member.node_id} was added, and has not joined yet."
    if member.is_up:
        cause = f"{member.kv_address} {member.failure or 'gave no answer'}".removesuffix(".")
        return f"Node {member.node_id} is up, but not reachable from here: {cause}. Pass a reachable address with -a."
    return f"Node {member.node_id} is down, or partitioned from the nodes that responded."


def _row(member: "MemberStatus", leader_id: int | None) -> tuple[str, ...]:
    progress, role = member.progress, member.role
    if progress is None and member.is_up:
        role = "leader" if member.node_id == leader_id else "follower" if member.is_voter else "learner"
    known = (str(member.node_id), role, member.kv_address or "-", member.raft_address)
    if progress is None:
        return (*known, "-", "-", "-", "-")
    numbers = (progress.term, progress.applied_index, progress.commit_index)
    return (*known, *map(str, numbers), progress.version)


def as_json(cluster: "ClusterStatus") -> dict[str, Any]:
    """Return the status as a JSON object. All fields are always present; unknown progress values are null."""
    return {
        "cluster_id": cluster.cluster_id,
        "leader_id": cluster.leader_id,
        "level": cluster.level,
        "older_members": cluster.older_members,
        "alarms": cluster.alarms,
        "foreign_endpoints": cluster.foreign_endpoints,
        "members": [_member_as_json(member) for member in cluster.members],
    }


def _member_as_json(member: "MemberStatus") -> dict[str, Any]:
    progress, space = member.progress, member.room
    return {
        "id": member.node_id,
        "name": member.name,
        "role": member.role,
        "voter": member.is_voter,
        "kv_address": member.kv_address,
        "raft_address": member.raft_address,
        "reachable": progress is not None,
        "up": member.is_up,
        "term": progress and progress.term,
        "commit_index": progress and progress.commit_index,
        "applied_index": progress and progress.applied_index,
        "last_index": progress and progress.last_index,
        "version": progress and progress.version,
        "level": progress and progress.level,
        "differing": progress and progress.differing,
        "stored_bytes": space and space.stored_bytes,
        "quota_bytes": space and space.quota_bytes,
        "free_bytes": space and space.free_bytes,
        "min_free_bytes": space and space.min_free_bytes,
    }
