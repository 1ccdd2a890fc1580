"""An archive location in S3 or a similar store. obstore reads the endpoint and credentials from the environment."""

import io
import os
import re
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from datetime import timedelta
from itertools import chain
from typing import Final

import obstore
from obstore.exceptions import BaseError
from obstore.store import MemoryStore, ObjectStore, from_url

from meteora.archive.location import Chunks, Location, missing
from meteora.errors import ArchiveUnavailable, ConfigurationError

PART_BYTES: Final = 8 << 20
"""Bytes per upload part and per range request. S3 allows 10,000 parts per multipart upload."""

SHORT_BYTES: Final = 1 << 20
LONG_TIMEOUT: Final = "120s"
"""Default timeout for requests larger than `SHORT_BYTES`. obstore's own 30 s is too short on a slow link."""

RETRIES: Final = 5
FIRST_PAUSE: Final = timedelta(milliseconds=100)
LONGEST_PAUSE: Final = timedelta(seconds=1)
"""Maximum retry backoff. obstore's default of 15 s would delay archiving long after an outage."""


class Bucket(Location):
    """The objects under a URL prefix."""

    def __init__(self, url: str) -> None:
        self._url = url.rstrip("/")
        # The archive deletes one file at a time, and some servers do not support bulk deletes.
        self._store = _store_at(url, AWS_DISABLE_BULK_DELETE="true")
        self._long_timeout_store = _store_at(url, AWS_TIMEOUT=LONG_TIMEOUT)
        if isinstance(self._store, MemoryStore):
            raise ConfigurationError(f"{url} is not persistent: specify a directory or a bucket")

    def _store_for(self, size_bytes: int) -> ObjectStore:
        return self._long_timeout_store if size_bytes > SHORT_BYTES else self._store

    def sizes(self, folder: str = "", after: str = "") -> dict[str, int]:
        """See `Location`."""
        with self._errors(folder):
            pages = obstore.list(self._store, folder or None, offset=after or None, chunk_size=1_000)
            return {each["path"]: each["size"] for page in pages for each in page}

    def open(self, name: str) -> io.BufferedReader:
        """See `Location`."""
        return io.BufferedReader(Chunks(self._parts(name)))

    def _parts(self, name: str) -> Iterator[bytes]:
        """Yield a file in range requests, because obstore's request timeout includes time spent by a slow consumer."""
        with self._errors(name):
            try:
                size_bytes = obstore.head(self._store, name)["size"]
                for start in range(0, size_bytes, PART_BYTES):
                    end = min(start + PART_BYTES, size_bytes)
                    yield obstore.get_range(self._store_for(end - start), name, start=start, end=end).to_bytes()
            except FileNotFoundError:
                raise missing(name) from None

    def write(self, name: str, parts: Iterable[bytes]) -> None:
        """See `Location`. The library aborts an upload that fails."""
        source = io.BufferedReader(Chunks(parts))
        first = source.read(PART_BYTES)
        with self._errors(name):
            if len(first) < PART_BYTES:
                obstore.put(self._store_for(len(first)), name, first, use_multipart=False)
                return
            # Concurrent parts would each take longer, and a node waits only two minutes for a stalled backup reader.
            chunks = chain([first], iter(lambda: source.read(PART_BYTES), b""))
            obstore.put(self._long_timeout_store, name, chunks, chunk_size=PART_BYTES, max_concurrency=1)

    def delete(self, name: str) -> None:
        """See `Location`."""
        with self._errors(name), suppress(FileNotFoundError):
            obstore.delete(self._store, name)

    def remove_partial_files(self) -> None:
        """Do nothing: only a bucket lifecycle rule can clean up incomplete uploads."""

    @contextmanager
    def _errors(self, name: str) -> Iterator[None]:
        try:
            yield
        except (BaseError, OSError) as error:
            reason = _error_summary(error)
            if re.search("content-md5|x-amz-checksum", reason, re.IGNORECASE):
                reason += ". A bucket with Object Lock needs AWS_CHECKSUM_ALGORITHM=sha256"
            raise ArchiveUnavailable(f"{self._url}/{name}: {reason}") from error


def _store_at(url: str, **defaults: str) -> ObjectStore:
    """Return a store, using `defaults` for unset environment variables.

    Passing them as `client_options` would discard the options set in the environment.
    """
    added = {name: value for name, value in defaults.items() if name not in os.environ}
    os.environ.update(added)
    try:
        return from_url(
            url,
            retry_config={
                "max_retries": RETRIES,
                "backoff": {"init_backoff": FIRST_PAUSE, "max_backoff": LONGEST_PAUSE, "base": 2},
                "retry_timeout": timedelta(minutes=1),
            },
        )
    except (BaseError, ValueError) as error:
        raise ConfigurationError(f"{url} can't be used: {_error_summary(error)}") from None
    finally:
        for name in added:
            del os.environ[name]


def _error_summary(error: Exception) -> str:
    """Return the library's message without its debug output."""
    return str(error).partition("\n\nDebug source")[0]
