"""The commands that back up a running cluster and restore a backup as a new cluster."""

import os
import shlex
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import asdict
from io import BufferedReader
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NamedTuple, cast

import click

from meteora.cli.connection import with_client, with_client_options
from meteora.cli.disk import with_bump_revision, write_first_revision
from meteora.cli.exit_status import SUCCESS
from meteora.cli.files import dash_for_stdout, replaced
from meteora.cli.help_text import examples
from meteora.cli.node_options import with_options_of
from meteora.cli.node_settings import checked
from meteora.cli.output import plural, progress, warn, with_output_format, write_line, write_output, write_result
from meteora.cli.past import UnlessArchive, target_of, with_archive, with_point_in_time
from meteora.cli.standard_input import standard_input
from meteora.config import SETTINGS, NodeConfig
from meteora.errors import BackupDamaged

if TYPE_CHECKING:
    from meteora.archive.choice import Target
    from meteora.client import Client
    from meteora.offline.etcd.reading import Checked
    from meteora.offline.etcd.records import Contents
    from meteora.offline.restore import Read

_ADDRESS_SETTINGS: Final = ("address", "raft_port", "kv_port", "advertise_address")
"""Address settings that `restore` accepts."""

_COMPRESSION_MAGIC: Final = {
    b"\x1f\x8b": "gzip",
    b"PK": "zip",
    b"\x28\xb5\x2f\xfd": "zstd",
    b"\xfd7zXZ": "xz",
    b"BZh": "bzip2",
}
"""Compression formats, keyed by magic number."""

_quiet = click.option("--quiet", "is_quiet", is_flag=True, help="Hide the progress bar.")


class _Summary(NamedTuple):
    """A description of a backup, as text and as JSON fields."""

    text: str
    fields: dict[str, Any]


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
    write_result("OK")
    return SUCCESS


@click.command(
    epilog=examples(
        "meteora backup monday.backup",
        "meteora backup -a 10.0.0.2:5000 --serializable saved.backup",
        "meteora backup - | zstd > monday.backup.zst",
        "meteora backup --verify monday.backup",
    )
)
@click.argument("file", type=click.Path(path_type=Path, dir_okay=False, allow_dash=True), callback=dash_for_stdout)
@click.option(
    "--verify", "is_check", is_flag=True, help="Check that FILE is complete and intact instead of taking a backup."
)
@click.option(
    "--serializable",
    is_flag=True,
    help="Read a single node's data, even without a quorum. The latest writes may be missing.",
)
@_quiet
@with_output_format
@with_client_options
def backup(file: Path, is_check: bool, is_quiet: bool, **options: Any) -> int:
    """Write a consistent backup of a running cluster to FILE.

    By default, the backup contains every write acknowledged before it started. The cluster keeps serving requests. FILE
    is created or replaced only once the backup is complete and on disk, and only its owner can read it. If FILE is -,
    the backup is written to stdout.
    """
    if is_check:
        summary = _verified(file, is_quiet)
        write_result(f"complete: {summary.text}", **summary.fields)
        return SUCCESS
    return _take(file=file, is_quiet=is_quiet, **options)


@click.command(
    epilog=examples(
        "meteora restore monday.backup -d /tmp/meteora/1/data",
        "meteora restore etcd.db -d /var/lib/etcd",
        'meteora restore --from-archive s3://backups/meteora --at "2h ago" -d /var/lib/meteora',
    )
)
@click.argument("file", cls=UnlessArchive, type=click.Path(path_type=Path, allow_dash=True))
@with_archive
@with_point_in_time
@with_options_of("node_id", "data_directory", *_ADDRESS_SETTINGS)
@with_bump_revision
@click.option(
    "--skip-hash-check",
    "skips_hash",
    is_flag=True,
    help="Accept an etcd database that has no snapshot hash, such as member/snap/db.",
)
@_quiet
@with_output_format
def restore(
    *,
    file: Path | None,
    archive: str | None,
    revision: int | None,
    at: str | None,
    bump_revision: int | None,
    skips_hash: bool,
    is_quiet: bool,
    **settings: Any,
) -> int:
    """Restore a backup or an etcd snapshot as the first node of a new cluster.

    FILE is a Meteora backup or a snapshot from etcd 3.4 to 3.7; - reads it from stdin. The command only creates the
    data directory. Run `meteora start` with the same -i and -d, then add other nodes with -p. --from-archive restores
    from an archive instead, at its latest point in time unless --revision or --at selects another.
    """
    from meteora.offline.restore import restore_backup, restore_etcd_snapshot, saved_seconds  # noqa: PLC0415  slow import
    from meteora.server.process.file_handles import raise_limit  # noqa: PLC0415  slow import

    if file is not None and archive is not None:
        raise click.UsageError("FILE and --from-archive are mutually exclusive")
    if file is not None and str(file) != "-" and file.is_dir():
        raise click.UsageError(f"{file} is a directory: specify a backup file, or use --from-archive for an archive")
    if archive is None and (revision is not None or at is not None):
        raise click.UsageError("a backup holds a single point in time: --revision and --at need --from-archive")
    raise_limit()
    config = checked(NodeConfig(**settings))
    if file is None:
        return _restore_archive(archive or "", target_of(revision, at), config, bump_revision)
    with opened_backup(file) as (source, size_bytes), progress("restoring", is_quiet=is_quiet) as show:
        options: dict[str, Any] = {
            "node_id": config.node_id,
            "kv_address": config.kv_address,
            "raft_address": config.raft_address,
            "on_progress": lambda position: show(position, size_bytes),
            "bump_revision": bump_revision,
        }
        contents = None
        if is_from_etcd(source):
            _refuse_if_in_use(source)
            contents, revision = restore_etcd_snapshot(
                source, config.data_directory, checks_hash=not skips_hash, **options
            )
            summary, header = _etcd_summary(contents, key=contents.keys), contents.header
        else:
            read = restore_backup(source, config.data_directory, **options)
            summary, header, revision = _summary(read), read.header, read.first_revision
    write_result(f"restored: {summary.text}", **summary.fields)
    write_first_revision(revision)
    _warn_of_clock(saved_seconds(header), bump_revision)
    if contents is None or contents.header is not None:
        _write_how_to_start(config)
    else:
        _write_advice(contents, config)
    return SUCCESS


def is_from_etcd(source: BufferedReader) -> bool:
    """Return whether a file starts like an etcd database, whose first page has id 0.

    Only the first byte is checked, because peeking at a pipe may return no more.
    """
    return source.peek(1)[:1] == b"\x00"


def _restore_archive(archive: str, target: "Target", config: NodeConfig, bump_revision: int | None) -> int:
    from meteora.archive.layout import moment_text  # noqa: PLC0415  slow import
    from meteora.archive.location import location_of  # noqa: PLC0415  slow import
    from meteora.archive.restore import restore_archive  # noqa: PLC0415  slow import

    revision, unix_ms, first_revision, is_auth_enabled = restore_archive(
        location_of(archive),
        target,
        config.data_directory,
        warn,
        node_id=config.node_id,
        kv_address=config.kv_address,
        raft_address=config.raft_address,
        bump_revision=bump_revision,
    )
    text = f"restored: {moment_text(revision, unix_ms)}; {_auth_text(is_enabled=is_auth_enabled)}"
    write_result(text, revision=revision, unix_ms=unix_ms, auth_enabled=is_auth_enabled)
    write_first_revision(first_revision)
    _warn_of_clock(unix_ms / 1000, bump_revision)
    _write_how_to_start(config)
    return SUCCESS


def _warn_of_clock(saved_seconds: float | None, bump_revision: int | None) -> None:
    from meteora.offline.restore import is_clock_before  # noqa: PLC0415  slow import

    if bump_revision is None and saved_seconds is not None and is_clock_before(saved_seconds):
        warn(
            "this host's clock is behind the timestamp of the data, so revisions and fencing tokens may be too low. "
            "If the clock is wrong, set it, empty the directory, and restore again"
        )


def _auth_text(*, is_enabled: bool) -> str:
    return f"auth is {'enabled' if is_enabled else 'disabled'}"


def _write_how_to_start(config: NodeConfig) -> None:
    write_line(f"Other nodes can join this node with -p. Start it with: {_start_command(config)}")


def _refuse_if_in_use(source: BufferedReader) -> None:
    """Raise `BackupDamaged` if a running etcd has locked the file, because it could change during the read."""
    import fcntl  # noqa: PLC0415  client commands must load without fcntl

    try:
        fcntl.flock(source, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except BlockingIOError:
        raise BackupDamaged("it is in use by a running etcd: save a snapshot with etcdctl snapshot save") from None
    except OSError:
        return  # The file system does not support locks, so etcd can't be running on it.


def _etcd_summary(found: "Contents | Checked", **first_count: int) -> _Summary:
    counts = {**first_count, "lease": found.leases, "user": found.users, "role": found.roles}
    first, leases, users, roles = (plural(count, noun) for noun, count in counts.items())
    counted = f"{first}, {leases}, {users} and {roles}"
    auth = _auth_text(is_enabled=found.is_auth_enabled)
    fields = {"format": "etcd", "revision": found.revision, "auth_enabled": found.is_auth_enabled}
    fields.update((f"{noun}s", count) for noun, count in counts.items())
    if found.header is None:
        return _Summary(f"{counted} at etcd revision {found.revision}; {auth}", fields)
    text = f"{counted} at revision {found.revision}, in etcd's format; {auth}; {found.header}"
    return _Summary(text, fields | asdict(found.header))


def warn_of_passwords(names: Sequence[str]) -> None:
    """Warn about users whose password hashes etcd can't verify."""
    if names:
        warn(
            f"etcd can't check the passwords of these users: {', '.join(names)}. Reset the passwords (at most 72 "
            "bytes) on a node started with meteora etcd or --bcrypt-cost, and take a new snapshot"
        )


def _write_advice(contents: "Contents", config: NodeConfig) -> None:
    write_line("Start it with meteora etcd and this member's flags, then start each other member with its own flags.")
    write_line(
        "Do not restore on the other members: rename etcd's member directory to .member, and keep it for rollback."
    )
    if contents.is_auth_enabled:
        write_line(
            "Without peer certificates, add each member before starting it: etcdctl --user root member add NAME "
            "--peer-urls URL"
        )
    write_line(
        f"Alternatively, start it without etcd's flags and join the other nodes with -p: {_start_command(config)}"
    )
    if contents.orphans:
        warn(f"the lease is missing for {plural(contents.orphans, 'key')}: as in etcd, such keys stay until deleted")
    if contents.is_auth_enabled and not contents.has_root_password:
        warn("root has no password and can only log in with a certificate, on a node with --cert-users")


def _start_command(config: NodeConfig) -> str:
    """Return the command line that starts the restored node with its configured addresses."""
    words = ["meteora", "start", "-i", str(config.node_id), "-d", str(config.data_directory)]
    for setting in SETTINGS:
        value = getattr(config, setting.field)
        if setting.field in _ADDRESS_SETTINGS and value != setting.default:
            words += [setting.options[0], str(value)]
    return shlex.join(words)


def _verified(file: Path, is_quiet: bool) -> _Summary:
    """Check a backup of either format, and return its summary."""
    from meteora.offline.etcd.reading import seekable, verify_snapshot  # noqa: PLC0415  slow import
    from meteora.offline.restore import verify_backup  # noqa: PLC0415  slow import

    with opened_backup(file) as (source, size_bytes), progress("reading", is_quiet=is_quiet) as show:
        if not is_from_etcd(source):
            return _summary(verify_backup(source, lambda position: show(position, size_bytes)))
        with seekable(source, None) as snapshot:
            found = verify_snapshot(snapshot, lambda position: show(position, size_bytes))
    if found.obstacles and found.header is None:
        raise click.ClickException(
            f"{file} is complete, but an in-place migration would fail: {'; '.join(found.obstacles)}"
        )
    warn_of_passwords(found.unknown_to_etcd)
    return _etcd_summary(found, change=found.changes)


def _summary(read: "Read") -> _Summary:
    header, summary, members, is_auth_enabled, _ = read
    known = ", ".join(f"{each} at {member.raft_address}" for each, member in members.by_id.items())
    text = (
        f"{plural(summary.records, 'record')} as of entry {summary.index} of term {summary.term}; {header}, with "
        f"the member{'s' * (len(members.by_id) != 1)} {known}; {_auth_text(is_enabled=is_auth_enabled)}"
    )
    listed = [{"id": each, "raft_address": member.raft_address} for each, member in members.by_id.items()]
    fields = {**asdict(summary), **asdict(header), "members": listed, "auth_enabled": is_auth_enabled}
    return _Summary(text, {"format": "meteora", **fields})


@contextmanager
def opened_backup(file: Path) -> Iterator[tuple[BufferedReader, int]]:
    """Yield an open backup and its size in bytes (0 if unknown). Add the file name to read errors."""
    try:
        if str(file) == "-":
            yield _reject_compressed(cast(BufferedReader, standard_input())), 0
        else:
            with file.open("rb") as source:
                yield _reject_compressed(source), os.fstat(source.fileno()).st_size
    except BackupDamaged as error:
        raise BackupDamaged(f"{file} can't be used as a backup: {error}") from None
    except OSError as error:
        raise click.ClickException(f"{file} can't be read: {error.strerror}") from error


def _reject_compressed(source: BufferedReader) -> BufferedReader:
    """Return the file. Raise `BackupDamaged` if it starts with a magic number in `_COMPRESSION_MAGIC`."""
    for magic, program in _COMPRESSION_MAGIC.items():
        if source.peek(len(magic)).startswith(magic):
            raise BackupDamaged(f"it is compressed with {program}: unpack it first")
    return source
