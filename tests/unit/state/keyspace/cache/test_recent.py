"""The recent changes: all from a revision on, or none."""

from meteora.state.keyspace.cache.recent import RECENT_CHANGES, RecentChanges
from meteora.state.keyspace.records import Change, deletion


def change(revision: int) -> Change:
    return Change(b"key", deletion(revision), b"old")


def having(*records: range | tuple[int, ...]) -> RecentChanges:
    recent = RecentChanges()
    recent.note([[part for revision in record for part in change(revision)] for record in records])
    return recent


def test_changes_come_from_a_revision_on_in_their_order() -> None:
    assert having((2, 3), (3, 4), (5,)).since(3) == [change(3), change(3), change(4), change(5)]


def test_oldest_kept_revision_may_be_incomplete() -> None:
    assert having((3, 4)).since(3) is None


def test_reader_gets_a_bounded_number_of_changes() -> None:
    recent = having(range(1, RECENT_CHANGES + 3))
    assert (len(recent.since(3) or ()), recent.since(2)) == (RECENT_CHANGES, None)


def test_forgotten_changes_leave_no_gap() -> None:
    recent = having((2, 3))
    recent.forget()
    recent.note([change(5)])
    assert recent.since(3) is None
