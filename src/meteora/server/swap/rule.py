"""Rules that decide from the etcd members' reports whether a database has every acknowledged write.

An acknowledged write is in the logs of a quorum. A database *covers* a member if it reflects each change in that
member's log. So a database that covers a quorum is *complete*, whatever the other logs hold.

This requires that etcd stays stopped on that quorum, and that all directories share one history.
"""

from collections.abc import Iterable
from typing import Final

from meteora.pb.swap_pb2 import Report

_UNUSED: Final = "restored"
"""The `checksum_scope` of a restored database on which etcd has not been started."""


def voters_of(report: Report) -> set[int]:
    """Return the ids of the voters that a member knows."""
    return {member.id for member in report.members if not member.is_learner}


def has_log(report: Report) -> bool:
    """Return whether the member's etcd log was readable. An unreadable log could contain any write."""
    return report.cluster_id != 0


def covers(source: Report, other: Report) -> bool:
    """Return whether the source's data provably has each committable change in the other member's log."""
    if not has_log(other) or other.applied_index > source.applied_index:
        return False
    last, effective = other.last_change, source.last_effective
    # Entries of one term come from one leader, so a log with the later entry also has the earlier one.
    return last.index <= source.applied_index or (last.term == effective.term and last.index <= effective.index)


def is_whole(source: Report, reports: Iterable[Report]) -> bool:
    """Return whether these reports show that the source is a voter with every acknowledged write."""
    voters = voters_of(source)
    covered = {report.member_id for report in reports if covers(source, report)}
    return has_log(source) and source.member_id in voters and 2 * len(covered & voters) > len(voters)


def conflict(one: Report, other: Report) -> str | None:
    """Return why two reports can't share a history, or None if no conflict is evident.

    `comparison` handles corrupt keys.
    """
    low, high = sorted((one, other), key=lambda report: report.applied_index)
    names = f"{name_of(low)} and {name_of(high)}"
    if has_log(low) and has_log(high):
        if low.cluster_id != high.cluster_id:
            return f"{names} belong to different clusters, {low.cluster_id:x} and {high.cluster_id:x}"
        for restored, plain in ((low, high), (high, low)):
            if _has_missed_restore(plain, restored) and not _are_equal(plain, restored):
                return f"{name_of(restored)} was restored from a snapshot, and {name_of(plain)} was not"
        # Restoring twice yields the same ids, so data from the first restore would look newer and win.
        if low.checksum_scope == _UNUSED and low.applied_index < high.applied_index and low.revision < high.revision:
            return f"{name_of(low)} was restored from a snapshot, and {name_of(high)} has other writes"
    if low.revision > high.revision or (low.applied_index == high.applied_index and _have_other_data(low, high)):
        places = " and ".join(f"revision {each.revision} at entry {each.applied_index}" for each in (low, high))
        return f"{names} have different data: {places}"
    return None


def _has_missed_restore(plain: Report, restored: Report) -> bool:
    # etcd eventually purges its first WAL file. Such a member is far ahead of one that still has it.
    may_have_deleted = 0 < plain.first_index <= restored.applied_index
    return plain.member_id in restored.restored_ids and not plain.restored_ids and not may_have_deleted


def _are_equal(one: Report, other: Report) -> bool:
    """Return whether the reports show that two members have the same data, and no further change in their logs."""
    if any(not each.HasField("digests") or each.last_change != each.last_effective for each in (one, other)):
        return False
    return len({(each.revision, each.digests.keys, each.digests.rest) for each in (one, other)}) == 1


def have_other_keys(one: Report, other: Report) -> bool:
    """Return whether two reports have different key digests at the same last revision."""
    is_comparable = one.HasField("digests") and other.HasField("digests") and one.revision == other.revision
    return is_comparable and one.digests.keys != other.digests.keys


def _have_other_data(one: Report, other: Report) -> bool:
    # Restores from different snapshots are a conflict, not corruption that a quorum could outvote.
    is_damage = have_other_keys(one, other) and one.checksum_scope != _UNUSED
    is_comparable = one.checksum_scope == other.checksum_scope != "" and not is_damage
    return one.revision != other.revision or (is_comparable and one.checksum != other.checksum)


def name_of(report: Report) -> str:
    """Return the display name of a report's member."""
    names = (member.name for member in report.members if member.id == report.member_id)
    return f"member {next(names, '') or format(report.member_id, 'x')}"
