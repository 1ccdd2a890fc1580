"""Options for point-in-time reads from a cluster or an archive."""

import functools
import warnings
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from datetime import UTC, datetime
from math import inf
from typing import TYPE_CHECKING, Any, Final

import click

from meteora.cli.connection import with_client, with_client_options
from meteora.cli.output import warn
from meteora.cli.parameters import TEXT

if TYPE_CHECKING:
    from meteora.archive.choice import Target
    from meteora.archive.moment import Pairs

REVISION: Final = click.IntRange(1, (1 << 63) - 1)

with_archive = click.option(
    "--from-archive",
    "archive",
    metavar="LOCATION",
    type=TEXT,
    help="Read from a directory or URL written by `meteora archive`.",
)


class UnlessArchive(click.Argument):
    """An argument that is required unless --from-archive is given."""

    def value_is_missing(self, value: Any) -> bool:
        """Return whether both the argument and --from-archive are missing. Click processes missing parameters last."""
        source = click.get_current_context().get_parameter_source("archive")
        return source is not click.core.ParameterSource.COMMANDLINE and super().value_is_missing(value)


def or_from_archive(read: Callable[..., int]) -> Callable[[Callable[..., int]], Callable[..., int]]:
    """Decorate like `with_client`, but with --from-archive, call `read` with all options instead of connecting."""

    def decorate(command: Callable[..., int]) -> Callable[..., int]:
        # Wrap the command in a partial, so that `with_client` does not add a second set of options to it.
        connected = with_client(functools.partial(command))

        @with_archive
        @with_client_options
        @functools.wraps(command)
        def either(archive: str | None, **options: Any) -> int:
            return connected(**options) if archive is None else read(archive, **options)

        return either

    return decorate


def selecting(name: bytes, *, is_prefix: bool) -> Callable[[bytes], bool]:
    """Return a predicate that matches `name` exactly, or as a prefix if `is_prefix`."""
    return lambda key: key.startswith(name) if is_prefix else key == name


def target_of(revision: int | None, at: str | None) -> "Target":
    """Return the point in time selected by --revision or --at. The default is the end of the archive."""
    from meteora.archive.choice import Target  # noqa: PLC0415  slow import
    from meteora.client.core.moments import past_time  # noqa: PLC0415  slow import

    if revision is not None and at is not None:
        raise click.UsageError("--revision and --at are mutually exclusive")
    return Target(
        inf if revision is None else revision,
        inf if at is None else past_time(at, datetime.now(UTC)).timestamp() * 1000,
    )


@contextmanager
def archived_pairs(
    archive: str, wants: Callable[[bytes], bool], revision: int | None, at: str | None
) -> Iterator["Pairs"]:
    """Yield the matching pairs at a point in time. Print that point to stderr unless `revision` is given."""
    from meteora.archive.choice import place_of  # noqa: PLC0415  slow import
    from meteora.archive.layout import moment_text  # noqa: PLC0415  slow import
    from meteora.archive.location import location_of  # noqa: PLC0415  slow import
    from meteora.archive.moment import moment_of  # noqa: PLC0415  slow import
    from meteora.archive.precision import warn_if_uncertain  # noqa: PLC0415  slow import

    target = target_of(revision, at)
    with moment_of(place_of(location_of(archive), target, warn), wants, warn) as moment:
        if revision is None:
            click.echo(f"meteora: as of {moment_text(moment.revision, moment.unix_ms)}", err=True)
        warn_if_uncertain(moment, target.unix_ms, warn)
        with closing(moment.pairs()) as pairs:
            yield pairs


def with_point_in_time(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add --revision and --at to a command, and print client warnings, such as for an imprecise time."""

    @functools.wraps(command)
    def with_warnings(**options: Any) -> Any:
        with warnings.catch_warnings(action="always", category=RuntimeWarning):
            warnings.showwarning = lambda message, *_, **__: warn(str(message))
            return command(**options)

    revision = click.option("--revision", metavar="REVISION", type=REVISION, help="Read as of this revision.")
    at = click.option(
        "--at", metavar="TIME", type=TEXT, help='Read as of this time: "15m ago", 14:30, or 2026-03-01T14:30:00Z.'
    )
    return revision(at(with_warnings))
