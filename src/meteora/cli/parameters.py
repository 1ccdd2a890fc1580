"""Option types: converters that reject an invalid value with a one-sentence error.

Each receives the option's text or default, and raises `click.BadParameter` if it is invalid. Click adds the option
name.
"""

import math
import os
from contextlib import suppress
from typing import Any, Final

import click

from meteora.durations import parse_duration
from meteora.text_files import strip_bom_and_newline


class EnvironmentOption(click.Option):
    """An option that can also be set by an environment variable."""

    def resolve_envvar_value(self, ctx: click.Context) -> str | None:
        """Return the variable's value without a byte order mark or trailing newline."""
        return strip_bom_and_newline(super().resolve_envvar_value(ctx) or "") or None


class _Text(click.types.StringParamType):
    """UTF-8 text, such as a name or an address. Arguments that may be arbitrary bytes do not use this type."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> str:
        """Return the text, or fail if it is not valid UTF-8."""
        text = str(super().convert(value, param, ctx))
        try:
            text.encode()
        except UnicodeEncodeError:
            self.fail(f"{os.fsencode(text)!r} is not UTF-8: check the terminal's locale.", param, ctx)
        return text


TEXT: Final = _Text()
"""Parameter type for text that must be valid UTF-8."""


class Switch(click.types.BoolParamType):
    """A boolean flag with a short error message for an invalid value."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> bool:
        """Return the value. Click's own error would list every word that it accepts."""
        try:
            return super().convert(value, param, ctx)
        except click.BadParameter:
            self.fail(f"{value!r} is neither true nor false.", param, ctx)


class Location(click.Path):
    """A non-empty path. Python would treat an empty path as the current directory."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        """Return the path, or fail if it is empty."""
        if value == "":
            self.fail("the path must not be empty.", param, ctx)
        return super().convert(value, param, ctx)


class DataLocation(Location):
    """The path of a data directory."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        """Return the path, or fail if it is not valid UTF-8."""
        try:
            os.fspath(value).encode()
        except UnicodeEncodeError:
            self.fail(f"{os.fspath(value)!r} is not UTF-8, which RocksDB requires.", param, ctx)
        return super().convert(value, param, ctx)


def names(value: str | tuple[str, ...]) -> tuple[str, ...]:
    """Parse a comma-separated list, preserving order and dropping duplicates and empty items."""
    texts = [TEXT(text) for text in (value.split(",") if isinstance(value, str) else value)]
    found = tuple(dict.fromkeys(text.strip() for text in texts if text.strip()))
    if value != () and not found:
        # Probably an unset variable in a script. An empty allowlist would permit more than the user intended.
        raise click.BadParameter(f"{value!r} has no names: leave the option out, or specify a comma-separated list.")
    return found


def _seconds_of(value: str | float) -> float:
    """Convert a number or a duration with a unit to seconds. Return NaN if it is neither."""
    with suppress(ValueError, OverflowError):
        return float(value)
    with suppress(ValueError):
        return parse_duration(str(value))
    return math.nan


def seconds(value: str | float) -> float:
    """Parse a positive duration and return it in seconds."""
    if not 0 < (number := _seconds_of(value)) < math.inf:
        raise click.BadParameter(f"{value!r} is not a number of seconds above 0, nor a duration as in 90s, 10m or 7d.")
    return number


class SecondsRange(click.FloatRange):
    """A duration with bounds in seconds."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        """Return the duration in seconds."""
        if math.isnan(number := _seconds_of(value)):
            self.fail(f"{value!r} is not a number of seconds, nor a duration as in 90s, 10m or 7d.", param, ctx)
        return super().convert(number, param, ctx)
