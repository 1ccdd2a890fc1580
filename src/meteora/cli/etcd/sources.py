"""etcd's flags from its three sources: the command line, the environment, and a YAML file.

As in etcd, a file replaces the other two sources. Without a file, a flag must not be set both on the command line and
in the environment. Most flags are treated as unset if their value is empty.
"""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from meteora.cli.config_file import nearest
from meteora.cli.etcd.file_keys import Entry, entries
from meteora.cli.etcd.flags import CONFIG_FILE, FEATURE_GATES, FLAGS, OBSOLETE, SWITCHES, flag_named, flag_of_variable
from meteora.errors import ConfigurationError
from meteora.text_files import strip_bom_and_newline

HELP: Final = "help"
VERSION: Final = "version"

TRUTHS: Final = {"true": "true", "t": "true", "1": "true", "false": "false", "f": "false", "0": "false"}
"""Boolean spellings that Go accepts, in lower case."""


class Given(NamedTuple):
    """The flags that a user has set."""

    values: dict[str, str]
    """Values keyed by flag name, without `experimental-`. Flags in `SWITCHES` are `true` or `false`."""
    warnings: list[str]
    file: Path | None = None


def parse_arguments(arguments: Sequence[str]) -> dict[str, str]:
    """Parse a command line like Go's flag package. Raise `ConfigurationError` if it is invalid.

    If `HELP` or `VERSION` is given, return only that flag.
    """
    values: dict[str, str] = {}
    words = iter(arguments)
    for word in words:
        if not word.startswith("-"):
            raise ConfigurationError(
                f"{word!r} is not a flag: write booleans as --flag=value; the gateway and grpc-proxy subcommands are "
                "not supported"
            )
        name, has_value, value = word.removeprefix("-").removeprefix("-").partition("=")
        if name in {"h", HELP, VERSION}:
            return {VERSION if name == VERSION else HELP: "true"}
        if (flag := flag_named(name)) is None:
            proposal = nearest(name.removeprefix("experimental-"), set(FLAGS))
            raise ConfigurationError(f"etcd has no flag --{name}{proposal}")
        found = value if has_value else "true" if flag in SWITCHES or flag in OBSOLETE else next(words, None)
        if found is None:
            raise ConfigurationError(f"--{name} needs a value")
        if flag == FEATURE_GATES and flag in values:
            found = f"{values[flag]},{found}"
        values[flag] = _checked(flag, strip_bom_and_newline(found), f"--{name}")
    return values


def gather(arguments: Mapping[str, str], environment: Mapping[str, str]) -> Given:
    """Return the effective flags from all three sources. Raise `ConfigurationError` if they are invalid."""
    variables = {name.removeprefix("\ufeff"): strip_bom_and_newline(value) for name, value in environment.items()}
    variables = {name: value for name, value in sorted(variables.items()) if name.startswith("ETCD_") and value}
    flags = {name: flag for name in variables if (flag := flag_of_variable(name))}
    unknown = _listed("unrecognized etcd environment variables", [name for name in variables if name not in flags])
    if path := arguments.get(CONFIG_FILE) or variables.get("ETCD_CONFIG_FILE"):
        others = [*(f"--{flag}" for flag in arguments), *flags]
        replaced = [name for name in others if name not in {"--config-file", "ETCD_CONFIG_FILE"}]
        values, warnings, file = _read_file(Path(path))
        return Given(values, [*warnings, *unknown, *_listed(f"ignored, because {path} replaces them", replaced)], file)
    values = _set(arguments)
    for name, flag in flags.items():
        if flag in arguments:
            raise ConfigurationError(f"{name} and --{flag} are both set: etcd allows only one of them")
        values[flag] = _checked(flag, variables[name], name)
    return Given(values, unknown)


def _listed(warning: str, names: Sequence[str]) -> list[str]:
    return [f"{warning}: {', '.join(names)}"] if names else []


def _checked(flag: str, value: str, name: str) -> str:
    if flag not in SWITCHES:
        return value
    if value.lower() not in TRUTHS:
        raise ConfigurationError(f"{name} is {value!r}: expected true or false")
    return TRUTHS[value.lower()]


def _set(values: Mapping[str, str]) -> dict[str, str]:
    """Return the non-empty flags. Raise `ConfigurationError` for an empty --auth-token."""
    if values.get("auth-token") == "":
        raise ConfigurationError("an empty --auth-token, which turns logins off, is not supported: leave the flag out")
    return {flag: value for flag, value in values.items() if value}


def _read_file(path: Path) -> Given:
    from meteora.cli.etcd.yaml_file import documents_in  # noqa: PLC0415  slow import

    document, *others = documents_in(path)
    try:
        found = list(entries(document))
        values = _values(found)
    except ConfigurationError as error:
        raise ConfigurationError(f"{path}: {error}") from None
    unknown = [entry.name for entry in found if entry.flag is None and not entry.place]
    warnings = _listed(f"{path} has unrecognized keys", unknown)
    if any(others):
        warnings.append(f"{path} has several documents: as in etcd, only the first one is used")
    return Given(values, warnings, path)


def _values(found: Sequence[Entry]) -> dict[str, str]:
    values: dict[str, str] = {}
    for name, value, flag, place in found:
        if flag is None or place or value is None:
            continue
        is_duration = flag == "watch-progress-notify-interval" and type(value) in {int, float}
        text = f"{value:.0f}ns" if is_duration else _text(value, name, is_exact="-allowed-" in flag)
        text = text and _checked(flag, text, name)
        if values.setdefault(flag, text) != text:
            raise ConfigurationError(f"{name} is set twice, in different spellings: remove one")
    for name, value, flag, place in found:
        # etcd silently ignores a misplaced key, which would leave the node less secure than the user intended.
        if place and value and values.get(flag or "", "") in {"", "false"}:
            raise ConfigurationError(f"{name} has no effect there: it belongs in {place}")
    return _set(values)


def _text(value: object, place: str, *, is_exact: bool = False) -> str:
    """Convert a YAML value to flag syntax. With `is_exact`, keep whitespace and reject ambiguous list items."""
    match value:
        case None:
            return ""
        case bool():
            return str(value).lower()
        case float() if value.is_integer():
            return str(int(value))  # Templates write large numbers with an exponent.
        case list() if not any(isinstance(each, list) for each in value):
            items = [_text(each, place, is_exact=is_exact) for each in value]
            if is_exact and any(not item or "," in item for item in items):
                raise ConfigurationError(f"{place} lists an empty name, or one with a comma: correct or remove it")
            return ",".join(items)
        case list() | dict():
            raise ConfigurationError(f"{place} has nested settings: expected a value, or a list of values")
    if "\0" in str(value):
        raise ConfigurationError(f"{place} contains a NUL character, which is not allowed")
    return str(value) if is_exact else str(value).strip()
