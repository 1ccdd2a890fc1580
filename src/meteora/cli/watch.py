"""The command that streams key changes."""

import os
from typing import TYPE_CHECKING, Any

import click

from meteora.cli.connection import with_client
from meteora.cli.exit_status import SUCCESS
from meteora.cli.help_text import examples
from meteora.cli.output import wants_json, with_output_format, write_json, write_line
from meteora.escapes import readable, readable_key

if TYPE_CHECKING:
    from meteora.client import Change, Client


@click.command(
    epilog=examples(
        "meteora watch greeting",
        "meteora watch --prefix settings/",
        "meteora watch --prefix jobs/ -o json | jq .key",
    )
)
@click.argument("key")
@click.option("--prefix", "is_prefix", is_flag=True, help="Watch all keys that begin with KEY.")
@click.option(
    "--after", metavar="REVISION", type=click.IntRange(min=0), help="Begin with the changes after this revision."
)
@with_output_format
@with_client
def watch(client: "Client", key: str, is_prefix: bool, after: int | None) -> int:
    """Print each change to KEY, until Ctrl-C.

    Each line shows the revision, put or delete, the key and, for a put, its value. Changes made while no node is
    reachable are printed after reconnecting. The exit status is 1 if any of them have already been compacted.
    """
    name = os.fsencode(key)
    with client.watch(None if is_prefix else name, prefix=name if is_prefix else None, after=after) as changes:
        for change in changes:
            if wants_json():
                write_json(**as_fields(change))
            else:
                write_line(as_text(change))
    return SUCCESS


def as_text(change: "Change") -> str:
    """Format a change as a human-readable line."""
    key = readable_key(change.key)
    if change.entry is None:
        return f"{change.revision} delete {key}"
    return f"{change.revision} put {key} {readable(change.entry.value)}"


def as_fields(change: "Change") -> dict[str, Any]:
    """Return the revision of a change, and the fields of `meteora export`. A deleted key has no value."""
    value = {} if change.entry is None else {"value": change.entry.value}
    return {"revision": change.revision, "key": change.key, **value}
