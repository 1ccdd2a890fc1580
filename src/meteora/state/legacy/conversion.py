"""Incremental conversion of the keys written below feature level 2.

Below level 2, a value is stored under `k` plus its key, without a header. When the level is raised, all existing keys
count as created at revision 1. Rewriting them all at once would be slow, so each applied command entry converts one
page in key order. The state has both formats until the last page is done.

During the conversion, `Unconverted` sits between the keyspace and the database. It presents legacy records as versions
at revision 1, and removes a key's legacy record whenever the key is written.
"""

from collections.abc import Callable, Iterator, Sequence
from heapq import merge
from itertools import islice
from typing import Final

from meteora.state.keyspace.database import Batch, Records
from meteora.state.keyspace.reads import View
from meteora.state.keyspace.records import (
    GARBAGE,
    INLINE_BYTES,
    LARGE,
    LATEST,
    Version,
    apart_bytes_of,
    decode_garbage_key,
    encode_revision,
    large_key,
    latest_key,
)

UNCONVERTED: Final = b"k"

UNCONVERTED_KEY: Final = b"mlegacy"
"""Key of the record that holds the next key to convert. It exists until the conversion is complete."""

FIRST_REVISION: Final = 1
"""The create revision of all keys that predate revisions."""

PAGE_KEYS: Final = 200
"""Maximum keys converted per page: about 0.3 ms with small values."""

_END: Final = bytes([UNCONVERTED[0] + 1])
_FIRST: Final = encode_revision(FIRST_REVISION)
_FIRST_LARGE: Final = large_key(FIRST_REVISION, b"")


def converted(value: bytes) -> bytes:
    """Return the version record for a legacy key with this value."""
    return Version(FIRST_REVISION, FIRST_REVISION, 1, 0, 0, apart_bytes_of(value)).encode(value)


_Pairs = Iterator[tuple[bytes, bytes]]
_Scan = Callable[[bytes, bytes], _Pairs]


class Unconverted:
    """The records of a state in which keys from `next_key` on may still be in the legacy format."""

    def __init__(self, records: Records, next_key: bytes) -> None:
        self._records = records
        self.next_key = next_key
        self._page: dict[bytes, bytes] = {}
        """Keys to be converted with this batch, and their values."""
        self._page_end: bytes | None = None
        """The start key of the next page, or None after the last page."""

    def get_many(self, keys: Sequence[bytes]) -> list[bytes | None]:
        """Return the records under `keys`, falling back to legacy records."""
        found = self._records.get_many(keys)
        missing = [place for place, record in enumerate(found) if record is None and self._may_be_old(keys[place])]
        old = self._records.get_many([UNCONVERTED + _key_of(keys[place]) for place in missing]) if missing else []
        for place, value in zip(missing, old, strict=True):
            if value is None:
                continue
            found[place] = value if keys[place].startswith(LARGE) else converted(value)
        return found

    def _may_be_old(self, record_key: bytes) -> bool:
        return record_key.startswith((LATEST, _FIRST_LARGE)) and _key_of(record_key) >= self.next_key

    def scan(self, lower: bytes, upper: bytes, *, backwards: bool = False) -> Iterator[tuple[bytes, bytes]]:
        """Scan records, including legacy keys. Latest versions can only be scanned in ascending order."""
        if lower.startswith(LATEST):
            return _merged(self._records.scan, lower, upper)
        return self._records.scan(lower, upper, backwards=backwards)

    def begin(self, batch: Batch) -> Batch:
        """Load the next page, and wrap `batch` so that changing a key also removes its legacy record."""
        page = list(islice(self._records.scan(UNCONVERTED + self.next_key, _END), PAGE_KEYS))
        self._page = {record_key[1:]: value for record_key, value in page}
        self._page_end = page[-1][0][1:] + b"\x00" if len(page) == PAGE_KEYS else None
        return _Removing(batch, self._records, self._page)

    def convert_page(self, batch: Batch) -> bool:
        """Convert the current page, except for keys that this batch changed. Return whether more may remain."""
        for key, value in self._page.items():
            batch.put(latest_key(key), converted(value))
            if len(value) > INLINE_BYTES:
                batch.put(large_key(FIRST_REVISION, key), value)
            batch.delete(UNCONVERTED + key)
        if self._page_end is None:
            return False
        self.next_key = self._page_end
        return True


class _Removing:
    """See `Unconverted.begin`."""

    def __init__(self, batch: Batch, records: Records, page: dict[bytes, bytes]) -> None:
        self._batch = batch
        self._records = records
        self._page = page

    def put(self, record_key: bytes, record: bytes, /) -> None:
        if record_key.startswith(LATEST):
            self._remove(record_key[1:])
        elif record_key.startswith(GARBAGE) and record == _FIRST:
            self._keep_value(decode_garbage_key(record_key))
        self._batch.put(record_key, record)

    def delete(self, record_key: bytes, /) -> None:
        if record_key.startswith(LATEST):
            self._remove(record_key[1:])
        self._batch.delete(record_key)

    def delete_range(self, lower: bytes, upper: bytes, /) -> None:
        if lower.startswith(LATEST):
            self._batch.delete_range(*_unconverted_range(lower, upper))
            for key in [each for each in self._page if lower <= latest_key(each) < upper]:
                del self._page[key]
        self._batch.delete_range(lower, upper)

    def _remove(self, key: bytes) -> None:
        self._page.pop(key, None)
        self._batch.delete(UNCONVERTED + key)

    def _keep_value(self, key: bytes) -> None:
        """Copy a changing key's large value from its legacy record, if any, because the history needs it."""
        (value,) = self._records.get_many([UNCONVERTED + key])
        if value is not None:
            self._batch.put(large_key(FIRST_REVISION, key), value)


class UnconvertedView:
    """A view of a partially converted state."""

    def __init__(self, view: View) -> None:
        self._view = view

    def get(self, key: bytes) -> bytes | None:
        """Return the record under a key, falling back to the legacy record."""
        record = self._view.get(key)
        if record is not None or not key.startswith((LATEST, _FIRST_LARGE)):
            return record
        value = self._view.get(UNCONVERTED + _key_of(key))
        return converted(value) if value is not None and key.startswith(LATEST) else value

    def get_fixed(self, keys: list[bytes]) -> list[bytes | None]:
        """See `View.get_fixed`."""
        return [self.get(key) for key in keys]

    def scan(self, lower: bytes, upper: bytes, *, backwards: bool = False) -> Iterator[tuple[bytes, bytes]]:
        """Scan records, including legacy keys. Latest versions can only be scanned in ascending order."""
        if lower.startswith(LATEST):
            return _merged(self._view.scan, lower, upper)
        return self._view.scan(lower, upper, backwards=backwards)

    def page(self, lower: bytes, upper: bytes, count: int) -> list[tuple[bytes, bytes]]:
        """See `View.page`."""
        return list(islice(self.scan(lower, upper), count))

    def count(self, lower: bytes, upper: bytes, step: Callable[[], None] = lambda: None) -> int:
        """See `View.count`."""
        count = self._view.count(lower, upper, step)
        return count + self._view.count(*_unconverted_range(lower, upper), step) if lower.startswith(LATEST) else count


def _merged(scan: _Scan, lower: bytes, upper: bytes) -> _Pairs:
    """Merge the converted and legacy versions in a range. No key has both."""
    old = ((latest_key(key[1:]), converted(value)) for key, value in scan(*_unconverted_range(lower, upper)))
    return merge(scan(lower, upper), old, key=lambda pair: pair[0])


def _unconverted_range(lower: bytes, upper: bytes) -> tuple[bytes, bytes]:
    """Return the bounds of the legacy records for a range of latest versions."""
    return UNCONVERTED + lower[1:], UNCONVERTED + upper[1:] if upper.startswith(LATEST) else _END


def _key_of(record_key: bytes) -> bytes:
    return record_key[1:] if record_key.startswith(LATEST) else record_key[len(_FIRST_LARGE) :]
