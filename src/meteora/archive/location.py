"""Archive storage in a directory or a bucket. All I/O blocks and can raise `ArchiveUnavailable`."""

import io
import os
import re
import secrets
import time
from abc import abstractmethod
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final, Protocol

from meteora.durable_files import OWNER_ONLY, PRIVATE_FILE, atomic_writer, make_directory, sync_directory
from meteora.errors import ArchiveDamaged, ArchiveUnavailable, ConfigurationError

PARTIAL: Final = ".partial"

ABANDONED_SECONDS: Final = 120.0
"""Seconds without growth after which a partial file counts as abandoned by a killed process."""

_MISTYPED_URL: Final = re.compile(r"\s*(s3a?|gs|az|azure|abfss?|https?|file|memory)(:(?!//)|;?//)", re.IGNORECASE)


class Location(Protocol):
    """A store of files with slash-separated names."""

    timeline: str = ""
    """The folder of the timeline that the user selected, or empty for all timelines."""

    @abstractmethod
    def sizes(self, folder: str = "", after: str = "") -> dict[str, int]:
        """Return the size in bytes of each file under `folder` whose name sorts after `after`."""

    @abstractmethod
    def open(self, name: str) -> io.BufferedReader:
        """Open a file. If it is missing, this call or a later read raises `ArchiveDamaged`."""

    @abstractmethod
    def write(self, name: str, parts: Iterable[bytes]) -> None:
        """Store a file atomically and durably."""

    @abstractmethod
    def delete(self, name: str) -> None:
        """Remove a file, if it exists."""

    @abstractmethod
    def remove_partial_files(self) -> None:
        """Remove partial files left by killed writers, if the storage allows it."""

    def put(self, name: str, content: bytes = b"") -> None:
        """Store a file whose content is already in memory."""
        self.write(name, [content])


def location_of(text: str) -> Location:
    """Parse a path or URL with an optional timeline suffix. Raises `ConfigurationError`."""
    found = re.fullmatch(r"(.*/)?(v\d+-[0-9a-f]{16})/*", text)
    location = _root_at((found[1] or ".") if found else text)
    location.timeline = found[2] if found else ""
    return location


def _root_at(text: str) -> Location:
    if not text:
        raise ConfigurationError(
            "the archive's location is empty: specify a directory, or a URL such as s3://bucket/path"
        )
    if found := _MISTYPED_URL.match(text):
        raise ConfigurationError(
            f"{text} is not a valid URL: start it with {found[1].lower()}://, or with ./ for a directory"
        )
    if "://" not in text or text.startswith("file://"):
        return Directory(Path(text.removeprefix("file://")))
    try:
        from meteora.archive.bucket import Bucket  # noqa: PLC0415  its library is optional
    except ModuleNotFoundError:
        raise ConfigurationError(f"{text} needs the library obstore: pip install 'meteora-kv[s3]'") from None
    return Bucket(text)


def missing(name: str) -> ArchiveDamaged:
    """Return the error for a file that does not exist."""
    return ArchiveDamaged(f"{name} is missing")


class Chunks(io.RawIOBase):
    """A file whose bytes come from an iterable."""

    def __init__(self, chunks: Iterable[bytes]) -> None:
        self._chunks = filter(None, chunks)
        self._rest = memoryview(b"")

    def readable(self) -> bool:
        """Return True."""
        return True

    def readinto(self, buffer: memoryview) -> int:  # type: ignore[override]  # a `BufferedReader` passes views
        """Fill the beginning of a buffer, and return the number of bytes."""
        rest = self._rest or memoryview(next(self._chunks, b""))
        count = min(len(buffer), len(rest))
        buffer[:count], self._rest = rest[:count], rest[count:]
        return count


class Directory(Location):
    """An archive location on a file system. The first write creates it, if needed, with owner-only access."""

    def __init__(self, root: Path) -> None:
        self._root = root
        self._partial_since: dict[tuple[Path, int], float] = {}
        """Monotonic time when each partial file was first seen at its size. An mtime may come from another host."""

    def sizes(self, folder: str = "", after: str = "") -> dict[str, int]:
        """See `Location`."""
        found: dict[str, int] = {}
        with self._errors(folder), suppress(FileNotFoundError), os.scandir(self._root / folder) as entries:
            for entry in entries:
                name = f"{folder}/{entry.name}" if folder else entry.name
                if not entry.is_dir():
                    with suppress(FileNotFoundError):
                        found |= {name: entry.stat().st_size} if name > after else {}
                elif entry.name != "lost+found":
                    found |= self.sizes(name, after)
        return found

    def open(self, name: str) -> io.BufferedReader:
        """See `Location`."""
        with self._errors(name):
            try:
                return (self._root / name).open("rb")
            except FileNotFoundError:
                raise missing(name) from None

    def write(self, name: str, parts: Iterable[bytes]) -> None:
        """See `Location`."""
        path = self._root / name
        with self._errors(name):
            for folder in reversed(path.parents[: name.count("/") + 1]):
                if not folder.is_dir():
                    make_directory(folder, OWNER_ONLY)
            with atomic_writer(path, path.with_name(f"tmp{secrets.token_hex(6)}{PARTIAL}"), PRIVATE_FILE) as file:
                file.writelines(parts)

    def delete(self, name: str) -> None:
        """See `Location`. Syncs the directory, because deletions must become durable in order."""
        with self._errors(name), suppress(FileNotFoundError):
            (self._root / name).unlink()
            sync_directory((self._root / name).parent)

    def remove_partial_files(self) -> None:
        """See `Location`."""
        with self._errors(""), suppress(FileNotFoundError):
            now, paths = time.monotonic(), self._root.glob(f"v*-*/**/tmp*{PARTIAL}")
            found = [(path, path.stat().st_size) for path in paths]
            self._partial_since = {each: self._partial_since.get(each, now) for each in found}
            for (path, _), since in self._partial_since.items():
                if now - since > ABANDONED_SECONDS:
                    path.unlink()

    @contextmanager
    def _errors(self, name: str) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            raise ArchiveUnavailable(f"{self._root / name}: {error.strerror}") from error
