"""The `archive` command, which keeps a continuous backup."""

import asyncio
import signal
from contextlib import nullcontext, suppress
from typing import TYPE_CHECKING, Any

import click

from meteora.cli.connection import with_client, with_client_options
from meteora.cli.exit_status import SUCCESS
from meteora.cli.help_text import examples
from meteora.cli.output import with_output_format, write_line, write_result
from meteora.cli.parameters import TEXT
from meteora.durations import parse_duration

if TYPE_CHECKING:
    from meteora.archive.archiver import Archiver
    from meteora.archive.coverage import Coverage
    from meteora.client import Client


def _duration(text: str) -> float:
    try:
        seconds = parse_duration(text)
    except ValueError as error:
        raise click.BadParameter(f"{error}.") from None
    if seconds < 1:
        raise click.BadParameter(f"{text!r} is shorter than one second: specify a duration such as 14d.")
    return seconds


@click.command(
    epilog=examples(
        "meteora archive /mnt/archive",
        "meteora archive s3://backups/meteora --keep 30d --metrics-address 127.0.0.1:5090",
        "meteora archive s3://backups/meteora --verify",
    )
)
@click.argument("location", type=TEXT)
@click.option(
    "--keep",
    "keep_seconds",
    metavar="DURATION",
    type=_duration,
    default="14d",
    show_default=True,
    help="Retention period. Files needed only for earlier points in time are deleted.",
)
@click.option("--metrics-address", metavar="HOST:PORT", type=TEXT, help="Address for Prometheus lag metrics.")
@click.option("--list", "is_list", is_flag=True, help="Print the time ranges that the archive covers, and exit.")
@click.option(
    "--verify",
    "is_check",
    is_flag=True,
    help="Like --list, but also check the files that restores need for corruption.",
)
@with_output_format
@with_client_options
def archive(location: str, is_list: bool, is_check: bool, **options: Any) -> int:
    """Continuously back up a cluster to LOCATION, until Ctrl-C.

    LOCATION is a directory or a URL such as s3://bucket/path. The archive holds base backups and later revisions, which
    are normally archived within two seconds. With --from-archive, `restore`, `history`, `get`, `export` and `undo` read
    from it. If several archivers run, one writes and the others stand by. With authentication enabled, the user needs
    the root role.
    """
    if is_list or is_check:
        return _show(location, reads_files=is_check)
    return _run_archiver(location=location, **options)


@with_client
def _run_archiver(client: "Client", location: str, keep_seconds: float, metrics_address: str | None) -> int:
    from meteora.archive.archiver import Archiver  # noqa: PLC0415  slow import
    from meteora.archive.location import location_of  # noqa: PLC0415  slow import
    from meteora.observability import archive_metrics, logs, standard_streams  # noqa: PLC0415  slow import

    standard_streams.unblock_stderr()
    logs.configure("info", "text")
    archiver = Archiver(client, location_of(location), keep_seconds)
    with archive_metrics.serving(metrics_address, archiver.progress.samples) if metrics_address else nullcontext():
        asyncio.run(_until_signal(archiver))
    return SUCCESS


async def _until_signal(archiver: "Archiver") -> None:
    running = asyncio.create_task(archiver.run())
    for number in (signal.SIGINT, signal.SIGTERM):
        asyncio.get_running_loop().add_signal_handler(number, running.cancel)
    with suppress(asyncio.CancelledError):
        await running


def _show(location: str, *, reads_files: bool) -> int:
    from meteora.archive.coverage import Coverage  # noqa: PLC0415  slow import
    from meteora.archive.layout import existing_timelines  # noqa: PLC0415  slow import
    from meteora.archive.location import location_of  # noqa: PLC0415  slow import

    problems: list[str] = []
    timelines = existing_timelines(location_of(location))
    for number, listed in enumerate(timelines, start=1):
        has_ended = any(each.follows(listed) for each in timelines[number:])
        coverage = Coverage(listed, reads_files=reads_files, has_ended=has_ended)
        _write_timeline(coverage, is_alone=len(timelines) == 1)
        problems += coverage.problems
    for problem in problems:
        write_result(f"problem: {problem}", problem=problem)
    if problems:
        raise click.ClickException("the archive is not intact: only the ranges listed above can be read or restored")
    if reads_files:
        write_line("All needed files are intact.")
    return SUCCESS


def _write_timeline(coverage: "Coverage", *, is_alone: bool) -> None:
    from meteora.archive.layout import moment_text  # noqa: PLC0415  slow import

    timeline = coverage.timeline
    cluster, files, size_bytes = f"{timeline.cluster_id:016x}", len(timeline.sizes), sum(timeline.sizes.values())
    write_result(
        f"cluster {cluster}: {files:,} file{'s' * (files != 1)}, {size_bytes:,} bytes",
        timeline=timeline.folder,
        cluster_id=cluster,
        files=files,
        size_bytes=size_bytes,
    )
    if not is_alone:
        write_line(f"  timeline {timeline.folder}{', after a break' if timeline.breaks else ''}")
    for base, revision, unix_ms in coverage.spans:
        write_result(
            f"  from {moment_text(base.revision, base.unix_ms)} to {moment_text(revision, unix_ms)}",
            timeline=timeline.folder,
            first={"revision": base.revision, "unix_ms": base.unix_ms},
            last={"revision": revision, "unix_ms": unix_ms},
            ends_at_gap=timeline.is_gap(revision),
        )
        if timeline.is_gap(revision):
            write_line(f"  gap: the cluster compacted revision {revision + 1} before it was archived")
