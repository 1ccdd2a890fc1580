"""The commands that list and undo past changes."""

import os
from collections import Counter
from collections.abc import Iterable
from itertools import islice
from typing import TYPE_CHECKING, Any, Final

import click

from meteora.cli.connection import with_client
from meteora.cli.exit_status import SUCCESS
from meteora.cli.help_text import examples
from meteora.cli.output import plural, wants_json, warn, with_output_format, write_json, write_line, write_result
from meteora.cli.parameters import TEXT
from meteora.cli.past import REVISION, or_from_archive, selecting, target_of, with_archive
from meteora.cli.standard_input import is_terminal, standard_input
from meteora.cli.watch import as_fields, as_text
from meteora.errors import HISTORY_ADVICE, RequestError
from meteora.escapes import readable_key

if TYPE_CHECKING:
    from meteora.archive.undo import ArchiveUndo
    from meteora.client import Client, PastChange, UndoPlan, UndoStep

_CHANGES: Final = ("create", "revert", "delete")
"""The actions of a plan that change a key."""

_WHY_SKIPPED: Final = {"leased": "has a lease, or had one", "changed": "modified later"}


def _archived_history(archive: str, *, key: str, is_prefix: bool, limit: int | None, **_: Any) -> int:
    from meteora.archive.history import history_of  # noqa: PLC0415  slow import
    from meteora.archive.location import location_of  # noqa: PLC0415  slow import

    name = os.fsencode(key)
    changes = history_of(location_of(archive), selecting(name, is_prefix=is_prefix), warn)
    if not _write_changes(islice(changes, limit)):
        raise click.ClickException(f"the archive has {_no_change(name, is_prefix=is_prefix)}")
    return SUCCESS


@click.command(epilog=examples("meteora history greeting", "meteora history --prefix settings/ --limit 20"))
@click.argument("key")
@click.option("--prefix", "is_prefix", is_flag=True, help="List the changes of all keys that begin with KEY.")
@click.option("--limit", metavar="NUMBER", type=click.IntRange(min=1), help="Only the latest NUMBER changes.")
@with_output_format
@or_from_archive(_archived_history)
def history(client: "Client", key: str, is_prefix: bool, limit: int | None) -> int:
    """Print the retained changes to KEY, newest first.

    Each line shows the approximate time if known, the revision, put or delete, the key and, for a put, its value. The
    exit status is 1 if no changes are found.
    """
    name = os.fsencode(key)
    changes = client.history(None if is_prefix else name, prefix=name if is_prefix else None, limit=limit)
    if not _write_changes(changes):
        raise click.ClickException(f"the history has {_no_change(name, is_prefix=is_prefix)}. {HISTORY_ADVICE}")
    return SUCCESS


def _write_changes(changes: Iterable["PastChange"]) -> bool:
    """Print changes, and return whether there were any."""
    from meteora.client.core.moments import time_text  # noqa: PLC0415  slow import

    is_found = False
    for change in changes:
        time, is_found = change.time and time_text(change.time), True
        if wants_json():
            write_json(time=time, **as_fields(change))
        else:
            write_line(f"{time or '-'} {as_text(change)}")
    return is_found


def _no_change(name: bytes, *, is_prefix: bool) -> str:
    what = "keys that begin with" if is_prefix else "the key"
    hint = "" if is_prefix else ": add --prefix for all keys that begin with it"
    return f"no changes to {what} '{readable_key(name)}'{hint}"


@click.command(
    epilog=examples(
        "meteora undo 1234",
        "meteora undo --prefix settings/ --to 1200",
        'meteora undo --prefix settings/ --to "15m ago" --dry-run',
        'meteora undo --prefix settings/ --to "3d ago" --from-archive s3://backups/meteora',
    )
)
@click.argument("revision", type=REVISION, required=False)
@click.option("--prefix", metavar="PREFIX", help="Revert all keys that begin with PREFIX to an earlier state.")
@click.option(
    "--to",
    metavar="REVISION_OR_TIME",
    type=TEXT,
    help='State to revert to: a revision, "15m ago", 14:30, or a date and time.',
)
@click.option("--skip-changed", is_flag=True, help="With REVISION: skip keys that were modified later.")
@click.option("--key-by-key", is_flag=True, help="Use one revision per key, as Kubernetes requires. Not atomic.")
@click.option("--dry-run", "is_dry", is_flag=True, help="Print the changes without applying them.")
@click.option("-y", "--yes", "is_agreed", is_flag=True, help="Skip the confirmation prompt.")
@with_archive
@with_output_format
@with_client
def undo(
    client: "Client",
    *,
    revision: int | None,
    prefix: str | None,
    to: str | None,
    skip_changed: bool,
    key_by_key: bool,
    is_dry: bool,
    is_agreed: bool,
    archive: str | None,
) -> int:
    """Undo REVISION, or revert a prefix to an earlier state. `meteora history` shows the revisions.

    By default, the command prints the changes, asks for confirmation, and applies them as one new revision, which you
    can also undo. If one of the keys has a conflicting change, the command reports that key and changes nothing; see
    --skip-changed. Keys with leases are skipped. With --key-by-key, each key is reverted separately, so a concurrent
    write can leave the undo incomplete.
    """
    if skip_changed and revision is None:
        raise click.UsageError("--skip-changed needs REVISION: --prefix and --to revert all newer changes")
    if {prefix is None, to is None} != {revision is not None}:
        raise click.UsageError("specify either REVISION, or --prefix and --to")
    name = None if prefix is None else os.fsencode(prefix)
    moment = int(to) if to is not None and to.strip().isdecimal() else to
    if archive is None:
        plan, archived = client.plan_undo(revision, prefix=name, to=moment), None
    else:
        plan, archived = _plan_by_archive(client, archive, name, revision or moment)
    counts = Counter(step.action for step in plan.steps)
    for step in plan.steps:
        write_result(_line(step), action=step.action, key=step.key, value_bytes=step.value_bytes)
    write_result(_summary(plan, counts), to_revision=plan.to_revision)
    if counts["changed"] and not skip_changed:
        raise click.ClickException(_why_refused(plan))
    if not key_by_key:
        _warn_of_kubernetes(plan)
    if is_dry or not any(counts[action] for action in _CHANGES):
        return SUCCESS
    if not (is_agreed or _confirm()):
        raise click.ClickException(
            "nothing was changed" if is_terminal() else "nothing was changed: confirm with --yes"
        )
    if key_by_key:
        _undo_by_key(client, plan, archived)
    else:
        made = archived.apply() if archived else client.undo(plan, skip_changed=skip_changed)
        write_result(f"Applied as revision {made}. `meteora undo {made}` reverts it.", revision=made)
    return SUCCESS


def _warn_of_kubernetes(plan: "UndoPlan") -> None:
    if sum(step.action in _CHANGES and step.key.startswith("/registry/") for step in plan.steps) > 1:
        warn("Kubernetes' watchers can miss objects that change in one revision: add --key-by-key, or restart them")


def _undo_by_key(client: "Client", plan: "UndoPlan", archived: "ArchiveUndo | None") -> None:
    from meteora.cli.undo_by_key import earlier_values, undo_by_key  # noqa: PLC0415  slow import

    values = archived.earlier_values() if archived else earlier_values(client, plan)
    write_line(f"The state before this undo is at revision {plan.planned_at}.")
    try:
        kept = undo_by_key(client, plan, values)
    except (RequestError, KeyboardInterrupt):
        # A relative time such as "5m ago" would select a different state on the next run.
        state = "" if plan.prefix is None else f" with --to {plan.to_revision}"
        warn(f"some keys may already be reverted: to revert the rest, run the command again{state}")
        raise
    for key, reason in kept.items():
        write_result(f"skip   {readable_key(key)} ({reason})", action="skipped", key=key, reason=reason)
    if kept:
        raise click.ClickException(f"reverted only {len(values) - len(kept)} of {plural(len(values), 'key')}")
    write_line("Applied as one revision per key.")


def _plan_by_archive(
    client: "Client", archive: str, prefix: bytes | None, moment: int | str | None
) -> tuple["UndoPlan", "ArchiveUndo"]:
    """Plan to revert a prefix to `moment`, or to undo one revision. Return the plan and its `ArchiveUndo`."""
    from meteora.archive.location import location_of  # noqa: PLC0415  slow import
    from meteora.archive.undo import ArchiveUndo  # noqa: PLC0415  slow import

    undoing = ArchiveUndo(client, location_of(archive), warn)
    target = target_of(moment, None) if isinstance(moment, int) else target_of(None, moment)
    return undoing.plan(prefix, target), undoing


def _line(step: "UndoStep") -> str:
    key = readable_key(step.key)
    if step.action in _WHY_SKIPPED:
        return f"skip   {key} ({_WHY_SKIPPED[step.action]})"
    return f"delete {key}" if step.action == "delete" else f"{step.action} {key} ({plural(step.value_bytes, 'byte')})"


def _summary(plan: "UndoPlan", counts: Counter[Any]) -> str:
    parts = [f"{counts[action]} to {action}" for action in _CHANGES if counts[action]] or ["nothing to change"]
    skipped = sum(counts[action] for action in _WHY_SKIPPED)
    return f"Back to revision {plan.to_revision}: {', '.join(parts)}" + (f", {skipped} skipped." if skipped else ".")


def _why_refused(plan: "UndoPlan") -> str:
    from meteora.client import UndoConflict  # noqa: PLC0415  slow import

    conflict = UndoConflict([step.key for step in plan.steps if step.action == "changed"], plan.to_revision + 1)
    return (
        f"{conflict}. Use --skip-changed to keep the modified keys. Or use --prefix PREFIX --to {plan.to_revision}, "
        "which reverts all newer changes under PREFIX and deletes newer keys"
    )


def _confirm() -> bool:
    standard_input()  # Raises if stdin is closed.
    try:
        return click.confirm("Make these changes?", err=True)
    except click.Abort:
        return False
