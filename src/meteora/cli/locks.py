"""The commands that run another command under a distributed lock or leader election."""

import os
import socket
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

import click

from meteora.cli.connection import with_async_client
from meteora.cli.exit_status import SUCCESS
from meteora.cli.help_text import examples
from meteora.cli.output import with_output_format, write_result
from meteora.cli.parameters import TEXT, SecondsRange, seconds
from meteora.escapes import readable

if TYPE_CHECKING:
    from meteora.cli.locked_command import LockedCommand
    from meteora.client import AsyncClient

_command = click.argument(
    "command",
    nargs=-1,
    type=click.UNPROCESSED,
    # Many people write `--` before a command.
    callback=lambda _, __, words: words[1:] if words[:1] == ("--",) else words,
)
_ttl = click.option(
    "--ttl",
    "ttl_seconds",
    metavar="DURATION",
    type=seconds,
    default=10.0,
    show_default=True,
    help="Lease TTL. Another host can take over about this long after the last renewal.",
)
_value = click.option(
    "--value",
    type=TEXT,
    metavar="TEXT",
    help="Text that identifies this process to other clients.  [default: host name and process id]",
)
_settings: Final = {"allow_interspersed_args": False}
"""Options after the name belong to COMMAND."""


@click.command(
    context_settings=_settings,
    epilog=examples("meteora lock nightly-backup ./backup.sh --all", "meteora lock --wait 0 deploy make deploy"),
)
@_ttl
@_value
@click.option(
    "--wait",
    "wait_seconds",
    metavar="DURATION",
    type=SecondsRange(min=0),
    help="Time to wait for the lock before failing.",
)
@click.argument("name", type=TEXT)
@_command
@with_async_client
async def lock(
    client: "AsyncClient",
    *,
    name: str,
    command: Sequence[str],
    ttl_seconds: float,
    value: str | None,
    wait_seconds: float | None,
) -> int:
    """Run COMMAND while holding the lock NAME.

    Waits until the lock is free. If the lock is lost or this process dies, COMMAND and its descendants receive SIGTERM
    if time remains, followed shortly by SIGKILL. COMMAND gets a fencing token in METEORA_FENCE, which increases with
    each holder. The exit status is normally that of COMMAND, or 1 if the wait times out or the lock is lost. Options
    must come before NAME.

    COMMAND inherits the caller's terminal, open files and most ignored signals. When it exits, the lock is released,
    and its background jobs keep running.

    If this process receives SIGTERM, SIGHUP, SIGINT or SIGQUIT, or a signal kills COMMAND, COMMAND's processes normally
    receive SIGTERM. The lock is held until they exit; a second signal kills them. Keyboard signals reach foreground
    processes directly, and a COMMAND that handles Ctrl-C keeps the lock. Ctrl-Z also suspends lease renewal, so the
    lock can be lost after half of --ttl.

    Processes that you lack permission to signal, such as under sudo, keep running. If both this process and its
    supervisor receive SIGKILL, only COMMAND itself is killed. A revoked lock can pass to the next holder before the
    processes exit; use METEORA_FENCE to guard against this. These details apply to Linux.
    """
    if not command:
        raise click.UsageError("specify a command to run: meteora lock NAME COMMAND")
    locked = _locked(command)

    async def hold() -> int:
        async with client.lock(
            name, value=value or _own_name(), ttl_seconds=ttl_seconds, wait_seconds=wait_seconds
        ) as held:
            return await locked.run(held)

    return await locked.until_signalled(client, hold())


@click.command(
    context_settings=_settings,
    epilog=examples("meteora elect scheduler ./scheduler --port 80", "meteora elect scheduler"),
)
@_ttl
@_value
@with_output_format
@click.argument("name", type=TEXT)
@_command
@with_async_client
async def elect(client: "AsyncClient", name: str, command: Sequence[str], ttl_seconds: float, value: str | None) -> int:
    """Campaign in the election NAME, and run COMMAND once elected.

    If the leader exits or loses contact, another candidate is elected. Without COMMAND, prints the current leader's
    value; the exit status is 1 if there is no leader. Options must come before NAME.
    """
    if command and command[0].startswith(("-o", "--output")):
        raise click.UsageError("-o must come before NAME: the words after NAME are the command to run.")
    if command:
        locked = _locked(command)
        return await locked.until_signalled(
            client, client.lead(name, locked.run, value=value or _own_name(), ttl_seconds=ttl_seconds)
        )
    leader = await client.leader(name)
    if leader is None:
        raise click.ClickException(f"there is no leader in election {name}")
    write_result(readable(leader.value), value=leader.value)
    return SUCCESS


def _own_name() -> str:
    return f"{socket.gethostname()} {os.getpid()}"


def _locked(command: Sequence[str]) -> "LockedCommand":
    from meteora.cli.locked_command import LockedCommand  # noqa: PLC0415  other commands start faster without it

    return LockedCommand(command)
