"""Values are looked up on a thread, while the state changes."""

from collections.abc import Sequence

import pytest

from meteora.errors import Corruption
from meteora.state.keyspace.lookup import values_of
from meteora.state.keyspace.records import Version, large_key, latest_key


class ChangingRecords:
    """The records of one key, whose long value is replaced, and removed from history, after each lookup."""

    def __init__(self, changes: int) -> None:
        self.revision = 2
        self._changes = changes

    def get_many(self, keys: Sequence[bytes]) -> list[bytes | None]:
        records = {
            latest_key(b"key"): Version(self.revision, 1, 1, 0, 0, 5_000).encode(b""),
            large_key(self.revision, b"key"): b"%d" % self.revision,
        }
        if self._changes:
            self._changes -= 1
            self.revision += 1
        return [records.get(key) for key in keys]


def test_long_value_is_found_however_often_it_changes() -> None:
    records = ChangingRecords(changes=9)
    assert values_of(records, [b"key", b"other"]) == [b"%d" % records.revision, None]


def test_long_value_that_is_not_there_is_corruption() -> None:
    records = ChangingRecords(changes=0)
    get_many = records.get_many
    records.get_many = lambda keys: [None if value and value.isdigit() else value for value in get_many(keys)]
    with pytest.raises(Corruption, match="the large value"):
        values_of(records, [b"key"])
