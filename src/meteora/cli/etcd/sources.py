"""etcd's flags from its three sources: the command line, the environment, and a YAML file.

As in etcd, a file replaces the other two, and a flag must not be set by both of those. An empty value counts as none.
"""

from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from meteora.cli.config_file import MAX_FILE_BYTES, nearest
from meteora.cli.etcd.flags import CLIENT_TLS, CONFIG_FILE, FLAGS, PEER_TLS, SWITCHES, flag_of_variable
from meteora.errors import ConfigurationError
from meteora.text_files import read_text, without_traces_of_files

HELP: Final = "help"
VERSION: Final = "version"

_TRUTHS: Final = {"true": "true", "t": "true", "1": "true", "false": "false", "f": "false", "0": "false"}
"""Go's words for booleans."""

_SECTIONS: Final = {
    "client-transport-security": "",
    "peer-transport-security": "peer-",
    "socket-options": "socket-",
    "discovery-config": "",
}
"""The sections of a file, with the prefix that makes a flag of each key."""

_OTHER_KEYS: Final = {
    "allowed-cn": "client-cert-allowed-cn",
    "allowed-hostname": "client-cert-allowed-hostname",
    "peer-allowed-cn": "peer-cert-allowed-cn",
    "peer-allowed-hostname": "peer-cert-allowed-hostname",
    "snapshot-catch-up-entries": "snapshot-catchup-entries",
}
"""Keys of a file that differ from their flags."""


class Given(NamedTuple):
    """The flags that a user has set."""

    values: dict[str, str]
    """By flag, without `experimental-`. A switch is `true` or `false`."""
    warnings: list[str]
    file: Path | None = None


def parse_arguments(arguments: Sequence[str]) -> dict[str, str]:
    """Return the values on a command line as Go reads it, with `HELP` or `VERSION`. Raise `ConfigurationError`."""
    values: dict[str, str] = {}
    words = iter(arguments)
    for word in words:
        if not word.startswith("-"):
            raise ConfigurationError(
                f"{word!r} is not a flag: a switch takes its value after =, and there is no gateway or grpc-proxy"
            )
        name, has_value, value = word.removeprefix("-").removeprefix("-").partition("=")
        flag = name.removeprefix("experimental-")
        if flag in {"h", HELP, VERSION}:
            return {VERSION if flag == VERSION else HELP: "true"}
        if flag not in FLAGS:
            raise ConfigurationError(f"etcd has no flag --{name}{nearest(flag, set(FLAGS))}")
        found = value if has_value else "true" if flag in SWITCHES else next(words, None)
        if found is None:
            raise ConfigurationError(f"--{name} needs a value")
        values[flag] = _checked(flag, without_traces_of_files(found), f"--{name}")
    return values


def gather(arguments: Mapping[str, str], environment: Mapping[str, str]) -> Given:
    """Return the flags that count, of those on the command line and all others. Raise `ConfigurationError`."""
    variables = {name.removeprefix("\ufeff"): without_traces_of_files(value) for name, value in environment.items()}
    variables = {name: value for name, value in sorted(variables.items()) if name.startswith("ETCD_") and value}
    flags = {name: flag for name in variables if (flag := flag_of_variable(name))}
    unknown = _listed("etcd has no such variables", [name for name in variables if name not in flags])
    if path := arguments.get(CONFIG_FILE) or variables.get("ETCD_CONFIG_FILE"):
        others = [*(f"--{flag}" for flag in arguments), *flags]
        replaced = [name for name in others if name not in {"--config-file", "ETCD_CONFIG_FILE"}]
        values, warnings, file = _read_file(Path(path))
        return Given(values, [*warnings, *unknown, *_listed(f"ignored, because {path} replaces them", replaced)], file)
    values = {flag: value for flag, value in arguments.items() if value}
    for name, flag in flags.items():
        if flag in arguments:
            raise ConfigurationError(f"{name} and --{flag} are both set: etcd takes only one of them")
        values[flag] = _checked(flag, variables[name], name)
    return Given(values, unknown)


def _listed(warning: str, names: Sequence[str]) -> list[str]:
    return [f"{warning}: {', '.join(names)}"] if names else []


def _checked(flag: str, value: str, name: str) -> str:
    if flag not in SWITCHES:
        return value
    if value.lower() not in _TRUTHS:
        raise ConfigurationError(f"{name} is {value!r}: expected true or false")
    return _TRUTHS[value.lower()]


def _read_file(path: Path) -> Given:
    values: dict[str, str] = {}
    misplaced, unknown = [], []
    for section, key, value in _entries(path):
        name = _SECTIONS.get(section, "") + key.lower().removeprefix("experimental-")
        flag, place = _OTHER_KEYS.get(name, name), f"{path}: {section and section + '.'}{key}"
        if flag not in FLAGS:
            unknown.append(key)
        elif not section and flag in (*CLIENT_TLS, *PEER_TLS):
            misplaced += [flag] if value else []
        elif flag == "watch-progress-notify-interval" and type(value) is int:
            values[flag] = f"{value}ns"  # Go's durations in a file.
        elif text := _text(value, place):
            values[flag] = _checked(flag, text, place)
    # etcd ignores these without a word, and the node would be less secure than its file says.
    if lost := [flag for flag in misplaced if flag not in values]:
        section = "peer" if lost[0] in PEER_TLS else "client"
        raise ConfigurationError(
            f"{path}: {lost[0]} has no effect at the top: it belongs in {section}-transport-security"
        )
    return Given(values, _listed(f"{path} has keys that etcd does not know", unknown), path)


def _entries(path: Path) -> Iterator[tuple[str, str, object]]:
    """Yield the section, key and value of each setting in a file; the section is empty at the top."""
    for key, value in _mapping(_load(path), str(path)).items():
        if key.lower() in _SECTIONS:
            yield from ((key.lower(), *entry) for entry in _mapping(value, f"{path}: {key}").items())
        else:
            yield "", key, value


def _load(path: Path) -> object:
    import yaml  # noqa: PLC0415  no other command should wait for it to load

    try:
        return yaml.safe_load(read_text(path, MAX_FILE_BYTES))
    except yaml.MarkedYAMLError as error:
        line = "" if error.problem_mark is None else f":{error.problem_mark.line + 1}"
        raise ConfigurationError(f"{path}{line}: this is not YAML: {error.problem}") from None
    except (yaml.YAMLError, ValueError, LookupError, AttributeError, RecursionError) as error:
        # Impossible dates, values that don't fit their tags, and deep nesting raise no `YAMLError`.
        raise ConfigurationError(f"{path} is not YAML: {error}") from None


def _mapping(value: object, place: str) -> dict[str, object]:
    if value is not None and not isinstance(value, dict):
        raise ConfigurationError(f"{place} has no settings: expected lines such as `name: value`")
    return {str(key): each for key, each in (value or {}).items()}


def _text(value: object, place: str) -> str:
    """Return a value of a file as a flag would have it."""
    match value:
        case None:
            return ""
        case bool():
            return str(value).lower()
        case float() if value.is_integer():
            return str(int(value))  # Templates write large numbers with an exponent.
        case list() if not any(isinstance(each, list) for each in value):
            return ",".join(_text(each, place) for each in value)
        case list() | dict():
            raise ConfigurationError(f"{place} has settings of its own: expected a value, or a list of values")
    if "\0" in str(value):
        raise ConfigurationError(f"{place} contains a NUL, which no name, address or path may")
    return str(value).strip()
