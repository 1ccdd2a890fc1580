"""The commands that read and write keys. Key and value arguments are treated as raw bytes."""

import os
import sys
from contextlib import suppress
from typing import TYPE_CHECKING, Any

import click

from meteora.cli.connection import with_client
from meteora.cli.exit_status import SUCCESS
from meteora.cli.help_text import examples
from meteora.cli.output import (
    wants_json,
    with_output_format,
    write_json,
    write_line,
    write_lines,
    write_objects,
    write_output,
    write_result,
)
from meteora.cli.parameters import seconds
from meteora.cli.past import archived_pairs, or_from_archive, selecting, with_point_in_time
from meteora.cli.standard_input import is_terminal, read_bytes
from meteora.errors import RequestError
from meteora.escapes import readable, readable_key
from meteora.limits import HIGHEST_MAX_REQUEST_BYTES

if TYPE_CHECKING:
    from meteora.client import Client, SerializableRead


@click.command(
    epilog=examples(
        "meteora put greeting hello",
        "meteora put --ttl 10m session/7 alice",
        "meteora put picture < picture.png",
        "printf -- - | meteora put dash",
        "meteora put -- -key -value",
    )
)
@click.argument("key")
@click.argument("value", default="-")
@click.option(
    "--ttl",
    "ttl_seconds",
    metavar="DURATION",
    type=seconds,
    help="Time to live, in seconds or with a unit (90s, 10m, 7d). The key never expires early.",
)
@with_client
def put(client: "Client", key: str, value: str, ttl_seconds: float | None) -> int:
    """Set KEY to VALUE.

    If VALUE is omitted or -, the value is read from stdin, byte for byte. Prints OK once a quorum has the value on
    disk. Without --ttl the key is permanent, even if it previously had a time to live.
    """
    data = _value_from_standard_input() if value == "-" else os.fsencode(value)
    client.put(os.fsencode(key), data, ttl_seconds=ttl_seconds)
    write_line("OK")
    return SUCCESS


def _get_archived(
    archive: str, *, key: str, is_prefix: bool, revision: int | None, at: str | None, **others: Any
) -> int:
    if others["serializable"]:
        raise click.UsageError("--from-archive does not connect to a node: leave out --serializable")
    name = os.fsencode(key)
    with archived_pairs(archive, selecting(name, is_prefix=is_prefix), revision, at) as pairs:
        if is_prefix:
            for pair in pairs:
                _write_entry(pair.version.mod_revision, pair.key, pair.value)
            return SUCCESS
        return _write_past(name, next((pair.value for pair in pairs), None))


def _write_entry(revision: int, key: bytes | str, value: bytes) -> None:
    if wants_json():
        write_json(revision=revision, key=key, value=value)
    else:
        write_line(f"{revision} {readable_key(key)} {readable(value)}")


def _write_past(key: bytes, value: bytes | None) -> int:
    if value is None:
        raise click.ClickException(f"there was no key '{readable(key)}' at that point")
    return _write_value(key, value)


def _write_value(key: bytes, value: bytes) -> int:
    if wants_json():
        write_json(key=key, value=value)
    else:
        write_output(value + b"\n" if sys.stdout.isatty() else value)
    return SUCCESS


@click.command(
    epilog=examples(
        "meteora get greeting",
        "meteora get picture > picture.png",
        "meteora get --prefix settings/",
        "meteora get --serializable greeting",
        'meteora get --at "15m ago" greeting',
    )
)
@click.argument("key")
@click.option(
    "--serializable",
    is_flag=True,
    help="Read a single node's data, even without a quorum. Prints the maximum staleness, if known, to stderr.",
)
@click.option("--prefix", "is_prefix", is_flag=True, help="Print all keys that begin with KEY, one per line.")
@with_point_in_time
@with_output_format
@or_from_archive(_get_archived)
def get(
    client: "Client", *, key: str, serializable: bool, is_prefix: bool, revision: int | None, at: str | None
) -> int:
    """Print the value of KEY.

    The value is written to stdout byte for byte. A newline is appended only on a terminal. The exit status is 1 if the
    key does not exist.

    With --prefix, each line shows the revision, the key and its value. Backslashes and control characters are escaped,
    as are spaces in the key. Use -o json for exact keys and values.
    """
    is_past = revision is not None or at is not None
    if serializable and is_past:
        raise click.UsageError("--serializable reads only the current state: leave out --revision and --at")
    if is_prefix:
        if serializable:
            raise click.UsageError("--prefix and --serializable are mutually exclusive")
        for entry in client.entries(os.fsencode(key), revision=revision, at=at):
            _write_entry(entry.revision, entry.key, entry.value)
        return SUCCESS
    if serializable:
        read = client.get_serializable(os.fsencode(key))
        click.echo(f"meteora: {_age_of(read)}", err=True)
        value = read.value
    else:
        value = client.get(os.fsencode(key), revision=revision, at=at)
    if is_past:
        return _write_past(os.fsencode(key), value)
    if value is None:
        hint = "" if serializable else _hint(client, os.fsencode(key))
        raise click.ClickException(f"there is no key '{readable(os.fsencode(key))}'{hint}")
    return _write_value(os.fsencode(key), value)


@click.command(
    epilog=examples("meteora ls", "meteora ls settings/", "meteora ls -o json | jq .key", 'meteora ls --at "15m ago"')
)
@click.argument("prefix", default="")
@click.option("--limit", metavar="NUMBER", type=click.IntRange(min=1), help="Only the first NUMBER keys.")
@with_point_in_time
@with_output_format
@with_client
def ls(client: "Client", /, *, prefix: str, **selection: Any) -> int:
    """List the keys that begin with PREFIX, or all keys.

    Prints one key per line, with backslashes, control characters and spaces escaped. With -o json, each line is an
    object with the exact key. `meteora get --prefix` also prints the values.
    """
    keys = client.keys(os.fsencode(prefix), **selection)
    if wants_json():
        write_objects({"key": key} for key in keys)
    elif text := "\n".join(map(readable_key, keys)):
        write_lines(text)
    return SUCCESS


@click.command(epilog=examples("meteora delete greeting", "meteora delete --prefix settings/"))
@click.argument("key")
@click.option("--prefix", "is_prefix", is_flag=True, help="Delete all keys that begin with KEY, and print the count.")
@with_output_format
@with_client
def delete(client: "Client", key: str, is_prefix: bool) -> int:
    """Delete KEY.

    Prints OK (with --prefix, the count) once a quorum has the change on disk, whether or not the key existed.
    """
    if is_prefix:
        deleted = client.delete_prefix(os.fsencode(key))
        write_result(str(deleted), deleted=deleted)
        return SUCCESS
    client.delete(os.fsencode(key))
    write_result("OK")
    return SUCCESS


def _value_from_standard_input() -> bytes:
    if is_terminal():
        click.echo("meteora: reading the value from standard input; Ctrl-D at the start of a line ends it", err=True)
    return read_bytes(HIGHEST_MAX_REQUEST_BYTES)


def _hint(client: "Client", prefix: bytes) -> str:
    """Return a hint about --prefix if a lookup finds a key that begins with `prefix`, otherwise an empty string."""
    with suppress(RequestError):
        if client.keys(prefix, limit=1):
            return ": --prefix prints the keys that begin with it"
    return ""


def _age_of(read: "SerializableRead") -> str:
    if read.staleness_seconds is None and not read.applied_index:
        return "the age of this value is unknown"
    if read.staleness_seconds is None:
        return (
            f"as of entry {read.applied_index}; its age is unknown: no leader has confirmed the node's state since "
            "startup"
        )
    return f"as of entry {read.applied_index}; writes from the last {read.staleness_seconds:.3f} s may be missing"
