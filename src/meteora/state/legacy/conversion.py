"""Takes over the keys that feature levels below 2 have left, beside the work.

Below level 2 a key's value stands under `k` and the key, without a header. The instant at which the level is raised is
revision 1: every key that is there was created by it. To rewrite them all takes long. So each entry that is applied
converts a page of them, in their order, and until the last one the state has both forms.

Until then `Unconverted` stands between the keyspace and the database. It shows the old records as versions of revision
1, and removes the old record of a key whenever a version of that key is written.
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
"""The record of the next key to convert. It is there until all are."""

FIRST_REVISION: Final = 1
"""The revision that created all keys which were there before there were revisions."""

PAGE_KEYS: Final = 200
"""Keys that are converted in one write: it holds up the loop for some 0.3 ms."""

_END: Final = bytes([UNCONVERTED[0] + 1])
_FIRST: Final = encode_revision(FIRST_REVISION)
_FIRST_LARGE: Final = large_key(FIRST_REVISION, b"")


def converted(value: bytes) -> bytes:
    """The record of the first version of a key with this value."""
    return Version(FIRST_REVISION, FIRST_REVISION, 1, 0, 0, apart_bytes_of(value)).encode(value)


_Pairs = Iterator[tuple[bytes, bytes]]
_Scan = Callable[[bytes, bytes], _Pairs]


class Unconverted:
    """The records of a state, with the keys from `next_key` on perhaps not converted."""

    def __init__(self, records: Records, next_key: bytes) -> None:
        self._records = records
        self.next_key = next_key
        self._page: dict[bytes, bytes] = {}
        """Keys to be converted with this batch, and their values."""
        self._page_end: bytes | None = None
        """Where the next page begins; None if there is none."""

    def get_many(self, keys: Sequence[bytes]) -> list[bytes | None]:
        """As `Records`."""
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
        """As `Records`; versions ascending only."""
        if lower.startswith(LATEST):
            return _merged(self._records.scan, lower, upper)
        return self._records.scan(lower, upper, backwards=backwards)

    def begin(self, batch: Batch) -> Batch:
        """A batch that does the same as `batch`, and removes the old record of each key that changes."""
        page = list(islice(self._records.scan(UNCONVERTED + self.next_key, _END), PAGE_KEYS))
        self._page = {record_key[1:]: value for record_key, value in page}
        self._page_end = page[-1][0][1:] + b"\x00" if len(page) == PAGE_KEYS else None
        return _Removing(batch, self._records, self._page)

    def convert_page(self, batch: Batch) -> bool:
        """Convert the next keys, but for those that this batch has changed. Returns whether there are more."""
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
        """History needs the long value of a key that changes: put it into a record of its own, if it is in none."""
        (value,) = self._records.get_many([UNCONVERTED + key])
        if value is not None:
            self._batch.put(large_key(FIRST_REVISION, key), value)


class UnconvertedView:
    """A view of such a state."""

    def __init__(self, view: View) -> None:
        self._view = view

    def get(self, key: bytes) -> bytes | None:
        """As `View`."""
        record = self._view.get(key)
        if record is not None or not key.startswith((LATEST, _FIRST_LARGE)):
            return record
        value = self._view.get(UNCONVERTED + _key_of(key))
        return converted(value) if value is not None and key.startswith(LATEST) else value

    def get_fixed(self, keys: list[bytes]) -> list[bytes | None]:
        """As `View`."""
        return [self.get(key) for key in keys]

    def scan(self, lower: bytes, upper: bytes, *, backwards: bool = False) -> Iterator[tuple[bytes, bytes]]:
        """As `View`; versions ascending only."""
        if lower.startswith(LATEST):
            return _merged(self._view.scan, lower, upper)
        return self._view.scan(lower, upper, backwards=backwards)

    def page(self, lower: bytes, upper: bytes, count: int) -> list[tuple[bytes, bytes]]:
        """As `View`."""
        return list(islice(self.scan(lower, upper), count))

    def count(self, lower: bytes, upper: bytes, step: Callable[[], None] = lambda: None) -> int:
        """As `View`."""
        count = self._view.count(lower, upper, step)
        return count + self._view.count(*_unconverted_range(lower, upper), step) if lower.startswith(LATEST) else count


def _merged(scan: _Scan, lower: bytes, upper: bytes) -> _Pairs:
    """The versions in a range of records, with those that are not converted. No key has both."""
    old = ((latest_key(key[1:]), converted(value)) for key, value in scan(*_unconverted_range(lower, upper)))
    return merge(scan(lower, upper), old, key=lambda pair: pair[0])


def _unconverted_range(lower: bytes, upper: bytes) -> tuple[bytes, bytes]:
    """Return where the old records are of a range of versions."""
    return UNCONVERTED + lower[1:], UNCONVERTED + upper[1:] if upper.startswith(LATEST) else _END


def _key_of(record_key: bytes) -> bytes:
    return record_key[1:] if record_key.startswith(LATEST) else record_key[len(_FIRST_LARGE) :]
