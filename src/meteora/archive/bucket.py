"""A location in S3 or a similar store. The library takes its endpoint and credentials from the environment."""

import io
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from datetime import timedelta
from typing import Final

import obstore
from obstore.exceptions import BaseError
from obstore.store import from_url

from meteora.archive.location import Chunks, Location, Write, missing
from meteora.errors import ArchiveUnavailable, ConfigurationError

PART_BYTES: Final = 8 << 20
"""Bytes in one request. S3 takes 10,000 parts for a file."""

RETRIES: Final = 5
FIRST_PAUSE: Final = timedelta(milliseconds=100)
LONGEST_PAUSE: Final = timedelta(seconds=1)
"""The library's own pauses grow to 15 s, and would delay the archive long after an outage."""


class Bucket(Location):
    """The files below a URL."""

    def __init__(self, url: str) -> None:
        self._url = url.rstrip("/")
        try:
            self._store = from_url(
                url,
                retry_config={
                    "max_retries": RETRIES,
                    "backoff": {"init_backoff": FIRST_PAUSE, "max_backoff": LONGEST_PAUSE, "base": 2},
                    "retry_timeout": timedelta(minutes=1),
                },
            )
        except (BaseError, ValueError) as error:
            raise ConfigurationError(f"{url} can't be used: {_first_line(error)}") from None

    def sizes(self, folder: str = "", after: str = "") -> dict[str, int]:
        """See `Location`."""
        with self._errors(folder):
            pages = obstore.list(self._store, folder or None, offset=after or None, chunk_size=1_000)
            return {each["path"]: each["size"] for page in pages for each in page}

    def open(self, name: str) -> io.BufferedReader:
        """See `Location`."""
        return io.BufferedReader(Chunks(self._parts(name)))

    def _parts(self, name: str) -> Iterator[bytes]:
        """Yield a file by short requests: the library limits the time of each, however slowly its reader works."""
        with self._errors(name):
            try:
                size_bytes = obstore.head(self._store, name)["size"]
                for start in range(0, size_bytes, PART_BYTES):
                    end = min(start + PART_BYTES, size_bytes)
                    yield obstore.get_range(self._store, name, start=start, end=end).to_bytes()
            except FileNotFoundError:
                raise missing(name) from None

    @contextmanager
    def create(self, name: str) -> Iterator[Write]:
        """See `Location`."""
        with self._errors(name):
            # As a context manager, the writer would also complete the file after an error.
            writer = obstore.open_writer(self._store, name, buffer_size=PART_BYTES, max_concurrency=2)
            yield writer.write
            writer.close()

    def delete(self, name: str) -> None:
        """See `Location`."""
        with self._errors(name), suppress(FileNotFoundError):
            obstore.delete(self._store, name)

    def remove_partial_files(self) -> None:
        """Do nothing: only a lifecycle rule of the bucket can find unfinished uploads."""

    @contextmanager
    def _errors(self, name: str) -> Iterator[None]:
        try:
            yield
        except (BaseError, OSError) as error:
            raise ArchiveUnavailable(f"{self._url}/{name}: {_first_line(error)}") from error


def _first_line(error: Exception) -> str:
    """Return the library's message without its debug output."""
    return str(error).partition("\n\nDebug source")[0]
