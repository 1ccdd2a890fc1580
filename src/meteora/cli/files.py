"""Files that commands write: complete and durable, or not at all."""

import os
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import BinaryIO

import click


def dash_for_stdout(_context: click.Context, _parameter: click.Parameter, file: Path | None) -> Path | None:
    """Return - for another name of stdout. `replaced` would follow that link to a file that the shell appends to."""
    return Path("-") if str(file) in ("/dev/stdout", "/dev/fd/1", "/proc/self/fd/1") else file


@contextmanager
def replaced(file: Path) -> Iterator[BinaryIO]:
    """Yield a temporary file that replaces `file` when it is complete and durable, or is removed after an error.

    Only the owner can ever read it, because it may hold all data of a cluster. Two commands that write to one path have
    separate temporary files.
    """
    if file.exists() and not file.is_file():
        raise click.ClickException(f"{file} is not a regular file: name another one, or - for standard output")
    # Replace the file that a link names, not the link.
    place = Path(os.path.realpath(file))
    try:
        descriptor, name = tempfile.mkstemp(prefix=f"{place.name}.", suffix=".partial", dir=place.parent)
        partial = Path(name)
        try:
            with os.fdopen(descriptor, "wb") as target:
                yield target
                target.flush()
                os.fsync(descriptor)
            partial.replace(place)
            _sync_directory(place.parent)
        except BaseException:
            partial.unlink(missing_ok=True)
            raise
    except OSError as error:
        raise click.ClickException(f"{file} can't be written: {error.strerror}. No part of it remains") from error


def _sync_directory(path: Path) -> None:
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
