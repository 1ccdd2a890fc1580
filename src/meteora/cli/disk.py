"""The commands that operate on a stopped node's data directory."""

import math
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from meteora.cli.exit_status import FAILED, SUCCESS
from meteora.cli.help_text import examples
from meteora.cli.output import plural, wants_json, warn, with_output_format, write_json, write_line, write_result
from meteora.cli.parameters import DataLocation, EnvironmentOption

if TYPE_CHECKING:
    from meteora.offline.recover import Prospect

_data_directory_option: Final[Callable[[Callable[..., Any]], Callable[..., Any]]] = click.option(
    "-d",
    "--data-directory",
    cls=EnvironmentOption,
    metavar="DIRECTORY",
    type=DataLocation(path_type=Path, file_okay=False),
    default=Path("./data"),
    envvar="METEORA_DATA_DIRECTORY",
    show_default=True,
    show_envvar=True,
    help="The node's data directory.",
)

with_bump_revision: Final[Callable[[Callable[..., Any]], Callable[..., Any]]] = click.option(
    "--bump-revision",
    metavar="NUMBER",
    type=click.IntRange(min=1),
    help="Increase the revision by this amount instead of deriving it from the clock. The result must exceed "
    "every revision that clients have seen.",
)


def write_first_revision(revision: int, **more_json: str) -> None:
    """Print the new cluster's first revision. Warn if Lua clients would round it or it is ahead of the clock."""
    from meteora.offline.recover import is_long, seconds_ahead  # noqa: PLC0415  slow import

    write_result(f"Revisions continue from {revision}.", first_revision=revision, **more_json)
    if is_long(revision):
        warn(
            "these revisions have more than 14 digits, so Lua clients such as APISIX round them: if you use such "
            "clients, export the keys and import them into a new cluster"
        )
    ahead_seconds = seconds_ahead(revision)
    if ahead_seconds > 0:
        minutes = plural(math.ceil(ahead_seconds / 60), "minute")
        write_line(
            f"This revision is ahead of the clock: another restore or recovery within {minutes} may need "
            "--bump-revision to exceed it."
        )


@click.command(epilog=examples("meteora verify -d /tmp/meteora/1/data"))
@_data_directory_option
@with_output_format
def verify(data_directory: Path) -> int:
    """Check all data of a stopped node for corruption.

    Prints one line per problem, with its file, index or key, followed by a summary. The exit status is 0 if all data is
    readable and valid, and 1 if any is corrupt. The data is not modified.
    """
    from meteora.offline.verify import verify as read_all  # noqa: PLC0415  slow import
    from meteora.server.process.file_handles import raise_limit  # noqa: PLC0415  slow import

    raise_limit()
    read = read_all(data_directory, lambda damage: write_result(damage, damage=damage))
    entries = plural(read.entries, "entry", "entries")
    what = f"{entries}, {plural(read.keys, 'key')} and {plural(read.sessions, 'session')} are readable"
    write_result(f"{what}: {plural(read.damages, 'problem') if read.damages else 'no corruption'}", **read._asdict())
    return FAILED if read.damages else SUCCESS


@click.command(epilog=examples("meteora recover --force-new-cluster -d /tmp/meteora/3/data"))
@click.option(
    "--force-new-cluster",
    is_flag=True,
    required=True,
    help="Required, to prevent creating a new cluster by accident.",
)
@_data_directory_option
@with_bump_revision
@click.option("--yes", "is_agreed", is_flag=True, help="Skip the confirmation prompt.")
@with_output_format
def recover(force_new_cluster: bool, data_directory: Path, bump_revision: int | None, is_agreed: bool) -> int:  # noqa: ARG001  required only as a confirmation
    """Create a new cluster from one stopped node after permanent quorum loss.

    Entries stored only on other members are lost. By default, the command prints the planned changes and possible data
    loss, then asks for confirmation. Stop all remaining nodes, run it on each, and answer no. Choose the node whose
    last entry has the highest term, breaking ties by the highest index. Copy its data directory, run the command there
    again, and answer yes. Do this on exactly one node.

    If nodes started from old copies of their data have elected a leader, two histories exist, and either can have the
    highest term. In that case, first choose the history with the writes that you need, and compare only its nodes.
    """
    from meteora.offline.recover import opened  # noqa: PLC0415  slow import
    from meteora.server.process.file_handles import raise_limit  # noqa: PLC0415  slow import

    raise_limit()
    with opened(data_directory, bump_revision) as new_cluster:
        prospect = new_cluster.prospect
        for line in _warnings(prospect, data_directory):
            write_line(line)
        if wants_json():
            write_json(id=prospect.node_id, last_term=prospect.last_term, last_index=prospect.last_index)
        if not (is_agreed or _confirm()):
            raise click.ClickException("nothing was changed")
        cluster_id = new_cluster.make()
    write_first_revision(new_cluster.revision, cluster_id=f"{cluster_id:016x}")
    write_line(
        f"Node {prospect.node_id} now forms the single-node cluster {cluster_id:016x}: start it as before, with the "
        "same id. Other nodes join with an empty directory and -p instead of --initial-cluster, because an old "
        "member list can bootstrap an empty cluster. Under `meteora etcd`, they need the flags that `etcdctl member "
        "add` prints."
    )
    return SUCCESS


@click.command(epilog=examples("meteora downgrade -d /tmp/meteora/2/data"))
@_data_directory_option
def downgrade(data_directory: Path) -> int:
    """Prepare a stopped node's data directory for an older release.

    Data written by `meteora etcd` moves from member/store to where releases 0.5.0 and 0.6.0 expect it. If the feature
    level still allows release 0.2.0, the log is converted to that release's format. No data is lost, and starting the
    current release converts the directory back. With `meteora start`, this is needed only for release 0.2.0.
    """
    from meteora.offline.downgrade import downgrade as convert  # noqa: PLC0415  slow import
    from meteora.server.process.file_handles import raise_limit  # noqa: PLC0415  slow import

    raise_limit()
    if convert(data_directory):
        write_line(f"Release 0.2.0 can start the node in {data_directory}.")
    else:
        write_line(
            f"{data_directory} has the layout of 0.5.0 and 0.6.0. Back up the whole directory: the data is no longer "
            "in member/."
        )
    return SUCCESS


def _confirm() -> bool:
    try:
        return click.confirm("Create a new cluster from this node?", err=wants_json())
    except click.Abort:
        raise click.ClickException(
            "no answer, so nothing was changed: without a terminal, confirm with --yes"
        ) from None


def _warnings(prospect: "Prospect", data_directory: Path) -> Iterator[str]:
    """Yield the lines to print before asking for confirmation."""
    node_id, commit_index, last_index = prospect.node_id, prospect.commit_index, prospect.last_index
    if prospect.is_resumed:
        yield (
            f"An earlier run was interrupted and will resume: node {node_id} in {data_directory} becomes a new cluster."
        )
        yield from _divergence_in(prospect)
        return
    yield f"Node {node_id} in {data_directory}, a member of cluster {prospect.cluster_id:016x}, becomes a new cluster."
    yield (
        f"- Its log ends at entry {last_index}, of term {prospect.last_term}. Entries that only other members have "
        "are lost, even if acknowledged: choose the node whose last entry has the highest term, then the highest "
        "index. If nodes started from old copies have elected a leader, first choose the history with the writes "
        "that you need."
    )
    if last_index > commit_index:
        yield (
            f"- Its log after entry {commit_index} is not known to be committed. The new cluster keeps that part, "
            "although it may never have been acknowledged, and other entries may have been committed in its place."
        )
    yield from _divergence_in(prospect)
    for member_id, member in sorted(prospect.given_up.items()):
        yield f"- Node {member_id} at {member.raft_address} is removed; it can only join with an empty directory."
    yield (
        "- The new cluster has a different id, so it never exchanges data with the old one. If a quorum of the old "
        "cluster is still running, clients may use both (split brain). Stop the old cluster permanently first."
    )
    yield "- The revision jumps, and the key history is compacted, so existing watches can't resume."
    yield "- Only a copy of the directory can undo this."


def _divergence_in(prospect: "Prospect") -> Iterator[str]:
    if prospect.divergence:
        yield f"- Its state differs from the other members' and will not be repaired: {prospect.divergence}"
    elif prospect.is_unconfirmed:
        yield "- No peer has confirmed its state. If the state was copied from another directory, choose another node."
