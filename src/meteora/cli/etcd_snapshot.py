"""The command that writes a snapshot for a rollback to etcd."""

import os
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from meteora.cli.backup import is_from_etcd, opened_backup, warn_of_passwords
from meteora.cli.etcd.translation import ETCD_QUOTA_BYTES
from meteora.cli.exit_status import SUCCESS
from meteora.cli.files import dash_for_stdout, replaced
from meteora.cli.help_text import examples
from meteora.cli.output import progress, warn, with_output_format, write_line, write_output, write_result
from meteora.errors import printable
from meteora.observability.sizes import size_text

if TYPE_CHECKING:
    from meteora.offline.stopped_member import StoppedMember
    from meteora.offline.to_etcd import Target, Written

_RULE: Final = (
    "Stop all members, and compare a majority of the voters: use the member with the highest term, then the highest "
    "entry index."
)


@click.command(
    "etcd-snapshot",
    epilog=examples(
        "meteora etcd-snapshot -d /var/lib/etcd",
        "meteora etcd-snapshot -d /var/lib/etcd etcd.db",
        "meteora etcd-snapshot --salvage -d /var/lib/etcd etcd.db",
        "meteora etcd-snapshot --from-backup monday.backup etcd.db",
    ),
)
@click.argument(
    "file", required=False, type=click.Path(path_type=Path, dir_okay=False, allow_dash=True), callback=dash_for_stdout
)
@click.option(
    "-d",
    "--data-directory",
    "directories",
    metavar="DIRECTORY",
    multiple=True,
    type=click.Path(path_type=Path, file_okay=False),
    help="Data directory of a stopped member. If repeated, the most up-to-date member is used.",
)
@click.option(
    "--from-backup",
    "backup",
    metavar="BACKUP",
    type=click.Path(path_type=Path, dir_okay=False, allow_dash=True),
    help="Read a backup; - is stdin.",
)
@click.option(
    "--salvage",
    "is_salvage",
    is_flag=True,
    help="Accept a corrupt log, a copy of a running node, or a removed member. Writes may be missing.",
)
@click.option("--quiet", "is_quiet", is_flag=True, help="Hide the progress bar.")
@with_output_format
def etcd_snapshot(
    file: Path | None, directories: tuple[Path, ...], backup: Path | None, is_salvage: bool, is_quiet: bool
) -> int:
    """Write a snapshot for `etcdutl snapshot restore` to FILE, from a stopped member or a backup.

    The snapshot contains keys with their revisions and history, leases, users and roles. With -d and no FILE, the
    command only compares the members. It does not modify the data directory, and writes FILE atomically unless it is
    stdout. It then prints the command that restores FILE on each member.
    """
    if bool(directories) == (backup is not None):
        raise click.UsageError("specify exactly one of -d and --from-backup")
    if is_salvage and backup is not None:
        raise click.UsageError("--salvage reads a data directory: specify it with -d")
    from meteora.server.process.file_handles import raise_limit  # noqa: PLC0415  slow import

    raise_limit()
    if backup is None:
        _from_members(directories, file, is_salvage, is_quiet)
    else:
        _from_backup(backup, file, is_quiet)
    return SUCCESS


def _report(written: "Written", steps: Iterable[str], file: Path) -> None:
    revision, size_bytes = written.revision, written.size_bytes
    _print_result(
        f"written: revision {revision}, {size_text(size_bytes)}", file, revision=revision, size_bytes=size_bytes
    )
    for line in steps:
        _print_result(line, file)
    warn_of_passwords(written.unknown_to_etcd)
    if written.size_bytes > ETCD_QUOTA_BYTES:
        warn("the file exceeds etcd's default quota: start etcd with a higher --quota-backend-bytes")


def _in_commands(file: Path) -> str:
    return "etcd.db" if str(file) == "-" else str(file)


def _from_backup(backup: Path, file: Path | None, is_quiet: bool) -> None:
    from meteora.offline.to_etcd import convert_backup, copy_snapshot  # noqa: PLC0415  slow import
    from meteora.offline.way_back import general_steps  # noqa: PLC0415  slow import

    if file is None:
        raise click.UsageError("specify the FILE to write")
    if str(file) != "-" and file.exists() and backup.exists() and file.samefile(backup):
        raise click.UsageError("FILE would replace the backup: choose another one")
    with opened_backup(backup) as (source, _), _target(file, is_quiet) as target:
        written = copy_snapshot(source, target) if is_from_etcd(source) else convert_backup(source, target)
    _report(written, general_steps(_in_commands(file)), file)


def _from_members(directories: Sequence[Path], file: Path | None, is_salvage: bool, is_quiet: bool) -> None:
    from meteora.offline.salvaged_member import salvaged_member  # noqa: PLC0415  slow import
    from meteora.offline.stopped_member import stopped_member  # noqa: PLC0415  slow import
    from meteora.offline.to_etcd import convert_member  # noqa: PLC0415  slow import
    from meteora.offline.way_back import restore_steps  # noqa: PLC0415  slow import

    with ExitStack() as parts:
        members = [
            parts.enter_context(salvaged_member(root, warn) if is_salvage else stopped_member(root))
            for root in dict.fromkeys(directories)
        ]
        if len({member.identity.cluster_id for member in members}) > 1:
            raise click.ClickException("these directories belong to different clusters")
        best = max(members, key=lambda member: member.rank)
        for member in members:
            term, index = member.rank
            _print_result(
                f"term {term}, entry {index}: {_name(member)}",
                file,
                id=member.identity.node_id,
                last_term=term,
                last_index=index,
            )
        if is_salvage:
            _print_result(f"Salvage {_name(best)}, unless another member or a backup has newer data.", file)
        elif best.is_majority([member.identity for member in members]):
            _print_result(f"Use {_name(best)}: it has every acknowledged write.", file)
        else:
            _print_result(_RULE, file)
        if file is None:
            return
        if not best.has_own_admission:
            raise click.ClickException(f"{_name(best)} has not caught up since it joined: use another member")
        with _target(file, is_quiet) as target:
            written = convert_member(best, target)
        _report(written, restore_steps(_in_commands(file), best, members), file)
        if is_salvage:
            warn(
                f"salvaged up to revision {written.revision}: any later writes are missing, even acknowledged ones. "
                "If clients have seen higher revisions, run etcdutl with --bump-revision and --mark-compacted"
            )
            warn(
                "changes to users and roles may be missing even at the latest revision, and authentication may be off: "
                "check `etcdctl auth status` and the users before clients connect"
            )


def _name(member: "StoppedMember") -> str:
    node_id = member.identity.node_id
    known = member.members.by_id.get(node_id)
    return f"member {(known and known.name) or node_id} in {member.root}"


@contextmanager
def _target(file: Path, is_quiet: bool) -> Iterator["Target"]:
    from meteora.offline.to_etcd import Target  # noqa: PLC0415  slow import

    if str(file) == "-":
        yield Target(write_output, lambda _done, _all: None, None)
        return
    existed = os.path.exists(file)  # noqa: PTH110  never raises
    with replaced(file) as output, progress("writing", is_quiet=is_quiet) as show:
        yield Target(output.write, show, file.parent)
    if existed:
        warn(f"{file} was overwritten: replace its copies, too, because all members must restore the same file")


def _print_result(line: str, file: Path | None, **fields: Any) -> None:
    """Print a line or a result. Use stderr if the snapshot is being written to stdout."""
    if str(file) == "-":
        click.echo(printable(line), err=True)
    elif fields:
        write_result(line, **fields)
    else:
        write_line(line)
