"""Atomic, durable output files for commands."""

import os
import secrets
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import BinaryIO

import click

from meteora.durable_files import PRIVATE_FILE, atomic_writer


def dash_for_stdout(_context: click.Context, _parameter: click.Parameter, file: Path | None) -> Path | None:
    """Map aliases of stdout to -. Otherwise `replaced` would follow the link and replace the redirect target."""
    return Path("-") if str(file) in ("/dev/stdout", "/dev/fd/1", "/proc/self/fd/1") else file


@contextmanager
def replaced(file: Path) -> Iterator[BinaryIO]:
    """Yield a temporary file that replaces `file` when it is complete and durable, or is removed after an error.

    It is created with owner-only permissions, because it may hold all data of a cluster. Two commands that write to one
    path have separate temporary files.
    """
    if file.exists() and not file.is_file():
        raise click.ClickException(f"{file} is not a regular file: specify another path, or - for standard output")
    # Replace the target of a symlink, not the link itself.
    place = Path(os.path.realpath(file))
    partial = place.with_name(f"{place.name}.{secrets.token_hex(6)}.partial")
    try:
        with atomic_writer(place, partial, PRIVATE_FILE) as target:
            yield target
    except OSError as error:
        raise click.ClickException(
            f"{file} can't be written: {error.strerror}. No partial file was left behind"
        ) from error
