"""Declarations of node settings, which are attached to `NodeConfig` fields.

The `meteora start` option, the environment variable, the TOML key and the row in docs/reference/configuration.md are
derived from a setting's declaration. A `Kind` is plain data; the converters are in `cli/setting_types.py`.
"""

import json
import re
from collections.abc import Callable
from dataclasses import dataclass, field, fields
from pathlib import Path
from typing import Any, TypeVar

_METADATA_KEY = "setting"

T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class Flag:
    """A boolean setting."""


@dataclass(frozen=True, slots=True)
class Text:
    """A string. `metavar` is its placeholder in help texts."""

    metavar: str


@dataclass(frozen=True, slots=True)
class WholeNumber:
    """A number from `minimum` to `maximum`; `noun` names it in errors."""

    metavar: str
    noun: str
    maximum: int
    minimum: int = 1
    reason: str = ""
    """Explanation of the range, shown in errors."""


@dataclass(frozen=True, slots=True)
class Size(WholeNumber):
    """A number of bytes, which may have a unit."""


@dataclass(frozen=True, slots=True)
class Count:
    """A non-negative integer."""


@dataclass(frozen=True, slots=True)
class Seconds:
    """A positive duration."""


@dataclass(frozen=True, slots=True)
class Choice:
    """One of a fixed set of strings."""

    words: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class File:
    """The path of a file."""


@dataclass(frozen=True, slots=True)
class Directory:
    """The path of a directory."""


@dataclass(frozen=True, slots=True)
class Names:
    """A list of strings: comma-separated in an option or environment variable, and an array in TOML.

    `metavar` is its placeholder in help texts.
    """

    metavar: str


Kind = Flag | Text | WholeNumber | Count | Seconds | Choice | File | Directory | Names


@dataclass(frozen=True, slots=True, kw_only=True)
class Setting:
    """One setting, as users see it."""

    field: str
    """Name of its field in `NodeConfig`."""
    options: tuple[str, ...]
    """Names on the command line: `-r`, `--raft-port`."""
    kind: Kind
    default: Any
    meaning: str
    default_meaning: str
    """Description of the default behaviour, if `default` does not convey it."""

    @property
    def key(self) -> str:
        """The TOML key, such as `raft-port`."""
        return next(option for option in self.options if option.startswith("--")).removeprefix("--")

    @property
    def variable(self) -> str:
        """The environment variable, such as `METEORA_RAFT_PORT`."""
        return f"METEORA_{self.key.replace('-', '_').upper()}"


def setting(default: T, *options: str, kind: Kind, meaning: str, default_meaning: str = "") -> T:
    """Declare a user-configurable field. Its variable and TOML key are derived from the long option name."""

    def declare(name: str) -> Setting:
        return Setting(
            field=name,
            options=options,
            kind=kind,
            default=default,
            meaning=meaning,
            default_meaning=default_meaning,
        )

    return field(default=default, metadata={_METADATA_KEY: declare})


def declared(dataclass_type: type) -> tuple[Setting, ...]:
    """Return the settings of a dataclass in order, skipping fields not declared with `setting`."""
    found: list[Setting] = []
    for each in fields(dataclass_type):
        declare: Callable[[str], Setting] | None = each.metadata.get(_METADATA_KEY)
        if declare is not None:
            found.append(declare(each.name))
    return tuple(found)


def parse_size(value: str | int) -> int:
    """Parse a size into bytes, rounding up. Raise `ValueError` if it is invalid or ambiguous, such as `1G`."""
    text = str(value).strip().lower()
    if not (found := re.fullmatch(r"(\d+)(?:\.(\d+))? ?([kmgt])(b|ib?)", text)):
        return int(text.removesuffix("b"))
    whole, decimals, prefix, suffix = found.groups("")
    unit: int = (1000 if suffix == "b" else 1024) ** ("kmgt".index(prefix) + 1)
    divisor: int = 10 ** len(decimals)
    return (int(whole + decimals) * unit + divisor - 1) // divisor


def as_toml(value: Any) -> str:
    """Return a setting's value as TOML. Bytes that aren't UTF-8 stay in it as lone surrogates."""
    # JSON strings are TOML strings, except for this character.
    return json.dumps(as_plain(value), ensure_ascii=False).replace("\x7f", "\\u007f")


def as_plain(value: Any) -> Any:
    """Convert a path to a string and a tuple to a list, for TOML and JSON. Return other values unchanged."""
    if isinstance(value, Path):
        return str(value)
    return list(value) if isinstance(value, tuple) else value
