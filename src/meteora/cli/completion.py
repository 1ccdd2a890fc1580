"""The command that sets up shell completion."""

import click
from click.shell_completion import get_completion_class

from meteora.cli.exit_status import SUCCESS
from meteora.cli.help_text import examples

_COMPLETE_VARIABLE = "_METEORA_COMPLETE"
"""Environment variable that a shell sets to request completions. Click derives it from the program name."""


@click.command(
    epilog=examples(
        'eval "$(meteora completion bash)"                                  in ~/.bashrc',
        'eval "$(meteora completion zsh)"                                   in ~/.zshrc, after compinit',
        "meteora completion fish > ~/.config/fish/completions/meteora.fish  once",
    )
)
@click.argument("shell", type=click.Choice(["bash", "zsh", "fish"]))
@click.pass_context
def completion(context: click.Context, shell: str) -> int:
    """Print the tab completion script for SHELL."""
    complete = get_completion_class(shell)
    if complete is None:
        raise click.UsageError(f"click does not support {shell}", context)
    click.echo(complete(context.find_root().command, {}, "meteora", _COMPLETE_VARIABLE).source())
    return SUCCESS
