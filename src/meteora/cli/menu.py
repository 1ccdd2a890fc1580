"""How a user finds a command: a help that groups the commands by task, and hints for the verbs of other stores."""

from collections.abc import Mapping, Sequence
from typing import Final

import click

_FAMILIAR: Final = {
    "put": ("set", "write", "create", "add", "update", "insert"),
    "put --ttl": ("setex", "expire"),
    "get": ("read", "cat", "show"),
    "ls": ("list", "keys", "scan", "dir", "range"),
    "delete": ("rm", "del", "remove", "unlink"),
    "watch": ("subscribe", "tail", "monitor"),
    "history": ("log",),
    "undo": ("revert", "rollback"),
    "compact": ("compaction",),
    "start": ("serve", "server", "run", "agent"),
    "status": ("info", "ping", "health", "endpoint", "member", "members"),
    "transfer": ("move-leader",),
    "backup": ("snapshot", "save"),
    "export": ("dump",),
    "--version": ("version",),
    "--help": ("help",),
}
"""Verbs of etcdctl, redis-cli, consul, ZooKeeper and the shell, by the words that do their job here."""

_WHOLE_SENTENCE: Final = 1_000
"""More characters than the first sentence of any help has."""


class Menu(click.Group):
    """Commands under the titles of their tasks."""

    tasks: Mapping[str, Sequence[click.Command]]

    def offer(self, tasks: Mapping[str, Sequence[click.Command]]) -> None:
        """Add all commands, in the order of the help."""
        self.tasks = tasks
        for commands in tasks.values():
            for command in commands:
                _keep_summary_whole(command)
                self.add_command(command)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:  # noqa: ARG002  as in click
        """Write a section for each task, with all summaries in one column."""
        width = max(map(len, self.commands))
        for title, commands in self.tasks.items():
            with formatter.section(title):
                formatter.write_dl([(f"{each.name:{width}}", each.get_short_help_str()) for each in commands])

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Find the command. For the verb of another store, raise a `UsageError` that names ours."""
        for ours, verbs in _FAMILIAR.items():
            if args[0].lower() in verbs and not ctx.resilient_parsing:
                raise click.UsageError(f"No such command {args[0]!r}. Use `meteora {ours}`.", ctx)
        return super().resolve_command(ctx, args)


def _keep_summary_whole(command: click.Command) -> None:
    """Let a list of commands wrap a long first sentence. Click would cut it."""
    command.short_help = command.get_short_help_str(_WHOLE_SENTENCE)
    if isinstance(command, click.Group):
        for each in command.commands.values():
            _keep_summary_whole(each)
