"""Commands that show and check the settings of a node without starting it."""

import json
import os
import re
from collections.abc import Callable
from typing import Any, Final

import click

from meteora.cli.error_messages import words_of
from meteora.cli.exit_status import SUCCESS, USAGE
from meteora.cli.help_text import examples
from meteora.cli.node_options import (
    node_config,
    warnings_of,
    with_config_option,
    with_node_options,
)
from meteora.cli.node_settings import problems_of
from meteora.cli.origins import config_file, origin, placed
from meteora.cli.output import table, warn, write_line
from meteora.cli.start import start
from meteora.config import ANY_NODE_ID, SETTINGS, NodeConfig
from meteora.errors import ConfigurationError, printable
from meteora.settings import Setting, as_plain, as_toml


@click.group(no_args_is_help=False)
def config() -> None:
    """Show and check the settings of a node."""


@config.command(epilog=examples("meteora config check --config /etc/meteora.toml"))
@with_config_option
@click.pass_context
def check(context: click.Context) -> int:
    """Check the configuration file and environment variables for errors.

    The command does not start a node or check the disk or network. The exit status is 2 if it finds an error. Unknown
    variables only cause a warning, because they may belong to another program.
    """
    for warning in warnings_of(os.environ):
        warn(warning)
    problems = _problems(context)
    for problem in problems:
        click.echo(f"meteora: error: {printable(problem)}", err=True)
    if problems:
        return USAGE
    file = config_file(context)
    write_line(f"{file.path if file else 'The configuration'} is valid.")
    return SUCCESS


@config.command(
    epilog=examples("meteora config show --config /etc/meteora.toml -r 7001", "meteora config show -o toml")
)
@click.option(
    "-o",
    "--output",
    "--format",
    "form",
    type=click.Choice(["text", "json", "toml"]),
    default="text",
    show_default=True,
    help="Output format. TOML output can be used with --config.",
)
@with_node_options
@click.pass_context
def show(context: click.Context, /, form: str, **_options: Any) -> int:
    """Print the settings that `meteora start` would use, and the source of each.

    Accepts the same options as `meteora start`.
    """
    click.echo(_FORMATS[form](context, node_config(context)))
    return SUCCESS


def _problems(context: click.Context) -> list[str]:
    """Return the errors in the settings from the environment and from the file loaded in `context`."""
    file = config_file(context)
    problems = list(file.problems if file else ())
    started = click.Context(start, parent=context, info_name="start", default_map=context.default_map)
    for option in start.params:
        if option.is_eager:
            # `context` has already read the file given by --config or METEORA_CONFIG.
            continue
        try:
            option.handle_parse_result(started, {}, [])
        except click.UsageError as error:
            error.ctx = started
            problems.append(words_of(error))
    values = {setting.field: started.params[setting.field] for setting in SETTINGS if setting.field in started.params}
    refused = {setting.key for setting in SETTINGS if setting.field not in values} | set(file.refused if file else ())
    return problems + [
        placed(started, problem)
        for problem in problems_of(NodeConfig(**values))
        # A rejected value falls back to its default, which may cause spurious conflicts with other settings.
        if not any(re.search(rf"--{key}(?![\w-])", problem) for key in refused)
    ]


def _value(config: NodeConfig, setting: Setting) -> Any:
    """Return the value of a setting, or None for a node id that the cluster assigns."""
    return None if (setting.field, config.node_id) == ("node_id", ANY_NODE_ID) else getattr(config, setting.field)


def _as_text(context: click.Context, config: NodeConfig) -> str:
    rows = [("SETTING", "VALUE", "FROM")]
    rows += [(each.key, _format_value(_value(config, each)), origin(context, each)) for each in SETTINGS]
    return table(rows)


def _format_value(value: Any) -> str:
    if value is None or value == ():
        return "-"
    plain = as_plain(value)
    return ", ".join(plain) if isinstance(plain, list) else plain if isinstance(plain, str) else json.dumps(plain)


def _as_json(context: click.Context, config: NodeConfig) -> str:
    report = {}
    for setting in SETTINGS:
        value = as_plain(_value(config, setting))
        report[setting.key] = {"value": value, "from": origin(context, setting)}
    return json.dumps(report, indent=2)


def _as_toml(context: click.Context, config: NodeConfig) -> str:
    """Return the settings as a TOML file for --config."""
    return "\n".join(_toml_line(setting, _value(config, setting), origin(context, setting)) for setting in SETTINGS)


def _toml_line(setting: Setting, value: Any, origin: str) -> str:
    comment = "" if origin == "default" else f"  # {printable(origin)}"
    if value is None:
        return f"# {setting.key} is not set"
    try:
        text = as_toml(value)
        text.encode()
    except UnicodeEncodeError:
        raise ConfigurationError(f"{setting.key} can't be written as TOML: it is not UTF-8") from None
    escaped = "".join(each if each.isprintable() else rf"\U{ord(each):08x}" for each in text)
    return f"{setting.key} = {escaped}{comment}"


_FORMATS: Final[dict[str, Callable[[click.Context, NodeConfig], str]]] = {
    "text": _as_text,
    "json": _as_json,
    "toml": _as_toml,
}
