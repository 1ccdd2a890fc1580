"""The latest versions of keys, as seen by the next command.

The current batch is not in the database yet, so `LatestVersions` holds its writes. It also caches versions from earlier
batches, because each put needs the version that it replaces. The cache has two generations. The younger one holds all
single keys that the current batch uses. If it is full at the end of a batch, it replaces the older one.

Scans see only the database, so a command that scans must not depend on earlier changes in its batch.

The reader also serves gets from this cache. Without it, a get takes 1.4 times the CPU.
"""

from collections.abc import Callable, Iterable, Iterator
from typing import Final

from meteora.errors import Corruption
from meteora.state.keyspace.database import Records
from meteora.state.keyspace.records import LATEST, inline_value, is_inline, revision_of, value_key

CACHED_KEYS: Final = 16_384
"""Number of keys at which a generation is full."""

CACHED_BYTES: Final = 8 << 20
"""Bytes of keys and versions at which a generation is full."""

KEYS_PER_STEP: Final = 16
"""Keys scanned between two calls to `step`."""


class LatestVersions:
    """The latest versions of keys, excluding large values."""

    def __init__(self, records: Records) -> None:
        self.records = records
        """The source for cache misses. It may be replaced by another source with the same content."""
        self.recent: dict[bytes, bytes | None] = {}
        """The younger generation: versions by key, None for a key that does not exist."""
        self.recent_bytes = 0
        """Total bytes of the keys and versions in `recent`."""
        self._older: dict[bytes, bytes | None] = {}
        self.unwritten_values: dict[bytes, bytes] = {}
        """Large values written by this batch, by record key."""
        self.scanned: dict[tuple[bytes, bytes], list[tuple[bytes, bytes]]] = {}
        """Records prefetched for this batch, by range bounds."""
        self.step: Callable[[], None] = no_op
        """Callback that scans invoke periodically."""
        self._is_long = False

    def begin(self, keys: Iterable[bytes], step: Callable[[], None] | None) -> None:
        """Start a batch and load the versions of `keys` into `recent`. For `step`, see `Keyspace.begin`."""
        self._is_long = step is not None
        self.step = step or no_op
        recent, older = self.recent, self._older
        missing = [key for key in keys if key not in recent]
        if not missing:
            return
        unknown = []
        for key in dict.fromkeys(missing):
            if key in older:
                self._remember(key, older[key])
            else:
                unknown.append(key)
        if unknown:
            found = self.records.get_many([LATEST + key for key in unknown])
            for key, record in zip(unknown, found, strict=True):
                self._remember(key, record)

    def _remember(self, key: bytes, record: bytes | None) -> None:
        self.recent[key] = record
        self.recent_bytes += len(key) + len(record or b"")

    def cached(self, key: bytes) -> bytes | None:
        """Return a key's version, or None if the key does not exist. Raises `KeyError` on a cache miss."""
        return self.recent[key] if key in self.recent else self._older[key]

    def replace(self, key: bytes, record: bytes | None) -> None:
        """Cache a key's new version, or None for a deletion.

        A long-running command only updates keys that are already in `recent`, so `forget` must be called after it.
        """
        if key in self.recent:
            self.recent_bytes += len(record or b"") - len(self.recent[key] or b"")
            self.recent[key] = record
        elif not self._is_long:
            self._remember(key, record)

    def scan(self, lower: bytes, upper: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Yield the keys between two record keys with their versions, as of the last write."""
        step = self.step
        # A scan that finds no key may still skip many tombstones.
        step()
        known = self.scanned.get((lower, upper))
        for count, (record_key, record) in enumerate(self.records.scan(lower, upper) if known is None else known, 1):
            yield record_key[1:], record
            if not count % KEYS_PER_STEP:
                step()

    def value(self, key: bytes, record: bytes) -> bytes:
        """Return the value of a version. Raises `Corruption` if it is missing."""
        if is_inline(record):
            return inline_value(record)
        record_key = value_key(key, record)
        value = self.unwritten_values.get(record_key)
        if value is None:
            (value,) = self.records.get_many([record_key])
        if value is None:
            raise Corruption(f"a value written at revision {revision_of(record)} is missing")
        return value

    def end_batch(self) -> None:
        """Finish the batch, and start a new generation if the current one is full."""
        self.unwritten_values.clear()
        self.scanned.clear()
        if len(self.recent) >= CACHED_KEYS or self.recent_bytes >= CACHED_BYTES:
            self._older, self.recent, self.recent_bytes = self.recent, {}, 0

    def forget(self) -> None:
        """Forget all cached versions."""
        self._older, self.recent, self.recent_bytes = {}, {}, 0


def no_op() -> None:
    """Do nothing. This is the default `step` callback."""
