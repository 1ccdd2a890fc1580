"""The `meteora` command.

Each group of commands has a module: `start` and `etcd` run a node. `kv`, `watch`, `transactions`, `locks` and `leases`
work with keys. `cluster` manages members, and `users` manages users and roles. `disk` verifies, recovers or downgrades
a stopped node. `backup` takes and restores backups, and `archive` keeps a continuous backup. `export` writes and reads
keys as JSON Lines, and `etcd_snapshot` writes snapshots for etcd. `inspection` shows space usage and client activity.
`history` lists and undoes changes. `check_etcd` finds migration blockers. `configuration` shows a node's settings,
`completion` sets up shell completion, and `menu` lays out the help.

`run` reports a click error or a `MeteoraError` as one line on stderr that begins with `meteora: error:`. See
`exit_status` for the exit statuses. Command modules are loaded on demand, and they defer slow imports until needed.
"""

import sys
from collections.abc import Sequence
from importlib.util import find_spec
from pathlib import Path
from typing import NoReturn

import click

from meteora import __version__
from meteora.cli.error_messages import with_options, words_of
from meteora.cli.exit_status import FAILED, INTERRUPTED, SUCCESS, USAGE, exit_status_of
from meteora.cli.help_text import examples, listing
from meteora.cli.menu import Menu
from meteora.cli.one_dash import reject_one_dash
from meteora.errors import MeteoraError, lacking_module, printable
from meteora.observability.logs import set_default_prefix
from meteora.observability.standard_streams import occupy_standard_descriptors

__all__ = ["commands", "main", "run"]


_BUILD = "compiled" if find_spec("meteora.compiled__mypyc") else "pure Python"
"""Build type for --version. Only wheels compiled by `tools/compile_modules.py` contain the mypyc library."""

_NODE_MODULES = frozenset({"rocksdict", "uvloop", "fcntl", "resource"})
"""Modules that are needed to run a node or open its data, and that some Python installations lack."""

_EXAMPLES = examples(
    "meteora start                 run a single node",
    "meteora put greeting hello    set a key",
    "meteora get greeting          print its value",
    "meteora ls                    list the keys",
    "meteora status                show the members and the leader",
)

_EXIT_STATUS = listing(
    "Exit status",
    "0  success",
    "1  no such key or member, the request was rejected, the node could not start, or its data is corrupt",
    "2  the command line or the configuration is invalid",
    "3  no node served the request in time, or the outcome of a write is unknown",
)


@click.group(
    cls=Menu,
    context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 100},
    epilog=f"{_EXAMPLES}\n\n{_EXIT_STATUS}",
    invoke_without_command=True,
)
@click.version_option(__version__, message=f"%(prog)s %(version)s ({_BUILD})")
@click.pass_context
def commands(context: click.Context) -> None:
    """A distributed key-value store."""
    if context.invoked_subcommand is None:
        click.echo(context.get_help())


commands.offer(
    {
        "Run a node": ("start:start", "etcd.command:etcd", "configuration:config"),
        "Read and write keys": ("kv:put", "kv:get", "kv:ls", "kv:delete", "watch:watch", "transactions:txn"),
        "View and undo changes": ("history:history", "history:undo", "transactions:compact"),
        "Coordinate programs": ("locks:lock", "locks:elect", "leases:lease"),
        "Inspect the cluster": ("cluster:status", "inspection:du", "inspection:top"),
        "Manage members": ("cluster:add_member", "cluster:leave", "cluster:transfer"),
        "Manage access": ("users:auth", "users:user", "users:role"),
        "Back up and move data": (
            "backup:backup",
            "archive:archive",
            "backup:restore",
            "check_etcd:check_etcd",
            "etcd_snapshot:etcd_snapshot",
            "export:export",
            "export:import_",
        ),
        "Check and repair a stopped node": ("disk:verify", "disk:recover", "disk:downgrade"),
        "Set up the shell": ("completion:completion",),
    }
)


def main() -> NoReturn:
    """Run the command line of this process, and exit with its status. A link named etcd runs `meteora etcd`."""
    occupy_standard_descriptors()
    set_default_prefix("meteora: warning:")
    program, *arguments = sys.argv
    if Path(program).name == "etcd":
        from meteora.cli.etcd.process_name import show_as_etcd  # noqa: PLC0415  only this case needs ctypes

        show_as_etcd(arguments)
        arguments = ["etcd", *arguments]
    sys.exit(run(arguments))


def run(arguments: Sequence[str]) -> int:
    """Run one command line. Return the exit status."""
    try:
        reject_one_dash(click.Context(commands, info_name="meteora", **commands.context_settings), arguments)
        result = commands.main(list(arguments), prog_name="meteora", standalone_mode=False)
    except click.UsageError as error:
        where = error.ctx.command_path if error.ctx else "meteora"
        _report(f"{words_of(error)} (see `{where} --help`)")
        return USAGE
    except click.ClickException as error:
        _report(error.format_message())
        return FAILED
    except (click.Abort, KeyboardInterrupt):
        return INTERRUPTED
    except MeteoraError as error:
        _report(with_options(str(error)))
        return exit_status_of(error)
    except ModuleNotFoundError as error:
        if error.name not in _NODE_MODULES:
            raise
        _report(lacking_module(error.name))
        return FAILED
    return result if isinstance(result, int) else SUCCESS


def _report(message: str) -> None:
    """Write an error to stderr, collapsed into a single line."""
    line = " ".join(filter(None, map(str.strip, message.split("\n"))))
    click.echo(f"meteora: error: {printable(line)}", err=True)
