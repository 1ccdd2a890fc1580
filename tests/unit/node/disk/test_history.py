"""History beyond the retention is compacted, and more while it takes a quarter of the quota."""

import pytest

from meteora.node.disk.history import COMPACTION_SECONDS, DROP_SECONDS, QUOTA_SHARE, SHORTAGE_SECONDS, History
from meteora.retention import Retention
from meteora.state.keyspace.store import HistorySize, Revisions
from meteora.state.timeline import Mark

KEPT_SECONDS = 600
TEN_MINUTES = Retention(seconds=KEPT_SECONDS)


class Store:
    """A store in which each second makes a revision, and some history."""

    def __init__(self, history, compacted=1):
        self.history = history
        self.compacted = compacted
        self.marks = []
        self.recorded_bytes = [0, 0]
        """By revision."""

    def compactions(self, first_second, last_second, bytes_each=0):
        """The revisions that are compacted up to meanwhile."""
        found = []
        for second in range(int(first_second), int(last_second)):
            latest, recorded_bytes = 2 + second, self.recorded_bytes[-1] + bytes_each
            self.recorded_bytes.append(recorded_bytes)
            self.marks.append(Mark(latest, recorded_bytes, second * 1000, 0))
            size = HistorySize(recorded_bytes, recorded_bytes - self.recorded_bytes[min(self.compacted, latest)])
            revision = self.history.check(float(second), self.marks, Revisions(latest, self.compacted), size)
            if revision is not None:
                self.compacted = revision
                found.append(revision)
        return found


def test_nothing_is_compacted_before_ten_minutes():
    assert Store(History(TEN_MINUTES, 0)).compactions(0, KEPT_SECONDS) == []


def test_revision_of_ten_minutes_ago_is_compacted():
    assert Store(History(TEN_MINUTES, 0)).compactions(0, KEPT_SECONDS + 2 * COMPACTION_SECONDS + 1, bytes_each=1) == [
        2,
        12,
        22,
    ]


def test_history_that_is_compacted_already_is_left_alone():
    assert Store(History(TEN_MINUTES, 0), compacted=50).compactions(0, KEPT_SECONDS + 2 * COMPACTION_SECONDS) == []


def test_history_is_cut_to_a_quarter_of_the_quota():
    history = History(TEN_MINUTES, QUOTA_SHARE * 100)
    store = Store(history)
    assert store.compactions(0, 100, bytes_each=1) == []
    assert store.compactions(100, 141, bytes_each=1) == [2, 12, 22, 32, 42]
    assert history.kept_seconds == 100


def test_cut_history_grows_again_to_ten_minutes():
    history = History(TEN_MINUTES, QUOTA_SHARE * 100)
    store = Store(history)
    store.compactions(0, 201, bytes_each=1)
    assert store.compactions(201, 700) == []
    assert 500 < history.kept_seconds < KEPT_SECONDS
    assert store.compactions(700, 751) != []
    assert history.kept_seconds == KEPT_SECONDS


def test_last_interval_is_kept_whatever_it_takes():
    history = History(TEN_MINUTES, QUOTA_SHARE * 100)
    Store(history).compactions(0, 101, bytes_each=1_000)
    assert history.kept_seconds == COMPACTION_SECONDS


def test_history_yields_before_it_fills_the_quota():
    def compacted_with(stored_bytes):
        history, marks = History(TEN_MINUTES, 1_000), [Mark(5, 50, 0, 0)]
        return history.check(COMPACTION_SECONDS, marks, Revisions(9, 1), HistorySize(100, 100), stored_bytes)

    assert [compacted_with(940), compacted_with(980)] == [None, 5]


def test_shortage_compacts_all_but_the_last_seconds():
    history = History(TEN_MINUTES, 0)
    steps = [(0.0, 5), (SHORTAGE_SECONDS / 2, 6), (SHORTAGE_SECONDS, 7)]
    assert [history.check_in_shortage(now, Revisions(latest, 1)) for now, latest in steps] == [None, None, 5]


def test_lasting_shortage_drops_the_compacted_revision():
    history = History(TEN_MINUTES, 0)
    times = 0.0, SHORTAGE_SECONDS, DROP_SECONDS
    assert [history.check_in_shortage(now, Revisions(5, 5)) for now in times] == [None, None, 6]


def test_number_of_revisions_is_kept():
    assert Store(History(Retention(revisions=25), 0)).compactions(0, 51) == [7, 17, 27]


def test_few_revisions_still_leave_the_last_interval():
    assert Store(History(Retention(revisions=1), 0)).compactions(0, 21) == [2, 12]


def test_until_compact_keeps_all_and_reports_its_age():
    history = History(Retention(), 0)
    assert Store(history).compactions(0, 1_001, bytes_each=1) == []
    assert history.kept_seconds == 1_000


@pytest.mark.parametrize("retention", [Retention(), Retention(revisions=10**9), Retention(seconds=86_400)])
def test_every_retention_yields_to_the_quota(retention):
    history = History(retention, QUOTA_SHARE * 100)
    assert Store(history).compactions(0, 121, bytes_each=1) == [2, 12, 22]
    assert history.is_cut
