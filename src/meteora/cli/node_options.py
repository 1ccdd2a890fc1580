"""Node options, generated from the settings that `NodeConfig` declares.

Precedence, highest first: the option, its environment variable, the file given by --config or METEORA_CONFIG, and the
default.
"""

import os
import re
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Any, Final, TypeVar

import click
from click.core import ParameterSource

from meteora.cli.config_file import nearest, read_config_file
from meteora.cli.etcd.flags import flag_of_variable
from meteora.cli.node_settings import checked
from meteora.cli.origins import config_file, placed, remember_file
from meteora.cli.parameters import EnvironmentOption
from meteora.cli.setting_types import type_of
from meteora.config import ANY_NODE_ID, SETTINGS, NodeConfig
from meteora.errors import ConfigurationError
from meteora.settings import Choice, Count, Directory, File, Flag, Kind, Names, Seconds, Setting, Text, WholeNumber

_Function = TypeVar("_Function", bound=Callable[..., Any])

CONFIG_VARIABLE: Final = "METEORA_CONFIG"

_SERVICE_PORT: Final = re.compile(r"(tcp|udp|sctp)://\S+:\d+")
"""Format of the URLs in Kubernetes service link variables."""


class _NodeOption(EnvironmentOption):
    """An option that ignores its variable if Kubernetes has set it."""

    def resolve_envvar_value(self, ctx: click.Context) -> str | None:
        value = super().resolve_envvar_value(ctx)
        return None if is_service_link(str(self.envvar), os.environ) else value


def is_service_link(variable: str, environment: Mapping[str, str]) -> bool:
    """Return whether `variable` is a Kubernetes service link with a URL as its value, such as `tcp://10.0.0.1:7000`.

    For a service `meteora-raft`, pods in its namespace get METEORA_RAFT_SERVICE_HOST, METEORA_RAFT_PORT and others. A
    URL is not a valid port number, so a valid port setting is never ignored.
    """
    service, is_port, _ = variable.rpartition("_PORT")
    return bool(
        is_port and f"{service}_SERVICE_HOST" in environment and _SERVICE_PORT.fullmatch(environment.get(variable, ""))
    )


def with_node_options(command: _Function) -> _Function:
    """Add --config and an option for each node setting to `command`."""
    for setting in reversed(SETTINGS):
        command = _option(setting)(command)
    return with_config_option(command)


def with_options_of(*fields: str) -> Callable[[_Function], _Function]:
    """Return a decorator that adds options for only the given node settings."""

    def with_them(command: _Function) -> _Function:
        for setting in reversed(SETTINGS):
            if setting.field in fields:
                command = _option(setting)(command)
        return command

    return with_them


def with_config_option(command: _Function) -> _Function:
    """Add --config to `command`. Values in the file override the defaults."""
    return click.option(
        "--config",
        cls=EnvironmentOption,
        metavar="FILE",
        type=click.Path(path_type=Path, exists=True, dir_okay=False),
        envvar=CONFIG_VARIABLE,
        is_eager=True,
        expose_value=False,
        callback=_load_config_file,
        help="TOML file with any of these settings; options and variables override it.",
    )(command)


def node_config(context: click.Context, *, has_etcd_flags: bool = False) -> NodeConfig:
    """Return the node's settings, merged from all sources. Raise `ConfigurationError` if they are invalid."""
    file = config_file(context)
    if file is not None and file.problems:
        more = len(file.problems) - 1
        hint = f"; `meteora config check --config {file.path}` lists {more} more" if more else ""
        raise ConfigurationError(file.problems[0] + hint)
    values = {setting.field: context.params[setting.field] for setting in SETTINGS}
    if values["name"] and context.get_parameter_source("node_id") is ParameterSource.DEFAULT:
        values["node_id"] = ANY_NODE_ID
    try:
        return checked(NodeConfig(**values, has_etcd_flags=has_etcd_flags))
    except ConfigurationError as error:
        raise ConfigurationError(placed(context, str(error))) from None


def _load_config_file(context: click.Context, _parameter: click.Parameter, path: Path | None) -> None:
    if path is not None:
        remember_file(context, read_config_file(path))


def _option(setting: Setting) -> Callable[[_Function], _Function]:
    default_meaning = setting.default_meaning and f"  [default: {setting.default_meaning}]"
    return click.option(
        *setting.options,
        setting.field,
        cls=_NodeOption,
        metavar=metavar(setting.kind),
        type=type_of(setting.kind),
        is_flag=isinstance(setting.kind, Flag),
        envvar=setting.variable,
        default=setting.default,
        show_default=setting.default not in (None, False, ()),
        help=setting.meaning + default_meaning,
    )


def metavar(kind: Kind) -> str | None:
    """Return the value placeholder for help texts, or None for a flag or a choice."""
    match kind:
        case Text(word) | WholeNumber(word) | Names(word):
            return word
        case Flag() | Choice():
            return None
        case Count():
            return "COUNT"
        case Seconds():
            return "DURATION"
        case File():
            return "FILE"
        case Directory():
            return "DIRECTORY"


_CLIENT_VARIABLES: Final = {
    f"METEORA_{name}"
    for name in ("ENDPOINTS", "PREFER", "CACERT", "CERT", "KEY", "SERVER_NAME", "USER", "PASSWORD", "PASSWORD_FILE")
}
"""Variables that configure clients."""

_BUILD_VARIABLE: Final = "METEORA_COMPILE"
"""Variable that controls whether modules are compiled during installation."""

_SERVICE_VARIABLE: Final = re.compile(
    r"METEORA(_\w+)?_(SERVICE_HOST|SERVICE_PORT(_\w+)?|PORT_\d+_(TCP|UDP|SCTP)(_(PROTO|PORT|ADDR))?)"
)
"""Variables that Kubernetes sets in a namespace with a service whose name begins with `meteora`."""


def warnings_of(environment: Mapping[str, str]) -> Iterator[str]:
    """Yield warnings about variables that have no effect. These are not errors, as other programs may use them."""
    known = {setting.variable for setting in SETTINGS} | _CLIENT_VARIABLES | {CONFIG_VARIABLE, _BUILD_VARIABLE}
    if of_etcd := [name for name, value in sorted(environment.items()) if value and flag_of_variable(name)]:
        yield f"only `meteora etcd` reads etcd's variables, so these have no effect: {', '.join(of_etcd)}"
    for name in sorted(environment):
        if name.startswith("\ufeffMETEORA_"):
            yield f"{name[1:]} is not set: its name begins with a byte order mark, probably from an environment file"
        if is_service_link(name, environment):
            if name in known:
                yield f"{name} is ignored: Kubernetes has set it, for a service of that name"
        elif name.startswith("METEORA_") and name not in known and not _SERVICE_VARIABLE.fullmatch(name):
            yield f"{name} is set, but unknown{nearest(name, known)}"
