"""A check for single-dash long options, which etcd accepts. Click would parse `-data-dir=/x` as `-d ata-dir=/x`."""

import re
from collections.abc import Iterable, Sequence
from typing import Final

import click

_OF_ETCD: Final = ("--data-dir", "--debug", "--discovery", "--peer-client-cert-auth", "--pre-vote")
"""Common etcd flags that, with a single dash, would be parsed as -d or -p followed by a value."""

_ONE_DASH: Final = re.compile(r"-([a-z][a-z0-9_-]*)(=|$)")


def reject_one_dash(context: click.Context, arguments: Sequence[str]) -> None:
    """Raise `UsageError` for a single-dash long option of the command or a subcommand.

    Option values and the arguments of `meteora etcd` are not checked.
    """
    command = context.command
    if command.name == "etcd":
        return
    options = {
        name: each for each in command.get_params(context) if isinstance(each, click.Option) for name in each.opts
    }
    words = iter(arguments)
    for word in words:
        if word == "--":
            return
        if word in options:
            for _ in range(0 if options[word].is_flag else options[word].nargs):
                next(words, None)
        elif _is_long(word, [*options, *_OF_ETCD]):
            # The value may be a secret.
            name = word.partition("=")[0]
            raise click.UsageError(
                f"{name}: write a long option with two dashes, or a space after a short one", context
            )
        elif isinstance(command, click.Group) and (inner := command.get_command(context, word)):
            reject_one_dash(click.Context(inner, context, word, **inner.context_settings), list(words))
        elif not word.startswith("-") and not context.allow_interspersed_args:
            return


def _is_long(word: str, known: Iterable[str]) -> bool:
    """Return whether a word looks like a long option, not a short option with a value (`-d/x`, `-ddata`)."""
    found = _ONE_DASH.match(word)
    if found is None:
        return False
    name, has_value = found.groups()
    if has_value:
        # Match on the first letters only, to catch -d=, -dir= and -datadir=.
        return "-" in name or any(f"-{name[:3]}" in each for each in known)
    return f"--{name}" in known
