"""Command discovery: help output grouped by task, and hints for command names from other stores."""

from collections.abc import Iterable, Iterator, Mapping, MutableMapping, Sequence
from importlib import import_module
from typing import Final

import click

from meteora.imports import without_collection

_FOREIGN_COMMANDS: Final = {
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
"""Command names from other tools, such as etcdctl, redis-cli and the shell, keyed by their Meteora equivalent."""

_WHOLE_SENTENCE: Final = 1_000
"""A summary length limit, in characters, high enough that no first sentence is truncated."""


class _LazyCommands(MutableMapping[str, click.Command]):
    """Commands by name. A command's module is imported on lookup."""

    def __init__(self, paths: Iterable[str]) -> None:
        self._commands: dict[str, str | click.Command] = {_name_of(path): path for path in paths}

    def __getitem__(self, name: str) -> click.Command:
        command = self._commands[name]
        return _load(command) if isinstance(command, str) else command

    def __setitem__(self, name: str, command: click.Command) -> None:
        self._commands[name] = command

    def __delitem__(self, name: str) -> None:
        del self._commands[name]

    def __iter__(self) -> Iterator[str]:
        return iter(self._commands)

    def __len__(self) -> int:
        return len(self._commands)


class Menu(click.Group):
    """A command group whose help lists the commands by task."""

    tasks: Mapping[str, Sequence[str]]

    def offer(self, tasks: Mapping[str, Sequence[str]]) -> None:
        """Register all commands in help order. Each is a `module:function` path within this package."""
        self.tasks = tasks
        self.commands = _LazyCommands(path for paths in tasks.values() for path in paths)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:  # noqa: ARG002  as in click
        """Write a section for each task, with all summaries in one column."""
        width = max(map(len, self.commands))
        for title, paths in self.tasks.items():
            commands = [_load(path) for path in paths]
            with formatter.section(title):
                formatter.write_dl([(f"{each.name:{width}}", each.get_short_help_str()) for each in commands])

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Find the command. For another store's command name, raise a `UsageError` that suggests the equivalent."""
        for ours, verbs in _FOREIGN_COMMANDS.items():
            if args[0].lower() in verbs and not ctx.resilient_parsing:
                raise click.UsageError(f"No such command {args[0]!r}. Use `meteora {ours}`.", ctx)
        return super().resolve_command(ctx, args)


def _load(path: str) -> click.Command:
    module, function = path.split(":")
    with without_collection():
        command: click.Command = getattr(import_module(f"meteora.cli.{module}"), function)
    _keep_summary_whole(command)
    return command


def _name_of(path: str) -> str:
    """Return the name of a command: `add-member` for `cluster:add_member`, and `import` for `export:import_`."""
    return path.partition(":")[2].removesuffix("_").replace("_", "-")


def _keep_summary_whole(command: click.Command) -> None:
    """Prevent click from truncating long summaries in command lists."""
    command.short_help = command.get_short_help_str(_WHOLE_SENTENCE)
    if isinstance(command, click.Group):
        for each in command.commands.values():
            _keep_summary_whole(each)
