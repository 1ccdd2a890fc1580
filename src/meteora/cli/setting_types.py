"""Converters for each kind of node setting. Most client commands need only those in `parameters`."""

from collections.abc import Callable
from pathlib import Path
from typing import Any, assert_never

import click

from meteora.cli.parameters import TEXT, DataLocation, Location, Switch, names, seconds
from meteora.config import NODE_ID
from meteora.settings import (
    Choice,
    Count,
    Directory,
    File,
    Flag,
    Kind,
    Names,
    Seconds,
    Size,
    Text,
    WholeNumber,
    parse_size,
)


def type_of(kind: Kind) -> "click.ParamType[Any] | Callable[[Any], Any]":
    """Return the converter for the values of a setting of this kind."""
    match kind:
        case Flag():
            return Switch()
        case Text():
            return TEXT
        case WholeNumber():
            return whole_number(kind)
        case Count():
            return click.IntRange(min=0)
        case Seconds():
            return seconds
        case Choice(words):
            return click.Choice(words)
        case File() | Directory():
            is_file = isinstance(kind, File)
            location = Location if is_file else DataLocation
            return location(path_type=Path, file_okay=is_file, dir_okay=not is_file)
        case Names():
            return names
    assert_never(kind)


def whole_number(kind: WholeNumber) -> Callable[[str | int], int]:
    """Return a converter for a bounded integer."""

    def convert(value: str | int) -> int:
        try:
            number = parse_size(value) if isinstance(kind, Size) else int(value)
        except ValueError:
            number = kind.minimum - 1
        if not kind.minimum <= number <= kind.maximum:
            expected = f"a number from {kind.minimum} to {kind.maximum}{kind.reason and f' ({kind.reason})'}"
            units = "; a unit is allowed, as in 64MiB or 2GB" if isinstance(kind, Size) else ""
            raise click.BadParameter(f"{value!r} is not a {kind.noun}: expected {expected}{units}.")
        return number

    return convert


node_id = whole_number(NODE_ID)
"""Converter for node ids."""
