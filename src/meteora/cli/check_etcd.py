"""The command that checks a running etcd for blockers to an in-place migration."""

import asyncio
import os
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryFile
from typing import TYPE_CHECKING

import click

from meteora.cli.connection import with_async_client
from meteora.cli.etcd.command import configured
from meteora.cli.etcd.sources import gather, parse_arguments
from meteora.cli.etcd.translation import migration_blockers
from meteora.cli.exit_status import FAILED, SUCCESS
from meteora.cli.help_text import examples
from meteora.cli.output import wants_json, with_output_format, write_json, write_line
from meteora.config import NodeConfig
from meteora.errors import ConfigurationError

if TYPE_CHECKING:
    from meteora.client import AsyncClient
    from meteora.server.swap.forecast import Forecast


@click.command(
    "check-etcd",
    epilog=examples(
        "meteora check-etcd -a 10.0.0.1:2379",
        "meteora check-etcd -a 10.0.0.1:2379 --user root -- etcd --config-file /etc/etcd/etcd.conf.yml",
    ),
)
@click.argument("command", nargs=-1, type=click.UNPROCESSED)
@with_output_format
@with_async_client
async def check_etcd(client: "AsyncClient", command: tuple[str, ...]) -> int:
    """Check whether a running etcd can be migrated to Meteora in place.

    This dry run downloads a snapshot of each reachable voter to TMPDIR and runs the migration checks on the snapshots.
    If you pass etcd's COMMAND after --, it also checks the flags, the ETCD_ variables and this host's files. The exit
    status is 1 if it finds an obstacle.
    """
    from meteora.migrate.etcd_members import fetch_members  # noqa: PLC0415  slow import
    from meteora.server.swap.forecast import Forecast, check_cluster  # noqa: PLC0415  slow import
    from meteora.server.swap.host_forecast import check_host  # noqa: PLC0415  slow import

    with ExitStack() as files:
        try:
            fetched = await fetch_members(client, lambda: files.enter_context(TemporaryFile()))
        except OSError as error:
            raise click.ClickException(f"the snapshots can't be saved: {error.strerror}. Set TMPDIR") from error
        forecast = Forecast(unseen=fetched.silent)
        forecast.obstacles += [
            f"{each} is a Meteora node: list only etcd endpoints, or stop that node" for each in fetched.nodes
        ]
        config = await asyncio.to_thread(_check_flags, forecast, command)
        if fetched.snapshots:
            await check_cluster(
                forecast, fetched.members, fetched.snapshots, config.peer_source_host if config else None
            )
    if config:
        await asyncio.to_thread(check_host, forecast, config)
    facts, unseen, obstacles = (
        [*dict.fromkeys(each)] for each in (forecast.facts, forecast.unseen, forecast.obstacles)
    )
    if wants_json():
        write_json(facts=facts, unseen=unseen, obstacles=obstacles)
    else:
        # Scripts match these labels.
        for label, lines in (("", facts), ("not seen: ", unseen), ("obstacle: ", obstacles)):
            for line in lines:
                write_line(label + line)
    write_line("Fix the obstacles before migrating." if forecast.obstacles else "No obstacle found.")
    return FAILED if forecast.obstacles else SUCCESS


def _check_flags(forecast: "Forecast", command: Sequence[str]) -> NodeConfig | None:
    """Add findings about etcd's flags and variables to `forecast`. Return the settings, if given and valid."""
    if not command:
        forecast.obstacles.extend(migration_blockers({}, os.environ))
        forecast.unseen.append(
            "flags, files and free space: to check them, run this command on each member's host, followed by -- and "
            "etcd's command line"
        )
        return None
    forecast.unseen.append("the flags, files and free space of the other members")
    has_program = not command[0].startswith("-") and Path(command[0]).name.startswith("etcd")
    try:
        arguments = parse_arguments(command[has_program:])
        forecast.obstacles.extend(migration_blockers(gather(arguments, os.environ).values, os.environ))
        config, warnings = configured(arguments)
    except ConfigurationError as error:
        forecast.obstacles.append(str(error))
        return None
    forecast.facts += [f"flags: {each}" for each in warnings or ["all are honoured"] if each not in forecast.obstacles]
    return config
