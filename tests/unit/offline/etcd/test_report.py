"""The report about the files of one etcd."""

from pathlib import Path

import pytest

from meteora.pb.etcd.lease_pb2 import Lease
from meteora.pb.etcd.log_pb2 import MemberChange, Request
from meteora.pb.swap_pb2 import Report
from meteora.server.swap.rule import covers
from tests.unit.offline.etcd import logs
from tests.unit.offline.etcd.files import Items, put
from tests.unit.offline.etcd.logs import PUT, Item, entry, grant, member_change, revocation, state

LEASE_7 = [((7).to_bytes(8), Lease(ID=7, TTL=5).SerializeToString())]


def report_of(root: Path, applied_index: int, items: list[Item], **buckets: Items) -> Report:
    files = {logs.FIRST: logs.file_of([logs.METADATA, *items])}
    logs.write_files(root, files | {"member/snap/db": logs.database_at(applied_index, **buckets)})
    return logs.report_of(root)


@pytest.mark.parametrize("release", logs.RELEASES)
def test_real_member_after_a_clean_stop(tmp_path: Path, release: str) -> None:
    logs.write_files(tmp_path, logs.sample(release))
    report = logs.report_of(tmp_path)
    assert sorted(member.is_learner for member in report.members) == [False, False, True]
    assert [member.name for member in report.members if member.id == report.member_id] == ["a"]
    assert (report.revision, list(report.restored_ids)) == (4, [])
    assert covers(report, report)


@pytest.mark.parametrize(
    ("requests", "effective_index"),
    [
        ([grant(7)], 1),
        ([grant(8)], 0),
        ([revocation(7)], 0),
        ([grant(8), revocation(8)], 2),
        ([revocation(8), grant(8)], 0),
        ([revocation(7), grant(7)], 0),
        ([grant(7), PUT, grant(7)], 1),
        ([Request(enable_auth=b"").SerializeToString()], 0),
    ],
)
def test_request_is_effective_if_the_data_shows_it(tmp_path: Path, requests: list[bytes], effective_index: int) -> None:
    report = report_of(tmp_path, 0, [entry(index, each) for index, each in enumerate(requests, 1)], lease=LEASE_7)
    assert (report.last_change.index, report.last_effective.index) == (len(requests), effective_index)


def test_members_follow_the_committed_changes(tmp_path: Path) -> None:
    items = [
        member_change(1, MemberChange.ADD, 1),
        member_change(2, MemberChange.ADD, 2),
        member_change(3, MemberChange.ADD, 3, peerURLs=["http://host:2"]),
        member_change(4, MemberChange.REMOVE, 2),
        member_change(5, MemberChange.ADD, 2),
        member_change(6, MemberChange.UPDATE, 1, peerURLs=["https://new:1"]),
        member_change(7, MemberChange.ADD_LEARNER, 4, isLearner=True),
        member_change(8, MemberChange.ADD, 5),
        state(7),
    ]
    report = report_of(tmp_path, 7, items, members=[(b"a", b'{"peerURLs": ["http://stale:1"]}')])
    assert [(member.id, member.address) for member in report.members] == [(1, "new:1")]
    assert (report.last_change.index, report.last_effective.index) == (8, 0)


def test_restored_members_differ_by_their_leases(tmp_path: Path) -> None:
    items = [member_change(1, MemberChange.ADD, 1), state(1, term=1, vote=1)]
    one, other = (report_of(tmp_path, 1, items, key=[put(5, b"a")], lease=leases) for leases in ([], LEASE_7))
    assert (list(one.restored_ids), one.revision, one.checksum_scope) == ([1], 5, other.checksum_scope)
    assert one.checksum != other.checksum


def test_damaged_log_leaves_the_member_unknown(tmp_path: Path) -> None:
    assert report_of(tmp_path, 1, [entry(1), entry(3)]).cluster_id == 0
