"""Which database is whole."""

from typing import Any

import pytest

from meteora.pb.swap_pb2 import Report
from meteora.server.swap.rule import conflict, covers, is_whole


def report(member_id: int, applied: int, last: int = 0, **fields: Any) -> Report:
    """Members 1 to 3 vote, and 4 is a learner."""
    members = [{"id": each, "is_learner": each == 4} for each in range(1, 5)]
    usual = {"cluster_id": 9, "members": members, "revision": applied, "last_change": {"term": 2, "index": last}}
    return Report(member_id=member_id, applied_index=applied, **usual | fields)


@pytest.mark.parametrize(
    ("reports", "whole"),
    [
        pytest.param([report(1, 514, 515), report(2, 633, 634), report(3, 634, 636)], [3], id="stopped in turn"),
        pytest.param([report(1, 520), report(2, 522), report(3, 522)], [2, 3], id="stopped at once"),
        pytest.param([report(1, 496, 513), report(2, 490, 517), report(3, 496, 517)], [], id="killed"),
        pytest.param([report(1, 514, 515), report(3, 634, 636)], [], id="the gone member may have more"),
        pytest.param([report(1, 514, 515), report(3, 634)], [3], id="the gone member can't matter"),
        pytest.param([report(1, 5), report(4, 5)], [], id="learner"),
        pytest.param([report(1, 5), report(2, 5, cluster_id=0)], [], id="log not found"),
        pytest.param([report(1, 5), report(2, 6)], [2], id="applied entries count"),
    ],
)
def test_whole_databases(reports: list[Report], whole: list[int]) -> None:
    assert [each.member_id for each in reports if is_whole(each, reports)] == whole


@pytest.mark.parametrize(("term", "is_covered"), [(2, True), (3, False)])
def test_effective_entry_covers_only_its_term(term: int, is_covered: bool) -> None:
    assert covers(report(1, 5, last_effective={"term": term, "index": 7}), report(2, 5, 6)) == is_covered


@pytest.mark.parametrize(
    ("other", "words"),
    [
        (report(2, 5, cluster_id=8), "different clusters"),
        (report(2, 5, revision=6), "different data"),
        (report(2, 6, revision=4), "different data"),
        (report(2, 5, checksum=1, checksum_scope="a"), "different data"),
        (report(2, 5, checksum=1, checksum_scope="b"), None),
        (report(2, 3, restored_ids=[1, 2]), "member 2 was restored"),
        (report(2, 5, restored_ids=[1, 2]), None),
        (report(2, 3, restored_ids=[2]), None),
    ],
)
def test_conflicts(other: Report, words: str | None) -> None:
    found = conflict(report(1, 5, checksum_scope="a", first_index=4), other)
    assert found is None if words is None else words in found


@pytest.mark.parametrize(("revision", "is_refused"), [(3, False), (4, True)])
def test_new_restore_beside_an_earlier_one_that_has_run(revision: int, is_refused: bool) -> None:
    new = report(1, 3, restored_ids=[1, 2, 3], checksum_scope="restored")
    earlier = report(2, 50, restored_ids=[1, 2, 3], revision=revision)
    assert (conflict(new, earlier) is not None) == is_refused


@pytest.mark.parametrize(
    ("changes", "words"),
    [
        ({}, None),
        ({"revision": 4}, "was restored"),
        ({"digests": {"keys": 2}}, "was restored"),
        ({"digests": {"keys": 1, "rest": 1}}, "was restored"),
        ({"last_change": {"index": 4}}, "was restored"),
        ({"cluster_id": 8}, "different clusters"),
    ],
)
def test_equal_data_excuses_only_a_missed_restore(changes: dict[str, Any], words: str | None) -> None:
    data = {"revision": 5, "digests": {"keys": 1}, "last_change": None}
    found = conflict(report(1, 9, **data), report(2, 3, restored_ids=[1, 2], **data | changes))
    assert found is None if words is None else words in found
