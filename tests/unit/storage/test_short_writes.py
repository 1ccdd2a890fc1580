"""A disk that fills up accepts part of a write without an error. The last write to a file must still fail."""

import pytest

from meteora.errors import DiskFailure, DiskFull
from meteora.storage.segment_files import SegmentFolder
from meteora.storage.snapshot_files import TablesWriter
from meteora.storage.throttle import Throttle
from tests.unit.storage.file_limits import no_file_above
from tests.unit.storage.snapshots import new_table


def test_short_write_fails_a_preallocated_segment(tmp_path):
    with no_file_above((1 << 20) - 1), pytest.raises((DiskFull, DiskFailure)):
        SegmentFolder(tmp_path).fill(1 << 20)


def test_short_write_fails_a_snapshot_table(tmp_path):
    writer = TablesWriter(tmp_path, Throttle(), new_table)
    with no_file_above(99_999), pytest.raises((DiskFull, DiskFailure)):
        writer._store([bytes(100_000)], tmp_path / "table")
