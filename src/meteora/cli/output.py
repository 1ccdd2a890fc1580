"""Output of commands: bytes, lines and tables on stdout, and a progress bar.

Rule: only `write_output` passes controls to a terminal. Keys and values go through `meteora.escapes` first.
"""

import os
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager

import click

from meteora.cli.exit_status import BROKEN_PIPE
from meteora.errors import printable

Show = Callable[[int, int], object]
"""show(done, all). `all` may be an estimate that changes, or 0 if it isn't known."""


@contextmanager
def progress(label: str, *, is_quiet: bool) -> Iterator[Show]:
    """Yield a function that reports progress. It shows nothing if quiet, or unless stdout and stderr are a terminal."""
    if is_quiet or not (sys.stdout.isatty() and sys.stderr.isatty()):
        yield lambda _done, _all: None
        return
    with click.progressbar(length=1, label=label, file=sys.stderr, update_min_steps=1) as bar:

        def show(done: int, all_: int) -> None:
            bar.length = max(all_, 1)
            bar.update(min(done, bar.length) - bar.pos)

        yield show
        bar.update(max((bar.length or 1) - bar.pos, 0))


def table(rows: Sequence[Sequence[str]]) -> str:
    """Return rows as lines with aligned columns."""
    cells = [list(map(printable, row)) for row in rows]
    widths = [max(map(len, column)) for column in zip(*cells, strict=True)]
    return "\n".join("  ".join(map(str.ljust, row, widths)).rstrip() for row in cells)


def write_output(data: bytes) -> None:
    """Write bytes to stdout, and wait until they have left this process."""
    try:
        sys.stdout.buffer.write(data)
        sys.stdout.buffer.flush()
    except OSError as error:
        # The rest of the buffer must not fail again when the interpreter exits.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        if isinstance(error, BrokenPipeError):
            raise click.exceptions.Exit(BROKEN_PIPE) from None
        raise click.ClickException(f"can't write to standard output: {error.strerror}") from error


def warn(message: str) -> None:
    """Write a warning to stderr."""
    click.echo(f"meteora: warning: {printable(message)}", err=True)


def write_line(line: str) -> None:
    """Write one line of text to stdout, with all unprintable characters escaped."""
    write_output(f"{printable(line)}\n".encode())


def write_lines(text: str) -> None:
    """Write each line of a text as `write_line` does, all at once."""
    write_output("".join(f"{printable(line)}\n" for line in text.split("\n")).encode())
