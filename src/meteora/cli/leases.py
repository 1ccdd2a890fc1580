"""The commands that list and revoke leases."""

from typing import TYPE_CHECKING

import click

from meteora.cli.connection import with_client
from meteora.cli.exit_status import SUCCESS
from meteora.cli.help_text import examples
from meteora.cli.output import json_fields, with_output_format, write_line, write_result
from meteora.cli.parameters import TEXT
from meteora.escapes import readable_key

if TYPE_CHECKING:
    from meteora.client import Client


@click.group(epilog=examples("meteora lease list", "meteora lease revoke 694d71ddacfda227"))
def lease() -> None:
    """List and revoke leases. Attached keys are deleted when a lease expires or is revoked."""


@lease.command("list", epilog=examples("meteora lease list"))
@with_output_format
@with_client
def list_(client: "Client") -> int:
    """List all leases with their id, remaining seconds and keys."""
    for each in client.leases():
        keys = " ".join(map(readable_key, each.keys))
        write_result(
            f"{each.lease_id:x} {each.seconds_left} {keys}".rstrip(),
            id=f"{each.lease_id:x}",
            ttl_seconds=each.ttl_seconds,
            seconds_left=each.seconds_left,
            keys=[json_fields({"key": key}) for key in each.keys],
        )
    return SUCCESS


@lease.command(epilog=examples("meteora lease revoke 694d71ddacfda227"))
@click.argument("lease_id", metavar="ID", type=TEXT)
@with_client
def revoke(client: "Client", lease_id: str) -> int:
    """Revoke lease ID and delete its keys. This releases any lock held with the lease."""
    try:
        number = int(lease_id, 16)
    except ValueError:
        raise click.UsageError(f"{lease_id!r} is not a lease id: `meteora lease list` prints the ids") from None
    client.revoke_lease(number)
    write_line("OK")
    return SUCCESS
