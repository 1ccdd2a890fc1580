"""Types of options: converters that reject a wrong value with one clear sentence.

Each takes the text of an option, or its default, and raises `click.BadParameter`; click adds the name of the option.
"""

import math
import os
from contextlib import suppress
from typing import Any, Final

import click

from meteora.durations import parse_duration
from meteora.text_files import without_traces_of_files


class EnvironmentOption(click.Option):
    """An option that a variable can set, too."""

    def resolve_envvar_value(self, ctx: click.Context) -> str | None:
        """Return the value of the variable, without the traces of a file."""
        return without_traces_of_files(super().resolve_envvar_value(ctx) or "") or None


class _Text(click.types.StringParamType):
    """A name, an address, or another text. Keys and values are bytes, and not of this type."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> str:
        """Return the text; reject one that is not UTF-8."""
        text = str(super().convert(value, param, ctx))
        try:
            text.encode()
        except UnicodeEncodeError:
            self.fail(f"{os.fsencode(text)!r} is not UTF-8: check the terminal's locale.", param, ctx)
        return text


TEXT: Final = _Text()
"""The type of all text for nodes."""


class Switch(click.types.BoolParamType):
    """A flag, whose variable is true or false."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> bool:
        """Return the value. Click's own error would list every word that it accepts."""
        try:
            return super().convert(value, param, ctx)
        except click.BadParameter:
            self.fail(f"{value!r} is neither true nor false.", param, ctx)


class Location(click.Path):
    """A path. Python takes an empty one for the current directory, which is never meant."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        """Return the path; reject an empty one."""
        if value == "":
            self.fail("the path must not be empty.", param, ctx)
        return super().convert(value, param, ctx)


class DataLocation(Location):
    """The path of a directory for databases."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        """Return the path; reject one that is not UTF-8."""
        try:
            os.fspath(value).encode()
        except UnicodeEncodeError:
            self.fail(f"{os.fspath(value)!r} is not UTF-8, which RocksDB requires.", param, ctx)
        return super().convert(value, param, ctx)


def names(value: str | tuple[str, ...]) -> tuple[str, ...]:
    """Return names with commas between: each once, in their order, without empty ones."""
    texts = [TEXT(text) for text in (value.split(",") if isinstance(value, str) else value)]
    found = tuple(dict.fromkeys(text.strip() for text in texts if text.strip()))
    if value != () and not found:
        # A script's variable may be unset. An empty list would allow more than the user meant.
        raise click.BadParameter(f"{value!r} has no names: leave the option out, or specify a comma-separated list.")
    return found


def _seconds_of(value: str | float) -> float:
    """Return the seconds of a number, or of a duration with its unit; NaN for anything else."""
    with suppress(ValueError, OverflowError):
        return float(value)
    with suppress(ValueError):
        return parse_duration(str(value))
    return math.nan


def seconds(value: str | float) -> float:
    """Return a time span above 0 in seconds."""
    if not 0 < (number := _seconds_of(value)) < math.inf:
        raise click.BadParameter(f"{value!r} is not a number of seconds above 0, nor a duration as in 90s, 10m or 7d.")
    return number


class SecondsRange(click.FloatRange):
    """A time span with limits in seconds."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        """Return the seconds."""
        if math.isnan(number := _seconds_of(value)):
            self.fail(f"{value!r} is not a number of seconds, nor a duration as in 90s, 10m or 7d.", param, ctx)
        return super().convert(number, param, ctx)
