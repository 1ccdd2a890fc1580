"""The latest versions of keys, as the next command finds them.

A batch that is being made is not in the database yet, so `LatestVersions` has what it writes. It also caches
versions of earlier batches, because each put needs the one that it replaces. There are two generations of them. The
younger one has all keys that the current batch names. Once it is full, it replaces the older one.

Scans see the database only. So a command that scans has a batch of its own.

The reader answers gets from these versions. Without that, a get takes 1.4 times the CPU.
"""

from collections.abc import Callable, Iterable, Iterator
from typing import Final

from meteora.errors import Corruption
from meteora.state.keyspace.database import Records
from meteora.state.keyspace.records import LATEST, inline_value, is_inline, revision_of, value_key

CACHED_KEYS: Final = 16_384
"""Keys of one generation."""

CACHED_BYTES: Final = 8 << 20
"""Bytes of keys and versions of one generation."""

KEYS_IN_STEP: Final = 16
"""Keys that a scan passes between two steps."""


class LatestVersions:
    """The latest versions of keys, without long values."""

    def __init__(self, records: Records) -> None:
        self.records = records
        """Where the versions are that are not cached. It can be replaced by others that hold the same."""
        self.recent: dict[bytes, bytes | None] = {}
        """The younger generation: versions by key, None for a key that does not exist."""
        self.recent_bytes = 0
        """Bytes of `recent`. Code that replaces a version there adds the difference."""
        self._older: dict[bytes, bytes | None] = {}
        self.unwritten_values: dict[bytes, bytes] = {}
        """Long values of this batch, by the keys of their records."""
        self.scanned: dict[tuple[bytes, bytes], list[tuple[bytes, bytes]]] = {}
        """Records that were read for this batch, by the bounds of their ranges."""
        self.step: Callable[[], None] = go_on
        """Called now and then during a scan."""
        self._is_long = False

    def begin(self, keys: Iterable[bytes], step: Callable[[], None] | None) -> None:
        """Begin a batch, with the versions of all these keys in `recent`. For `step` see `Keyspace.begin`."""
        self._is_long = step is not None
        self.step = step or go_on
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
        """Return the version of a key; None if the key does not exist. Raises `KeyError` if that is not in memory."""
        return self.recent[key] if key in self.recent else self._older[key]

    def replace(self, key: bytes, record: bytes | None) -> None:
        """Note the new version of a key. A long command changes too many: `forget` comes at its end."""
        if key in self.recent:
            self.recent_bytes += len(record or b"") - len(self.recent[key] or b"")
            self.recent[key] = record
        elif not self._is_long:
            self._remember(key, record)

    def scan(self, lower: bytes, upper: bytes) -> Iterator[tuple[bytes, bytes]]:
        """The keys between two record keys with their versions, as of the last write."""
        step = self.step
        # A scan that finds no key may still pass many deleted ones.
        step()
        known = self.scanned.get((lower, upper))
        for count, (record_key, record) in enumerate(self.records.scan(lower, upper) if known is None else known, 1):
            yield record_key[1:], record
            if not count % KEYS_IN_STEP:
                step()

    def value(self, key: bytes, record: bytes) -> bytes:
        """The value of a version. Raises `Corruption` if it is not there."""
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
        """Begin another generation if this one is full: the batch is complete."""
        self.unwritten_values.clear()
        self.scanned.clear()
        if len(self.recent) >= CACHED_KEYS or self.recent_bytes >= CACHED_BYTES:
            self._older, self.recent, self.recent_bytes = self.recent, {}, 0

    def forget(self) -> None:
        """Forget all cached versions."""
        self._older, self.recent, self.recent_bytes = {}, {}, 0


def go_on() -> None:
    """Take no pause."""
