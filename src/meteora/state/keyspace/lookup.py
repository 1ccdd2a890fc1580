"""The fast path for reading the current values of many single keys consistently.

It can run on a thread while the state machine writes.
"""

from collections.abc import Sequence

from meteora.errors import Corruption
from meteora.state.keyspace.database import Records
from meteora.state.keyspace.records import LATEST, inline_value, is_inline, value_key
from meteora.state.legacy.conversion import UNCONVERTED, UNCONVERTED_KEY


def values_of(records: Records, keys: Sequence[bytes]) -> list[bytes | None]:
    """Return the values of `keys` in order, with None for missing keys."""
    missing: set[bytes] = set()
    while True:
        values, large = _look_up(records, keys)
        found = records.get_many(list(large.values())) if large else []
        if None not in found:
            break
        # A key may have changed, and its history been compacted, between the two reads.
        before, missing = missing, {each for each, value in zip(large.values(), found, strict=True) if value is None}
        if before & missing:
            raise Corruption("the large value of a key's latest version is missing")
    for position, value in zip(large, found, strict=True):
        values[position] = value
    return values


def _look_up(records: Records, keys: Sequence[bytes]) -> tuple[list[bytes | None], dict[int, bytes]]:
    """Return the inline values, and the record keys of large values by position."""
    found = records.get_many([*[LATEST + key for key in keys], UNCONVERTED_KEY])
    old: list[bytes | None] = []
    if found.pop() is not None:
        # A key is converted in one write, so both of its records are read together.
        found = records.get_many([*[LATEST + key for key in keys], *[UNCONVERTED + key for key in keys]])
        found, old = found[: len(keys)], found[len(keys) :]
    values: list[bytes | None] = []
    large = {}
    for position, record in enumerate(found):
        if record is None:
            values.append(old[position] if old else None)
        elif is_inline(record):
            values.append(inline_value(record))
        else:
            values.append(None)
            large[position] = value_key(keys[position], record)
    return values, large
