"""The marks that date revisions: their records, their number, and wrong clocks."""

from bisect import bisect_left

import pytest

from meteora.errors import Corruption
from meteora.state import timeline as module
from meteora.state.keyspace.store import Revisions
from meteora.state.timeline import AGE_SHARE, CLOCKS_KEY, MARKS, THINNING_MS, Clocks, Mark, Timeline

EPOCH_MS = 1_800_000_000_000
YEAR_MS = 365 * 86_400_000

STORED = {
    b"mclocks": bytes.fromhex("0000000000000bb8 000001a3185c5bb8"),
    b"mtime\0\0\0\0\0\0\0\x07": bytes.fromhex("0000000000000040 00000000000003e8 000001a3185c53e8"),
}
"""Records as release 0.4.0 writes them."""


class Stored:
    """A timeline, and the records that it has written."""

    def __init__(self):
        self.timeline = Timeline()
        self.records = {}

    def add(self, revision, running_ms, lead_ms=0, compacted=0):
        clocks = Clocks(running_ms, EPOCH_MS + running_ms + lead_ms)
        for key, record in self.timeline.add(clocks, Revisions(revision, compacted), 64):
            if record is None:
                del self.records[key]
            else:
                self.records[key] = record

    def loaded(self):
        marks = sorted(each for each in self.records.items() if each[0].startswith(MARKS))
        return Timeline(self.records[CLOCKS_KEY], None, marks)


def test_records_keep_their_stored_form():
    stored = Stored()
    stored.add(7, 1_000)
    stored.add(7, 3_000)
    assert stored.records == STORED
    assert stored.loaded().marks == [Mark(7, 64, 1_000, EPOCH_MS + 1_000)]


@pytest.mark.parametrize("records", [(b"short", None, ()), (None, b"short", ()), (None, None, [(MARKS, bytes(32))])])
def test_damaged_record_is_refused(records):
    with pytest.raises(Corruption):
        Timeline(*records)


def test_marks_before_the_compacted_revision_are_dropped():
    stored = Stored()
    for revision in range(1, 6):
        stored.add(revision, revision * 1_000, compacted=revision - 1)
    assert [mark.revision for mark in stored.loaded().marks] == [4, 5]


def test_running_time_never_falls():
    stored = Stored()
    stored.add(1, 5_000)
    stored.add(2, 4_000)
    assert [mark.running_ms for mark in stored.timeline.marks] == [5_000, 5_000]


def test_thinning_keeps_few_marks_and_their_accuracy():
    stored, seconds = Stored(), 6 * 3_600
    for second in range(1, seconds + 1):
        stored.add(second, second * 1_000)
    revisions = [mark.revision for mark in stored.timeline.marks]
    assert stored.loaded().marks == stored.timeline.marks
    assert len(revisions) < 4_500
    for second in range(1, seconds):
        assert revisions[bisect_left(revisions, second)] - second <= (seconds - second) / AGE_SHARE


def test_thinning_keeps_the_last_mark_before_an_outage():
    stored = Stored()
    stored.add(1, 1_000)
    stored.add(2, 2_000, lead_ms=YEAR_MS)
    stored.add(3, 100 * THINNING_MS, lead_ms=YEAR_MS)
    assert [mark.revision for mark in stored.timeline.marks] == [1, 2, 3]


def test_endless_outages_leave_a_bounded_number(monkeypatch):
    monkeypatch.setattr(module, "MAX_MARKS", 16)
    stored = Stored()
    for revision in range(1, 100):
        stored.add(revision, revision * THINNING_MS, lead_ms=revision * YEAR_MS)
    assert len(stored.loaded().marks) <= 16


@pytest.mark.parametrize("error_ms", [YEAR_MS, -YEAR_MS])
def test_marks_of_a_wrong_clock_get_the_right_time(error_ms):
    stored = Stored()
    for second, lead_ms in enumerate([0, error_ms, error_ms, 0], 1):
        stored.add(second, second * 1_000, lead_ms)
    assert stored.timeline.unix_times() == [EPOCH_MS + second * 1_000 for second in (1, 2, 3, 4)]
