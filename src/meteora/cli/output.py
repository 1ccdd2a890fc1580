"""Command output: bytes, lines and tables on stdout, and a progress bar.

`write_output` writes raw bytes. The other writers escape control characters with `meteora.escapes` or as JSON. With -o
json, results go to stdout as JSON objects, and other text goes to stderr.
"""

import os
import sys
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any, Final

import click

from meteora.cli.exit_status import BROKEN_PIPE
from meteora.cli.json_lines import field_of, json_line
from meteora.errors import printable

Show = Callable[[int, int], object]
"""Progress callback `show(done, total)`. `total` may be a changing estimate, or 0 if unknown."""

_IS_JSON: Final = "meteora.is_json"


def _note_format(context: click.Context, _option: click.Parameter, value: str | bool) -> None:
    if value in ("json", True):
        context.meta[_IS_JSON] = True


with_output_format: Final = click.option(
    "-o",
    "--output",
    type=click.Choice(["text", "json"]),
    default="text",
    show_default=True,
    expose_value=False,
    callback=_note_format,
    help="Output format. JSON is printed as one object per line.",
)
with_json_flag: Final = click.option(
    "--json", is_flag=True, expose_value=False, callback=_note_format, help="The same as -o json."
)


def wants_json() -> bool:
    """Return whether the running command has -o json."""
    context = click.get_current_context(silent=True)
    return context is not None and _IS_JSON in context.meta


@contextmanager
def progress(label: str, *, is_quiet: bool) -> Iterator[Show]:
    """Yield a progress callback. The bar is shown only if stdout and stderr are terminals and `is_quiet` is false."""
    if is_quiet or not (sys.stdout.isatty() and sys.stderr.isatty()):
        yield lambda _done, _all: None
        return
    with click.progressbar(length=1, label=label, file=sys.stderr, update_min_steps=1) as bar:

        def show(done: int, all_: int) -> None:
            bar.length = max(all_, 1)
            bar.update(min(done, bar.length) - bar.pos)

        yield show
        bar.update(max((bar.length or 1) - bar.pos, 0))


def plural(count: int, noun: str, irregular: str = "") -> str:
    """Return a count with its noun, such as `1 key` or `2 keys`. `irregular` overrides the plural form."""
    return f"{count} {noun if count == 1 else irregular or noun + 's'}"


def table(rows: Sequence[Sequence[str]]) -> str:
    """Return rows as lines with aligned columns."""
    cells = [list(map(printable, row)) for row in rows]
    widths = [max(map(len, column)) for column in zip(*cells, strict=True)]
    return "\n".join("  ".join(map(str.ljust, row, widths)).rstrip() for row in cells)


def write_output(data: bytes) -> None:
    """Write bytes to stdout and flush."""
    try:
        sys.stdout.buffer.write(data)
        sys.stdout.buffer.flush()
    except OSError as error:
        # Discard the remaining buffer, so that the flush at interpreter exit does not fail again.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        if isinstance(error, BrokenPipeError):
            raise click.exceptions.Exit(BROKEN_PIPE) from None
        raise click.ClickException(f"can't write to standard output: {error.strerror}") from error


def warn(message: str) -> None:
    """Write a warning to stderr."""
    click.echo(f"meteora: warning: {printable(message)}", err=True)


def write_line(line: str) -> None:
    """Write one line of text, with all unprintable characters escaped."""
    write_lines(printable(line))


def write_lines(text: str) -> None:
    """Print several lines in a single write, escaped as in `write_line`."""
    lines = "".join(f"{printable(line)}\n" for line in text.split("\n"))
    if wants_json():
        click.echo(lines, err=True, nl=False)
    else:
        write_output(lines.encode())


def write_result(line: str, /, **fields: Any) -> None:
    """Write `line`, or with -o json, write `fields` as an object."""
    if wants_json():
        write_json(**fields)
    else:
        write_line(line)


def write_json(**fields: Any) -> None:
    """Write one object as a line of JSON."""
    write_objects([fields])


def write_objects(objects: Iterable[dict[str, Any]]) -> None:
    """Write each object as a line of JSON, all at once."""
    write_output("".join(f"{json_line(json_fields(fields))}\n" for fields in objects).encode())


def json_fields(fields: dict[str, Any]) -> dict[str, Any]:
    """Return `fields` with bytes values and the `key` field encoded as text or base64."""
    return dict(
        field_of(name, value) if isinstance(value, bytes) or name == "key" else (name, value)
        for name, value in fields.items()
    )
