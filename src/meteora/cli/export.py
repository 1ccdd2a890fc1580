"""The commands that export and import keys and values as JSON Lines."""

import asyncio
import os
from collections import deque
from collections.abc import Iterable, Iterator, Mapping, Sequence, Set
from contextlib import ExitStack, closing
from pathlib import Path
from typing import TYPE_CHECKING, Any, BinaryIO, Final, NamedTuple

import click

from meteora.cli.backup import is_from_etcd, opened_backup
from meteora.cli.connection import with_async_client, with_client, with_client_options
from meteora.cli.copying import Etcd, copy_from, copy_to, with_etcd
from meteora.cli.exit_status import SUCCESS
from meteora.cli.files import dash_for_stdout, replaced
from meteora.cli.help_text import examples
from meteora.cli.json_lines import MAX_LINE_BYTES, decode_pair, encode_pair
from meteora.cli.line_stream import LineStream
from meteora.cli.output import plural, progress, warn, with_output_format, write_output, write_result
from meteora.cli.past import archived_pairs, selecting, with_archive, with_point_in_time
from meteora.cli.standard_input import NAME, standard_input
from meteora.durations import transfer_seconds
from meteora.errors import RequestError
from meteora.escapes import readable

if TYPE_CHECKING:
    from meteora.archive.moment import Pairs
    from meteora.client import AsyncClient, Client

OUTPUT_BYTES: Final = 64 * 1024
"""Number of buffered bytes at which the output is flushed."""

BATCH_LINES: Final = 1_000
"""Maximum lines per import batch. A node accepts about this many puts in one message."""

MAX_BATCHES: Final = 2
MAX_BYTES: Final = 4 << 20
"""Limits on in-flight batches. A single batch may exceed `MAX_BYTES`, because a single line can."""

_file = click.argument(
    "file", default="-", type=click.Path(path_type=Path, dir_okay=False, allow_dash=True), callback=dash_for_stdout
)


@click.command(
    epilog=examples(
        "meteora export > all.jsonl",
        "meteora export --prefix users/ users.jsonl",
        'meteora export --prefix users/ --at "15m ago" | jq .',
        "meteora export --prefix users/ --from-backup monday.backup users.jsonl",
    )
)
@_file
@click.option("--prefix", default="", metavar="PREFIX", help="Only keys that begin with PREFIX.")
@click.option("--serializable", is_flag=True, help="Read a single node's data, even without a quorum.")
@click.option("--without-leased", is_flag=True, help="Skip keys attached to a lease, such as lock keys.")
@with_point_in_time
@click.option(
    "--from-backup",
    "backup",
    metavar="BACKUP",
    type=click.Path(path_type=Path, dir_okay=False, allow_dash=True),
    help="Read a backup or an etcd snapshot instead of a cluster; - is stdin.",
)
@with_archive
@with_etcd("--to-etcd", "Copy the cluster, including leases, to an empty etcd, and mirror changes until Ctrl-C.")
@with_output_format
@with_client_options
def export(
    *, file: Path, prefix: str, revision: int | None, backup: Path | None, archive: str | None, **options: Any
) -> int:
    """Export keys and values to FILE or stdout as JSON Lines.

    The export is a consistent snapshot, sorted by key. Each line is an object with key and value, or key_base64 and
    value_base64 for bytes that are not UTF-8. FILE is written atomically, as by `meteora backup`. An import makes every
    key permanent, so the command warns about keys attached to a lease. Exports from a past revision, a backup or an
    archive always skip such keys.
    """
    if archive is not None:
        if backup is not None or options["etcd"] is not None:
            raise click.UsageError("--from-archive reads only the archive: leave out --from-backup and --to-etcd")
        with archived_pairs(archive, selecting(os.fsencode(prefix), is_prefix=True), revision, options["at"]) as found:
            return _write_pairs(file, _without_leased(found), prefix)
    if backup is None:
        return _export_cluster(file=file, prefix=prefix, revision=revision, **options)
    if options["at"] is not None or options["etcd"] is not None:
        raise click.UsageError("--from-backup does not connect to a cluster: leave out --at and --to-etcd")
    if str(file) != "-" and file.exists() and backup.exists() and file.samefile(backup):
        raise click.UsageError("FILE would replace the backup: choose another one")
    from meteora.offline.export import export_backup  # noqa: PLC0415  slow import

    with opened_backup(backup) as (source, _):
        pairs = export_backup(
            source, os.fsencode(prefix), revision or 0, _warn_of_leased, is_from_etcd=is_from_etcd(source)
        )
        with closing(pairs):
            return _write_pairs(file, pairs, prefix)


@with_client
def _export_cluster(
    client: "Client",
    *,
    file: Path,
    prefix: str,
    serializable: bool,
    without_leased: bool,
    revision: int | None,
    at: str | None,
    etcd: Etcd | None,
) -> int:
    if etcd is None:
        pairs = client.export(
            os.fsencode(prefix),
            serializable=serializable,
            revision=revision,
            at=at,
            on_leased=_warn_of_leased,
            without_leased=without_leased,
            on_leased_included=_warn_of_included,
        )
        return _write_pairs(file, pairs, prefix)
    if prefix or str(file) != "-":
        raise click.UsageError("--to-etcd copies all keys to etcd: leave out FILE and --prefix")
    if revision is not None or at is not None:
        raise click.UsageError("--to-etcd copies the current state: leave out --revision and --at")
    if without_leased:
        raise click.UsageError("--to-etcd copies keys with their leases: leave out --without-leased")
    return asyncio.run(copy_to(etcd, client))


def _without_leased(pairs: "Pairs") -> Iterator[tuple[bytes, bytes]]:
    leased = 0
    for key, version, value in pairs:
        if version.lease:
            leased += 1
        else:
            yield key, value
    if leased:
        _warn_of_leased(leased)


def _warn_of_leased(keys: int) -> None:
    warn(f"left out {keys:,} key{'s' * (keys > 1)} with a lease: an import would make such keys, and locks, permanent")


def _warn_of_included(keys: int | None) -> None:
    harm = "an import makes such keys, and locks, permanent"
    if keys is None:
        warn(f"the node runs an earlier release, which can't report keys with a lease: {harm}")
    else:
        warn(f"the export has {keys:,} key{'s' * (keys > 1)} with a lease: {harm}; --without-leased leaves them out")


def _write_pairs(file: Path, pairs: Iterable[tuple[bytes, bytes]], prefix: str) -> int:
    with ExitStack() as parts:
        write = write_output if str(file) == "-" else parts.enter_context(replaced(file)).write
        output, is_empty = bytearray(), True
        for key, value in pairs:
            is_empty = False
            output += encode_pair(key, value)
            if len(output) >= OUTPUT_BYTES:
                write(bytes(output))
                output.clear()
        write(bytes(output))
    if is_empty and prefix:
        warn(f"found no keys to export that begin with '{readable(os.fsencode(prefix))}'")
    return SUCCESS


@click.command(
    "import",
    epilog=examples(
        "meteora import all.jsonl",
        "meteora export -a old:5000 | meteora import",
        "meteora import --from-etcd 10.0.0.1:2379",
    ),
)
@_file
@click.option("--quiet", "is_quiet", is_flag=True, help="Hide the progress bar.")
@with_etcd("--from-etcd", "Copy etcd's keys, leases and revisions to a new cluster, and mirror changes until Ctrl-C.")
@with_output_format
@with_async_client
async def import_(client: "AsyncClient", file: Path, is_quiet: bool, etcd: Etcd | None) -> int:
    """Import keys and values from FILE or stdin, in the format of `meteora export`.

    Other keys are not affected. If the import is interrupted, you can run it again. Prints the number of imported
    lines.
    """
    if etcd is not None:
        if str(file) != "-":
            raise click.UsageError("--from-etcd does not read a file: leave out FILE")
        return await copy_from(etcd, client)
    with ExitStack() as parts:
        source, size_bytes = _opened(file, parts)
        show = parts.enter_context(progress("importing", is_quiet=is_quiet))
        lines = LineStream(source, NAME if str(file) == "-" else str(file), MAX_LINE_BYTES)
        puts = Puts(client)
        try:
            async for batch in lines.batches(BATCH_LINES):
                await puts.begin(batch)
                show(lines.read_bytes, size_bytes)
        finally:
            await puts.finish()
    write_result(f"imported {plural(puts.done_lines, 'line')}", lines=puts.done_lines)
    return SUCCESS


def _opened(file: Path, parts: ExitStack) -> tuple[BinaryIO, int]:
    """Return the file and its size in bytes; 0 if that isn't known."""
    if str(file) == "-":
        return standard_input(), 0
    try:
        # Without O_NONBLOCK, opening a named pipe blocks until there is a writer.
        source = parts.enter_context(os.fdopen(os.open(file, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC), "rb"))
        os.set_blocking(source.fileno(), True)
        return source, os.fstat(source.fileno()).st_size
    except OSError as error:
        raise click.ClickException(f"{file} can't be read: {error.strerror}") from error


class _Batch(NamedTuple):
    """An in-flight batch of puts."""

    keys: Set[bytes]
    lines: int
    size_bytes: int
    task: asyncio.Task[None]


class Puts:
    """The write pipeline of an import. It overlaps batches so that the cluster stays busy.

    If a key is repeated, the last line wins.
    """

    def __init__(self, client: "AsyncClient") -> None:
        self._client = client
        self._calls = client._calls  # noqa: SLF001  the command's own client
        self._timeout_seconds = self._calls.timeout_seconds
        self._in_progress: deque[_Batch] = deque()
        self._next_number = 1
        self._has_asked = False
        self.done_lines = 0
        """Number of non-blank lines in the batches that are known to be imported."""

    async def begin(self, lines: Sequence[bytes]) -> None:
        """Start importing the next batch of lines. May also raise an error from an earlier batch."""
        first_number = self._next_number
        self._next_number += len(lines)
        try:
            pairs = _decoded(lines, first_number)
        except ValueError as error:
            await self.finish()
            done = f"the lines before line {first_number} were imported" if self.done_lines else "nothing was imported"
            raise click.ClickException(f"{error}; {done}") from None
        size_bytes = sum(map(len, lines))
        self._extend_timeout(size_bytes + sum(batch.size_bytes for batch in self._in_progress))
        if pairs and not self._has_asked:
            # Send one put first to find a responsive node. Otherwise every put would search separately.
            self._has_asked = True
            first_key = next(iter(pairs))
            await self._put({first_key: pairs.pop(first_key)})
        while self._in_progress and self._must_wait(pairs.keys(), size_bytes):
            await self._finish_first()
        task = asyncio.create_task(self._put(pairs))
        self._in_progress.append(_Batch(pairs.keys(), sum(map(bool, map(bytes.strip, lines))), size_bytes, task))

    def _extend_timeout(self, size_bytes: int) -> None:
        """Extend the user's timeout by the transfer time on a slow link, since the user can't set the batch size."""
        # Change the timeout rarely, because only puts with nearly equal timeouts share a message.
        seconds = self._timeout_seconds + int(transfer_seconds(size_bytes))
        self._calls.timeout_seconds = max(self._calls.timeout_seconds, seconds)

    def _must_wait(self, keys: Set[bytes], size_bytes: int) -> bool:
        bytes_in_progress = sum(batch.size_bytes for batch in self._in_progress)
        return (
            len(self._in_progress) >= MAX_BATCHES
            or bytes_in_progress + size_bytes > MAX_BYTES
            or any(not batch.keys.isdisjoint(keys) for batch in self._in_progress)
        )

    async def finish(self) -> None:
        """Wait for all batches to complete. Raise the error of the first failed batch."""
        while self._in_progress:
            await self._finish_first()

    async def _finish_first(self) -> None:
        first = self._in_progress.popleft()
        try:
            await first.task
        except Exception:
            # Puts in progress are not cancelled, because their outcome would be unknown.
            await asyncio.gather(*(batch.task for batch in self._in_progress), return_exceptions=True)
            raise
        self.done_lines += first.lines

    async def _put(self, pairs: Mapping[bytes, tuple[int, bytes]]) -> None:
        """Put all pairs concurrently. Raise the first failed pair's error, with its line for a `RequestError`."""
        puts = (self._client.put(key, value) for key, (_, value) in pairs.items())
        results = await asyncio.gather(*puts, return_exceptions=True)
        for (number, _), result in zip(pairs.values(), results, strict=True):
            if isinstance(result, RequestError):
                raise type(result)(f"line {number}: {result}") from None
            if isinstance(result, BaseException):
                raise result


def _decoded(lines: Sequence[bytes], first_number: int) -> dict[bytes, tuple[int, bytes]]:
    """Return the line number and value for each key. If a key is repeated, the last line wins.

    Raise `ValueError` with the line number if a line is malformed.
    """
    pairs = {}
    for number, line in enumerate(lines, first_number):
        if line.strip():
            try:
                key, value = decode_pair(line)
            except ValueError as error:
                raise ValueError(f"line {number}: {error}") from None
            pairs[key] = number, value
    return pairs
