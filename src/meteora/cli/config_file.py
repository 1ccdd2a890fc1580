"""A node's TOML configuration file. Keys are long option names (`raft-port = 7001`), and there are no tables.

Errors for unknown keys and invalid values include the file and a line number. TOML types are enforced, so a port can't
be a string.
"""

import re
import tomllib
from collections.abc import Mapping
from dataclasses import dataclass
from difflib import get_close_matches
from pathlib import Path
from typing import Any, Final

import click

from meteora.cli.setting_types import type_of
from meteora.config import SETTINGS
from meteora.errors import ConfigurationError
from meteora.settings import (
    Choice,
    Count,
    Directory,
    File,
    Flag,
    Kind,
    Names,
    Seconds,
    Setting,
    Size,
    Text,
    WholeNumber,
)
from meteora.text_files import read_text

_BY_KEY: Final = {setting.key: setting for setting in SETTINGS}

_TYPE_WORDS: Final = {
    bool: "a boolean",
    int: "a number",
    float: "a float",
    str: "a string",
    list: "an array",
}

MAX_FILE_BYTES: Final = 64 * 1024
"""Maximum size of a configuration file. Anything larger is probably a device or a log."""


@dataclass(frozen=True, slots=True)
class FileValue:
    """A setting's value, and the line that it begins on."""

    value: Any
    line: int


@dataclass(frozen=True, slots=True)
class ConfigFile:
    """The content of a settings file."""

    path: Path
    values: Mapping[str, FileValue]
    """Values keyed by `NodeConfig` field name."""
    problems: tuple[str, ...]
    """Error messages, in line order."""
    refused: tuple[str, ...]
    """Keys that are unknown or have invalid values."""


def read_config_file(path: Path) -> ConfigFile:
    """Read a configuration file, and collect an error for each unknown key or invalid value.

    Raise `ConfigurationError` if the file can't be read, or is not TOML.
    """
    text = read_text(path, MAX_FILE_BYTES)
    try:
        keys = tomllib.loads(text)
    except tomllib.TOMLDecodeError as error:
        raise ConfigurationError(_syntax_error(path, text, str(error))) from None
    except (ValueError, RecursionError) as error:
        # Huge numbers and deeply nested arrays raise these errors instead of `TOMLDecodeError`.
        raise ConfigurationError(f"{path} can't be read: {error}") from None
    lines = {key: _line_of(key, text) for key in keys}
    values: dict[str, FileValue] = {}
    problems: list[str] = []
    refused: list[str] = []
    for key, value in sorted(keys.items(), key=lambda item: lines[item[0]]):
        try:
            setting = _setting(key, value)
            values[setting.field] = FileValue(_converted(setting, value), lines[key])
        except ConfigurationError as error:
            problems.append(f"{path}:{lines[key]}: {error}")
            refused.append(key)
    return ConfigFile(path, values, tuple(problems), tuple(refused))


def nearest(name: str, names: Mapping[str, object] | set[str]) -> str:
    """Return `: did you mean "x"?` if one of `names` is similar to `name`, otherwise an empty string."""
    found = get_close_matches(name, names, n=1)
    return f': did you mean "{found[0]}"?' if found else ""


def _syntax_error(path: Path, text: str, message: str) -> str:
    """Format a syntax error with its line number. Before Python 3.14, tomllib has the line only in its message."""
    place = re.search(r" \(at (?:line (\d+), column \d+|end of document)\)$", message)
    line = place[1] if place and place[1] else text.rstrip("\n").count("\n") + 1
    reason = message[: place.start()] if place else message
    return f"{path}:{line}: invalid TOML: {reason}"


def _line_of(key: str, text: str) -> int:
    """Return the number of the first line that appears to define a key or table, or 1 if there is none."""
    found = re.search(rf"""^[ \t]*\[*[ \t]*["']?{re.escape(key)}["']?[ \t]*[=.\]]""", text, re.MULTILINE)
    return 1 if found is None else text.count("\n", 0, found.start()) + 1


def _setting(key: str, value: object) -> Setting:
    if key in _BY_KEY:
        return _BY_KEY[key]
    if isinstance(value, dict) or (isinstance(value, list) and value and isinstance(value[0], dict)):
        raise ConfigurationError(f'there is no table "{key}": put the settings above all tables')
    # Normalize names written like environment variables, to find a suggestion.
    plain = key.lower().replace("_", "-").removeprefix("meteora-")
    raise ConfigurationError(f'there is no setting "{key}"{nearest(plain, _BY_KEY)}')


def _converted(setting: Setting, value: object) -> Any:
    types = _toml_types(setting.kind)
    # In Python, a bool is an int; in TOML, it is not.
    if type(value) not in types:
        raise ConfigurationError(f"{setting.key} is {_described(value)}: expected {_expected(setting.kind)}")
    if isinstance(value, list) and not all(isinstance(each, str) for each in value):
        raise ConfigurationError(f"{setting.key} has items that are not strings: expected {_expected(setting.kind)}")
    if isinstance(value, str) and "\0" in value:
        raise ConfigurationError(f"{setting.key} contains a NUL character, which is not allowed")
    try:
        return _type(setting).convert(tuple(value) if isinstance(value, list) else value, None, None)
    except click.BadParameter as error:
        raise ConfigurationError(f"{setting.key}: {error.message.removesuffix('.')}") from None


def _type(setting: Setting) -> "click.ParamType[Any]":
    return click.types.convert_type(type_of(setting.kind))


def _toml_types(kind: Kind) -> tuple[type, ...]:
    match kind:
        case Flag():
            return (bool,)
        case Text() | Choice() | File() | Directory():
            return (str,)
        case Size():
            return (int, str)
        case WholeNumber() | Count():
            return (int,)
        case Seconds():
            return (int, float, str)
        case Names():
            return (list,)


def _expected(kind: Kind) -> str:
    match kind:
        case Flag():
            return "true or false, without quotes"
        case Size():
            return 'a whole number of bytes, or a size in quotes, as in "16GiB"'
        case WholeNumber():
            return f"a number from {kind.minimum} to {kind.maximum}, without quotes"
        case Count():
            return "a non-negative integer, without quotes"
        case Seconds():
            return 'a number of seconds above 0, or a duration such as "10m"'
        case Choice(words):
            return "one of " + ", ".join(f'"{word}"' for word in words)
        case Names():
            return 'an array of strings, as in ["a", "b"]'
        case Text() | File() | Directory():
            return "a string, in quotes"


def _described(value: object) -> str:
    return _TYPE_WORDS.get(type(value), "a table" if isinstance(value, dict) else "a date or time")
