"""Helpers that read standard input: values as bytes, and text line by line."""

import functools
import sys
from typing import BinaryIO, Final

import click

from meteora.errors import ConfigurationError
from meteora.text_files import TextLines

NAME: Final = "standard input"
"""The name of stdin in messages."""


def is_terminal() -> bool:
    """Return whether standard input is a terminal."""
    return sys.stdin is not None and sys.stdin.isatty()


def standard_input() -> BinaryIO:
    """Return the stream. Raise `click.UsageError` if this process was started without one."""
    # `sys.stdin` is None if the descriptor was closed.
    if sys.stdin is None:
        raise click.UsageError(f"{NAME} is closed: redirect a file or a pipe into it")
    return sys.stdin.buffer


def read_bytes(max_bytes: int) -> bytes:
    """Return all bytes of standard input. Raise `ConfigurationError` for a read error, or more than `max_bytes`."""
    try:
        data = standard_input().read(max_bytes + 1)
    except OSError as error:
        raise ConfigurationError(f"{NAME} can't be read: {error.strerror}") from error
    if len(data) > max_bytes:
        raise ConfigurationError(
            f"{NAME} has more than {max_bytes} bytes, the largest value size that a node can accept"
        )
    return data


def read_line(max_bytes: int) -> bytes:
    """Return the next line as UTF-8 without consuming later lines. Raise `ConfigurationError` on a read error."""
    try:
        return _lines_of(standard_input(), max_bytes).read()
    except (OSError, UnicodeDecodeError) as error:
        raise ConfigurationError(f"{NAME} can't be read: {error}") from error


@functools.lru_cache(maxsize=1)
def _lines_of(source: BinaryIO, max_bytes: int) -> TextLines:
    """Return a cached reader for the stream, because the first line's byte order mark applies to all lines."""
    return TextLines(source, max_bytes)
