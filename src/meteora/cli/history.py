"""The commands that list the past of keys, and return to it."""

import os
from collections import Counter
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final

import click

from meteora.cli.connection import with_client
from meteora.cli.exit_status import SUCCESS
from meteora.cli.help_text import examples
from meteora.cli.json_lines import json_line
from meteora.cli.output import write_line, write_lines
from meteora.cli.parameters import TEXT
from meteora.cli.standard_input import is_terminal, standard_input
from meteora.cli.watch import as_fields, as_text, with_output_format
from meteora.errors import HISTORY_ADVICE
from meteora.escapes import readable_key

if TYPE_CHECKING:
    from meteora.client import Client, UndoPlan, UndoStep

REVISION: Final = click.IntRange(1, (1 << 63) - 1)

_CHANGES: Final = ("create", "revert", "delete")
"""The actions of a plan that change a key."""

_WHY_SKIPPED: Final = {"leased": "has a lease, or had one", "changed": "changed again since"}


def with_moment(command: Callable[..., Any]) -> Callable[..., Any]:
    """Give a command the options `revision` and `at`, to read the past."""
    revision = click.option("--revision", metavar="REVISION", type=REVISION, help="Read as of this revision.")
    at = click.option(
        "--at", metavar="TIME", type=TEXT, help='Read as of this time: "15m ago", 14:30, or 2026-03-01T14:30:00Z.'
    )
    return revision(at(command))


@click.command(epilog=examples("meteora history greeting", "meteora history --prefix settings/ --limit 20"))
@click.argument("key")
@click.option("--prefix", "is_prefix", is_flag=True, help="List the changes of all keys that begin with KEY.")
@click.option("--limit", metavar="NUMBER", type=click.IntRange(min=1), help="Only the latest NUMBER changes.")
@with_output_format
@with_client
def history(client: "Client", key: str, is_prefix: bool, limit: int | None, output_format: str) -> int:
    """Print the changes of KEY that the cluster keeps, newest first.

    A line has the approximate time, the revision, put or delete, the key and its value. The exit status is 1 if the
    history has no change of KEY.
    """
    from meteora.client.core.moments import time_text  # noqa: PLC0415  loaded for `client` already

    name, is_found = os.fsencode(key), False
    for change in client.history(None if is_prefix else name, prefix=name if is_prefix else None, limit=limit):
        time, is_found = change.time and time_text(change.time), True
        if output_format == "json":
            write_line(json_line({"time": time, **as_fields(change)}))
        else:
            write_line(f"{time or '-'} {as_text(change)}")
    if not is_found:
        what = "keys that begin with" if is_prefix else "the key"
        hint = "" if is_prefix else ": add --prefix for all keys that begin with it"
        raise click.ClickException(
            f"the history has no change of {what} '{readable_key(name)}'{hint}. {HISTORY_ADVICE}"
        )
    return SUCCESS


@click.command(
    epilog=examples(
        "meteora undo 1234",
        "meteora undo --prefix settings/ --to 1200",
        'meteora undo --prefix settings/ --to "15m ago" --dry-run',
    )
)
@click.argument("revision", type=REVISION, required=False)
@click.option("--prefix", metavar="PREFIX", help="Return all keys that begin with PREFIX to an earlier state.")
@click.option(
    "--to", metavar="REVISION_OR_TIME", type=TEXT, help='That state: a revision, "15m ago", 14:30, or a date and time.'
)
@click.option("--skip-changed", is_flag=True, help="With REVISION: leave out keys that were changed again since.")
@click.option("--dry-run", "is_dry", is_flag=True, help="Print the changes, and make none.")
@click.option("-y", "--yes", "is_agreed", is_flag=True, help="Don't ask.")
@with_client
def undo(
    client: "Client",
    *,
    revision: int | None,
    prefix: str | None,
    to: str | None,
    skip_changed: bool,
    is_dry: bool,
    is_agreed: bool,
) -> int:
    """Take back REVISION, or return a prefix to an earlier state. `meteora history` shows the revisions.

    The command prints the changes, and asks. It makes them as one new revision, which you can undo, too. If another
    client has changed one of the keys, it names the key and changes nothing. It skips keys with leases.
    """
    if skip_changed and revision is None:
        raise click.UsageError("--skip-changed needs REVISION: --prefix and --to take back all newer changes")
    if revision is not None and prefix is None and to is None:
        plan = client.plan_undo(revision)
    elif revision is None and prefix is not None and to is not None:
        plan = client.plan_undo(prefix=os.fsencode(prefix), to=int(to) if to.strip().isdecimal() else to)
    else:
        raise click.UsageError("give either REVISION, or --prefix and --to")
    counts = Counter(step.action for step in plan.steps)
    write_lines("\n".join([*map(_line, plan.steps), _summary(plan, counts)]))
    if counts["changed"] and not skip_changed:
        raise click.ClickException(_why_refused(plan))
    if is_dry or not any(counts[action] for action in _CHANGES):
        return SUCCESS
    if not (is_agreed or _agrees()):
        raise click.ClickException("nothing was changed" if is_terminal() else "nothing was changed: agree by --yes")
    made = client.undo(plan, skip_changed=skip_changed)
    write_line(f"Done, as revision {made}. `meteora undo {made}` takes it back.")
    return SUCCESS


def _line(step: "UndoStep") -> str:
    key = readable_key(step.key)
    if step.action in _WHY_SKIPPED:
        return f"skip   {key} ({_WHY_SKIPPED[step.action]})"
    return f"delete {key}" if step.action == "delete" else f"{step.action} {key} ({step.value_bytes} bytes)"


def _summary(plan: "UndoPlan", counts: Counter[Any]) -> str:
    parts = [f"{counts[action]} to {action}" for action in _CHANGES if counts[action]] or ["nothing to change"]
    skipped = sum(counts[action] for action in _WHY_SKIPPED)
    return f"Back to revision {plan.to_revision}: {', '.join(parts)}" + (f", {skipped} skipped." if skipped else ".")


def _why_refused(plan: "UndoPlan") -> str:
    from meteora.client import UndoConflict  # noqa: PLC0415  loaded for `client` already

    conflict = UndoConflict([step.key for step in plan.steps if step.action == "changed"], plan.to_revision + 1)
    return (
        f"{conflict}. Keep them by --skip-changed. Or use --prefix PREFIX --to {plan.to_revision}, which takes back all"
        " newer changes under PREFIX, and deletes its newer keys"
    )


def _agrees() -> bool:
    standard_input()  # Rejects a closed one.
    try:
        return click.confirm("Make these changes?", err=True)
    except click.Abort:
        return False
