"""The commands that take a backup of a running cluster, and make a new cluster of a backup."""

import os
import shlex
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any, BinaryIO, Final

import click

from meteora.cli.connection import with_client, with_options_of_client
from meteora.cli.disk import with_bump_revision, write_first_revision
from meteora.cli.exit_status import SUCCESS
from meteora.cli.files import replaced
from meteora.cli.help_text import examples
from meteora.cli.node_options import with_options_of
from meteora.cli.node_settings import checked
from meteora.cli.output import progress, write_line, write_output
from meteora.cli.standard_input import standard_input
from meteora.config import SETTINGS, NodeConfig
from meteora.errors import BackupDamaged

if TYPE_CHECKING:
    from meteora.client import Client
    from meteora.offline.restore import Read

_PLACE: Final = ("address", "raft_port", "kv_port", "advertise_address")
"""Settings that are part of a node's addresses."""

_quiet = click.option("--quiet", "is_quiet", is_flag=True, help="No progress bar.")


@with_client
def _take(client: "Client", file: Path, serializable: bool, is_quiet: bool) -> int:
    if str(file) == "-":
        for part in client.backup(serializable=serializable):
            write_output(part.data)
        return SUCCESS
    with replaced(file) as target, progress("backing up", is_quiet=is_quiet) as show:
        for part in client.backup(serializable=serializable):
            target.write(part.data)
            show(part.records, part.estimated_records)
    write_line("OK")
    return SUCCESS


@click.command(
    epilog=examples(
        "meteora backup monday.backup",
        "meteora backup -a 10.0.0.2:5000 --serializable saved.backup",
        "meteora backup - | zstd > monday.backup.zst",
        "meteora backup --verify monday.backup",
    )
)
@click.argument("file", type=click.Path(path_type=Path, dir_okay=False, allow_dash=True))
@click.option(
    "--verify", "is_check", is_flag=True, help="Take no backup: check whether FILE is complete and undamaged."
)
@click.option(
    "--serializable",
    is_flag=True,
    help="Read from one node alone, even if it can't reach the others: the newest writes may be missing.",
)
@_quiet
@with_options_of_client
def backup(file: Path, is_check: bool, is_quiet: bool, **options: Any) -> int:
    """Write all data of a running cluster into FILE, as it is at one instant.

    The backup has every write that was acknowledged before. The cluster stays in use while it is taken. The file gets
    its name, and replaces an older one, only when it is complete and on disk; only its owner can read it. With -, the
    backup goes to stdout.
    """
    if is_check:
        _write_read("complete", _verified(file, is_quiet))
        return SUCCESS
    return _take(file=file, is_quiet=is_quiet, **options)


@click.command(epilog=examples("meteora restore monday.backup -d /tmp/meteora/1/data"))
@click.argument("file", type=click.Path(path_type=Path, dir_okay=False, allow_dash=True))
@with_options_of("node_id", "data_directory", *_PLACE)
@with_bump_revision
@_quiet
def restore(*, file: Path, bump_revision: int | None, is_quiet: bool, **settings: Any) -> int:
    """Make the data directory of a new cluster's first node from the backup in FILE.

    This command starts no node: `meteora start` with the same -i and -d does, and other nodes join it with -p. With -,
    the backup comes from stdin.
    """
    from meteora.offline.restore import restore_backup  # noqa: PLC0415  likewise
    from meteora.server.process.file_handles import raise_limit  # noqa: PLC0415  takes long to load

    raise_limit()
    config = checked(NodeConfig(**settings))
    with _opened(file) as (source, size_bytes), progress("restoring", is_quiet=is_quiet) as show:
        read = restore_backup(
            source,
            config.data_directory,
            node_id=config.node_id,
            kv_address=config.kv_address,
            raft_address=config.raft_address,
            tell=lambda position: show(position, size_bytes),
            bump_revision=bump_revision,
        )
    _write_read("restored", read)
    write_first_revision(read.first_revision)
    write_line(f"Start it with: {_start_command(config)}; others join with -p.")
    return SUCCESS


def _start_command(config: NodeConfig) -> str:
    """Return the command that starts a node at the addresses of the restored one."""
    words = ["meteora", "start", "-i", str(config.node_id), "-d", str(config.data_directory)]
    for setting in SETTINGS:
        value = getattr(config, setting.field)
        if setting.field in _PLACE and value != setting.default:
            words += [setting.options[0], str(value)]
    return shlex.join(words)


def _verified(file: Path, is_quiet: bool) -> "Read":
    from meteora.offline.restore import verify_backup  # noqa: PLC0415  takes long to load

    with _opened(file) as (source, size_bytes), progress("reading", is_quiet=is_quiet) as show:
        return verify_backup(source, lambda position: show(position, size_bytes))


def _write_read(what: str, read: "Read") -> None:
    header, summary, members, _ = read
    known = ", ".join(f"{each} at {member.raft_address}" for each, member in members.by_id.items())
    write_line(
        f"{what}: {summary.records} records as of entry {summary.index} of term {summary.term}; taken "
        f"{header.created_at} by node {header.node_id} of cluster {header.cluster_id}, release {header.release}, with "
        f"the members {known}"
    )


@contextmanager
def _opened(file: Path) -> Iterator[tuple[BinaryIO, int]]:
    """Open a backup, and return it with its size in bytes, 0 if that isn't known. Errors name the file."""
    try:
        if str(file) == "-":
            yield standard_input(), 0
        else:
            with file.open("rb") as source:
                yield source, os.fstat(source.fileno()).st_size
    except BackupDamaged as error:
        raise BackupDamaged(f"{file} can't be used as a backup: {error}") from None
    except OSError as error:
        raise click.ClickException(f"{file} can't be read: {error.strerror}") from error
