"""The declaration of settings: once, at their fields of `NodeConfig`.

The option of `meteora start`, the variable in the environment, the key in a TOML file, and the row in
docs/reference/configuration.md all come from it. A kind is plain data; `cli/setting_types.py` has the converters.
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
    """On or off: an option without a value."""


@dataclass(frozen=True, slots=True)
class Text:
    """Any text; `metavar` stands for it in help texts."""

    metavar: str


@dataclass(frozen=True, slots=True)
class WholeNumber:
    """A number from `minimum` to `maximum`; `noun` names it in errors."""

    metavar: str
    noun: str
    maximum: int
    minimum: int = 1
    reason: str = ""
    """The reason for the maximum."""


@dataclass(frozen=True, slots=True)
class Size(WholeNumber):
    """A number of bytes, which may have a unit."""


@dataclass(frozen=True, slots=True)
class Count:
    """A number of things, possibly 0."""


@dataclass(frozen=True, slots=True)
class Seconds:
    """A time span above 0."""


@dataclass(frozen=True, slots=True)
class Choice:
    """One of a few words."""

    words: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class File:
    """The path of a file."""


@dataclass(frozen=True, slots=True)
class Directory:
    """The path of a directory."""


@dataclass(frozen=True, slots=True)
class Names:
    """Any number of names: with commas between in an option or the environment, an array in TOML.

    `metavar` stands for them in help texts.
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
    """The effect without a value, where `default` doesn't say it."""

    @property
    def key(self) -> str:
        """Return its name in a TOML file: `raft-port`."""
        return next(option for option in self.options if option.startswith("--")).removeprefix("--")

    @property
    def variable(self) -> str:
        """Return its name in the environment: `METEORA_RAFT_PORT`."""
        return f"METEORA_{self.key.replace('-', '_').upper()}"


def setting(default: T, *options: str, kind: Kind, meaning: str, default_meaning: str = "") -> T:
    """Declare a field that users can set. Its variable and its key are named after the long one of `options`."""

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
    """Return the settings of a dataclass, in order. Fields without `setting` are not among them."""
    found: list[Setting] = []
    for each in fields(dataclass_type):
        declare: Callable[[str], Setting] | None = each.metadata.get(_METADATA_KEY)
        if declare is not None:
            found.append(declare(each.name))
    return tuple(found)


def parse_size(value: str | int) -> int:
    """Return the bytes of a size, rounded up. Raise `ValueError`, also for `1G`: programs disagree on its meaning."""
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
    """Return a setting's value as TOML and JSON have it."""
    if isinstance(value, Path):
        return str(value)
    return list(value) if isinstance(value, tuple) else value
