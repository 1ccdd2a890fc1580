"""Reads that need no more than the latest versions in memory: they take a lookup, not the way to a thread and back."""

from collections.abc import Iterator
from typing import Any, Final

from meteora.state.keyspace.cache.ranges import RangeCache
from meteora.state.keyspace.cache.versions import LatestVersions
from meteora.state.keyspace.leases import Leases
from meteora.state.keyspace.records import LATEST, inline_value, is_inline

SMALL_KEYS: Final = 256
"""Keys of a small range. It is cached as a whole, whatever a request wants of it, and the event loop may sort it."""

BRIEF_PAIRS: Final = 32
"""Keys of a range in a view for brief reads."""


class NotCached(Exception):
    """A read needs a record that is not in memory."""


class CachedView:
    """The latest versions in memory, as a `View`. Every other read raises `NotCached`."""

    def __init__(self, versions: LatestVersions, runs: RangeCache, leases: Leases, *, is_brief: bool = False) -> None:
        """`is_brief`: a range of more than `BRIEF_PAIRS` keys counts as not cached."""
        self.leases = leases
        self._versions = versions
        self._runs = runs
        self._is_brief = is_brief

    def get(self, key: bytes) -> bytes | None:
        """As `View`."""
        if not key.startswith(LATEST):
            raise NotCached
        return self._record(key[len(LATEST) :])

    def value(self, key: bytes) -> bytes | None:
        """Return the value of a key; None if the key does not exist."""
        record = self._record(key)
        if record is None:
            return None
        if not is_inline(record):
            raise NotCached
        return inline_value(record)

    def pairs(self, lower: bytes, upper: bytes) -> list[bytes]:
        """Return the keys from one place up to, not including, the other, as `encode_pair` does."""
        pairs = self._runs.read(lower, upper)
        if pairs is None or (self._is_brief and len(pairs) > BRIEF_PAIRS):
            raise NotCached
        return pairs

    def _record(self, key: bytes) -> bytes | None:
        try:
            return self._versions.cached(key)
        except KeyError:
            raise NotCached from None

    def get_fixed(self, keys: list[bytes]) -> list[bytes | None]:  # noqa: ARG002
        """As `View`."""
        raise NotCached

    def scan(self, *_: Any, **__: Any) -> Iterator[tuple[bytes, bytes]]:
        """As `View`."""
        raise NotCached

    def page(self, lower: bytes, upper: bytes, count: int) -> list[tuple[bytes, bytes]]:
        """As `View`, for small ranges."""
        records = self._runs.records(lower, upper, BRIEF_PAIRS if self._is_brief else SMALL_KEYS)
        if records is None:
            raise NotCached
        return records[:count]

    def count(self, *_: Any, **__: Any) -> int:
        """As `View`."""
        raise NotCached
