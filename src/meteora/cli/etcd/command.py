"""The command that runs a node with etcd's flags."""

import os
from collections.abc import Iterable, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Final

import click
from click.core import ParameterSource

from meteora import __version__
from meteora.cli.error_messages import words_of
from meteora.cli.etcd.flags import (
    AS_GIVEN,
    CONFIG_FILE,
    CONVERTED,
    DISCOVERY,
    IGNORED,
    REFUSED,
    TOKEN,
    WAL_DIRECTORY,
    WITHOUT_SETTING,
)
from meteora.cli.etcd.sources import HELP, VERSION, gather, parse_arguments
from meteora.cli.etcd.translation import (
    Translation,
    log_files,
    migration_blockers,
    peer_source_host,
    translate,
    with_etcd_flag_names,
)
from meteora.cli.exit_status import SUCCESS
from meteora.cli.help_text import examples, listing
from meteora.cli.node_options import node_config, warnings_of
from meteora.cli.start import serve, start
from meteora.config import SETTINGS, NodeConfig
from meteora.errors import ConfigurationError

_IMAGE_DIRECTORY: Final = Path("/var/lib/etcd")
"""The working directory of etcd's container image, which differs from that of Meteora's image."""


def _flags(title: str, flags: Iterable[str]) -> str:
    return listing(title, *(f"--{flag}" for flag in sorted(flags)))


@click.command(
    context_settings={"ignore_unknown_options": True},
    options_metavar="",
    epilog=examples(
        "meteora etcd",
        "meteora etcd --name a --listen-client-urls http://10.0.0.1:2379,http://127.0.0.1:2379",
        "meteora etcd --config-file /etc/etcd/etcd.conf.yml",
        "ETCD_NAME=a ETCD_DATA_DIR=/var/lib/etcd meteora etcd",
    ),
    add_help_option=False,
)
@click.argument("flags", nargs=-1, type=click.UNPROCESSED)
@click.pass_context
def etcd(context: click.Context, flags: tuple[str, ...]) -> int:
    """Run a Meteora node with etcd's flags.

    Reads the flags, ETCD_ variables and YAML --config-file of etcd 3.4 to 3.7, and follows etcd's main defaults. Some
    flags are ignored or refused. METEORA_ variables apply to settings that are left unset. A link to meteora that is
    named etcd also runs this command.
    """
    arguments = parse_arguments(flags)
    if HELP in arguments:
        honoured = _flags("Honoured", {CONFIG_FILE, VERSION, *WITHOUT_SETTING, *AS_GIVEN, *CONVERTED})
        click.echo(
            "\n\n".join((context.get_help(), honoured, _flags("Ignored", IGNORED), _refusals())).replace("\b\n", "")
        )
    elif VERSION in arguments:
        from meteora.server.services.etcd.version import VERSION as API_VERSION  # noqa: PLC0415  slow import

        click.echo(f"etcd Version: {API_VERSION}\nThis is Meteora {__version__}, which speaks the API of that release.")
    else:
        serve(*configured(arguments))
    return SUCCESS


def _refusals() -> str:
    return listing("Refused", *(f"--{flag}: {refusal.reason}" for flag, refusal in sorted(REFUSED.items())))


def configured(arguments: Mapping[str, str]) -> tuple[NodeConfig, list[str]]:
    """Return the settings for a parsed command line and this process's environment, and the warnings to log.

    Raise `ConfigurationError` if a flag, a variable or the configuration file is invalid.
    """
    given = gather(arguments, os.environ)
    try:
        translation = translate(given.values)
        config = _node_config(translation)
        _ensure_no_discovery(given.values, config)
    except (ConfigurationError, click.UsageError) as error:
        message = with_etcd_flag_names(words_of(error) if isinstance(error, click.UsageError) else str(error))
        raise ConfigurationError(f"{given.file}: {message}" if given.file else message) from None
    others = {name: value for name, value in os.environ.items() if "METEORA_" in name}
    if token := given.values.get(TOKEN):
        config = replace(config, cluster_token=token)
    if log_directory := given.values.get(WAL_DIRECTORY):
        config = replace(config, etcd_log_directory=Path(log_directory))
    default = Path(translation.defaults["data-directory"])
    if "data-dir" not in given.values and config.data_directory != default:
        config = replace(config, etcd_default_directories=(default, _IMAGE_DIRECTORY / default))
    config = replace(config, log_files=log_files(given.values), peer_source_host=peer_source_host(given.values))
    blockers = migration_blockers(given.values, os.environ)
    return config, [*blockers, *given.warnings, *translation.warnings, *warnings_of(others)]


def _ensure_no_discovery(flags: Mapping[str, str], config: NodeConfig) -> None:
    """Raise `ConfigurationError` if etcd would discover its cluster now, because the member has no data."""
    signs = ("identity", "member/store/identity", "member/snap", "member/wal")
    has_data = any(os.path.exists(config.data_directory / name) for name in signs)  # noqa: PTH110  never raises
    for flag in DISCOVERY:
        if flag in flags and not has_data:
            raise ConfigurationError(
                f"--{flag} can't start a new member: discovery is not supported, so list the members in "
                "--initial-cluster"
            )


def _node_config(translation: Translation) -> NodeConfig:
    """Build the node's configuration by applying the translated options to `meteora start`."""
    context = start.make_context("start", [])
    options = {option.name: option for option in start.params}
    for setting in SETTINGS:
        is_default = context.get_parameter_source(setting.field) is ParameterSource.DEFAULT
        text = translation.given.get(setting.key, translation.defaults.get(setting.key) if is_default else None)
        if text is not None:
            context.set_parameter_source(setting.field, ParameterSource.COMMANDLINE)
            context.params[setting.field] = _converted(context, options[setting.field], text)
    return node_config(context, has_etcd_flags=True)


def _converted(context: click.Context, option: click.Parameter, text: str) -> object:
    try:
        return option.type_cast_value(context, text)
    except click.BadParameter as error:
        raise ConfigurationError(f"{option.opts[-1]}: {error.message}") from None
