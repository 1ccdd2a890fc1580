"""The commands that show space usage and client activity."""

import os
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import asdict
from itertools import count
from typing import TYPE_CHECKING, Any, Final

import click

from meteora.cli.connection import with_client
from meteora.cli.exit_status import SUCCESS
from meteora.cli.help_text import examples
from meteora.cli.output import (
    json_fields,
    table,
    wants_json,
    warn,
    with_json_flag,
    with_output_format,
    write_json,
    write_line,
    write_lines,
)
from meteora.cli.parameters import SecondsRange
from meteora.escapes import readable_key
from meteora.observability.sizes import size_text

if TYPE_CHECKING:
    from meteora.client import Activity, Client, LaggingWatch, Load, PrefixUsage

_CALLER: Final = ("USER", "CERTIFICATE")
_RATES: Final = ("READS/S", "WRITES/S", "BYTES/S")


def _separator(_context: click.Context, _parameter: click.Parameter, text: str) -> bytes:
    if not text:
        raise click.BadParameter("it is empty")
    return os.fsencode(text)


def _with_rows(*, depth: int, limit: int) -> Callable[[Callable[..., int]], Callable[..., int]]:
    """Return a decorator that adds the grouping and output options, with these defaults."""

    def number(name: str, default: int, meaning: str) -> Any:
        kind = click.IntRange(1, 1_000)
        return click.option(name, metavar="COUNT", type=kind, default=default, show_default=True, help=meaning)

    depths = number("--depth", depth, "Number of key segments to group by.")
    limits = number("--limit", limit, "Maximum rows per table, excluding summary rows.")
    separator = click.option(
        "--separator",
        metavar="TEXT",
        default="/",
        show_default=True,
        callback=_separator,
        help="Key segment separator.",
    )
    return lambda command: depths(separator(limits(with_output_format(with_json_flag(command)))))


@click.command(epilog=examples("meteora du", "meteora du /registry/", "meteora du --separator : --depth 2"))
@click.argument("prefix", default="")
@_with_rows(depth=1, limit=20)
@with_client
def du(client: "Client", /, prefix: str, **rows: Any) -> int:
    """Show key counts and sizes by prefix, largest first.

    SIZE counts current keys and values, and HISTORY counts their changes since the last compaction. Both are
    uncompressed sizes.
    """
    usage = client.usage(os.fsencode(prefix), **rows)
    if wants_json():
        total, *shown = (json_fields(each._asdict()) for each in (usage.total, *usage.rows))
        write_json(total=total, rows=shown, approximate=usage.is_approximate)
        return SUCCESS
    whole = usage.total
    all_bytes = whole.size_bytes + whole.history_bytes

    def line(name: str, keys: int, size_bytes: int, history_bytes: int) -> tuple[str, ...]:
        share = (size_bytes + history_bytes) / max(all_bytes, 1)
        return name, f"{keys:,}", size_text(size_bytes), size_text(history_bytes), f"{share:.0%}"

    lines = [line(readable_key(row.prefix), *row[1:]) for row in usage.rows]
    if any(others := _others(whole, usage.rows)):
        lines.append(line("(others)", *others))
    write_lines(table([("PREFIX", "KEYS", "SIZE", "HISTORY", "SHARE"), *lines, line("(total)", *whole[1:])]))
    write_line(f"The history takes {whole.history_bytes / max(all_bytes, 1):.0%} of {size_text(all_bytes)}.")
    write_line("Sizes are before compression, so they differ from what the quota counts.")
    if usage.is_approximate:
        write_line("There are too many prefixes to count exactly, so a row's numbers may be too low.")
    return SUCCESS


def _others(total: "PrefixUsage", rows: Sequence["PrefixUsage"]) -> list[int]:
    """Return the key count, size and history size not covered by any row."""
    return [whole - sum(shown) for whole, *shown in zip(total[1:], *(row[1:] for row in rows), strict=True)]


@click.command(epilog=examples("meteora top", "meteora top --by bytes --depth 3", "meteora top -o json --seconds 10"))
@click.option(
    "--seconds",
    metavar="DURATION",
    type=SecondsRange(0.1, 60),
    default=2.0,
    show_default=True,
    help="Duration of each sample.",
)
@click.option(
    "--samples",
    metavar="COUNT",
    type=click.IntRange(min=1),
    help="Exit after this many samples. Default: 1, or until Ctrl-C for text output on a terminal.",
)
@click.option(
    "--by", type=click.Choice(["requests", "bytes"]), default="requests", show_default=True, help="Sort order."
)
@_with_rows(depth=2, limit=10)
@with_client
def top(client: "Client", /, samples: int | None, by: str, **sampling: Any) -> int:
    """Show the busiest clients, hosts and prefixes, and lagging watches.

    Nodes collect these statistics on demand. With authentication enabled, the command requires the root role.
    """
    is_live = sys.stdout.isatty() and not wants_json() and samples is None
    with suppress(*(KeyboardInterrupt,) if is_live else ()):
        for _ in count() if is_live else range(samples or 1):
            activity = client.activity(by_bytes=by == "bytes", **sampling)
            if is_live:
                click.clear()
            if wants_json():
                write_json(**_activity_as_json(activity))
            else:
                write_lines(_activity_as_text(activity))
            for member, reason in activity.missing.items():
                warn(f"node {member} is not included: {reason}")
    return SUCCESS


def _activity_as_text(activity: "Activity") -> str:
    def rates(load: "Load") -> tuple[str, str, str]:
        seconds = activity.seconds
        return (
            f"{load.reads / seconds:,.1f}",
            f"{load.writes / seconds:,.1f}",
            size_text(int(load.size_bytes / seconds)),
        )

    tables = (
        [("CLIENT", *_CALLER, *_RATES), *((*_caller(each), *rates(each)) for each in activity.clients)],
        [("HOST", *_CALLER, *_RATES), *((*_caller(each), *rates(each)) for each in activity.hosts)],
        [("PREFIX", *_RATES), *((readable_key(each.prefix), *rates(each)) for each in activity.prefixes)],
        [
            ("LAGGING WATCH", *_CALLER, "NODE", "KEY", "REVISIONS BEHIND"),
            *(
                (*_caller(each), str(each.node_id), readable_key(each.key), f"{each.revisions:,}")
                for each in activity.watches
            ),
        ],
    )
    head = "{} reads, {} writes and {} per second".format(*rates(activity.total))
    return "\n\n".join([head, *(table(_without_empty_columns(rows)) for rows in tables if len(rows) > 1)])


def _caller(row: "Load | LaggingWatch") -> tuple[str, ...]:
    return row.address, row.user, row.certificate


def _without_empty_columns(rows: Sequence[Sequence[str]]) -> list[tuple[str, ...]]:
    return list(zip(*(column for column in zip(*rows, strict=True) if any(column[1:])), strict=True))


def _activity_as_json(activity: "Activity") -> dict[str, Any]:
    counts, caller = ("reads", "writes", "size_bytes"), ("user", "address", "certificate")

    def load(row: "Load", *names: str) -> dict[str, Any]:
        return json_fields({name: getattr(row, name) for name in (*names, *counts)})

    return {
        "seconds": activity.seconds,
        "total": load(activity.total),
        "clients": [load(each, *caller) for each in activity.clients],
        "hosts": [load(each, *caller) for each in activity.hosts],
        "prefixes": [load(each, "prefix") for each in activity.prefixes],
        "watches": [json_fields(asdict(each)) for each in activity.watches],
        "missing": [{"node_id": member, "reason": reason} for member, reason in activity.missing.items()],
    }
