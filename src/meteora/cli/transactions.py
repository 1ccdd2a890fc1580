"""The commands for transactions and compaction."""

import os
from collections.abc import Sequence
from typing import TYPE_CHECKING

import click

from meteora.cli.connection import with_client
from meteora.cli.exit_status import SUCCESS
from meteora.cli.help_text import examples
from meteora.cli.output import write_line

if TYPE_CHECKING:
    from meteora.client import Client

_Pairs = Sequence[tuple[str, str]]


@click.command(
    epilog=examples(
        "meteora txn --put accounts/a 90 --put accounts/b 110",
        "meteora txn --if-absent leader --put leader host-3",
        "meteora txn --if-revision jobs/7 12 --delete jobs/7 --put done/7 ok",
    )
)
@click.option("--put", "puts", metavar="KEY VALUE", nargs=2, multiple=True, help="Set KEY to VALUE.")
@click.option("--delete", "deletes", metavar="KEY", multiple=True, help="Delete KEY.")
@click.option(
    "--if-revision",
    "revisions",
    metavar="KEY REVISION",
    nargs=2,
    type=(str, click.IntRange(min=1)),
    multiple=True,
    help="Only if KEY is at REVISION, which `meteora get --prefix` shows.",
)
@click.option("--if-absent", "absents", metavar="KEY", multiple=True, help="Only if KEY does not exist.")
@with_client
def txn(
    client: "Client",
    puts: _Pairs,
    deletes: Sequence[str],
    revisions: Sequence[tuple[str, int]],
    absents: Sequence[str],
) -> int:
    """Change several keys atomically.

    Changes and conditions can be repeated. Prints OK once a quorum has all changes on disk. If a condition does not
    hold, nothing changes, and the exit status is 1.
    """
    from meteora.client import Condition, Delete, Put, absent  # noqa: PLC0415  slow import

    if not puts and not deletes:
        raise click.UsageError("there is nothing to change: specify --put or --delete")
    writes = [Put(os.fsencode(key), os.fsencode(value)) for key, value in puts]
    removals = [Delete(os.fsencode(key)) for key in deletes]
    when = [Condition(os.fsencode(key), revision=revision) for key, revision in revisions]
    client.transaction(*writes, *removals, when=[*when, *(absent(os.fsencode(key)) for key in absents)])
    write_line("OK")
    return SUCCESS


@click.command(epilog=examples("meteora compact 1000"))
@click.argument("revision", type=click.IntRange(min=1))
@with_client
def compact(client: "Client", revision: int) -> int:
    """Remove the history before REVISION.

    The cluster compacts automatically according to --history. Use this command to free disk space sooner.
    """
    client.compact(revision)
    write_line("OK")
    return SUCCESS
