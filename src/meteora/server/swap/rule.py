"""Says from the reports of etcd's members whether one database has every acknowledged write.

An acknowledged write is in the logs of a majority of the voters. A database *covers* a member if it has the effect of
each change in that member's log. So a database that covers a majority is *whole*, whatever the other logs hold.

That needs etcd to stay stopped on that majority, and all directories to be of one history.
"""

from collections.abc import Iterable
from typing import Final

from meteora.pb.swap_pb2 import Report

_UNUSED: Final = "restored"
"""The `checksum_scope` of a restore that no etcd has run on."""


def voters_of(report: Report) -> set[int]:
    """Return the ids of the voters that a member knows."""
    return {member.id for member in report.members if not member.is_learner}


def has_log(report: Report) -> bool:
    """Return whether a member knows its log. Otherwise that could hold anything."""
    return report.cluster_id != 0


def covers(source: Report, other: Report) -> bool:
    """Return whether the source's data has each change in the other member's log that can be committed."""
    if not has_log(other) or other.applied_index > source.applied_index:
        return False
    last, effective = other.last_change, source.last_effective
    # Entries of one term are from one leader, so the earlier one is in the log that has the later one.
    return last.index <= source.applied_index or (last.term == effective.term and last.index <= effective.index)


def is_whole(source: Report, reports: Iterable[Report]) -> bool:
    """Return whether these reports show that the source is a voter with every acknowledged write."""
    voters = voters_of(source)
    covered = {report.member_id for report in reports if covers(source, report)}
    return has_log(source) and source.member_id in voters and 2 * len(covered & voters) > len(voters)


def conflict(one: Report, other: Report) -> str | None:
    """Return why two reports can't be of one history; None if they can. `comparison` judges damaged keys."""
    low, high = sorted((one, other), key=lambda report: report.applied_index)
    names = f"{name_of(low)} and {name_of(high)}"
    if has_log(low) and has_log(high):
        if low.cluster_id != high.cluster_id:
            return f"{names} belong to different clusters, {low.cluster_id:x} and {high.cluster_id:x}"
        for restored, plain in ((low, high), (high, low)):
            if _has_missed_restore(plain, restored) and not _are_equal(plain, restored):
                return f"{name_of(restored)} was restored from a snapshot, and {name_of(plain)} was not"
        # A second restore gives the same ids, so the first one's data would pass for later writes, and replace it.
        if low.checksum_scope == _UNUSED and low.applied_index < high.applied_index and low.revision < high.revision:
            return f"{name_of(low)} was restored from a snapshot, and {name_of(high)} has other writes"
    if low.revision > high.revision or (low.applied_index == high.applied_index and _have_other_data(low, high)):
        places = " and ".join(f"revision {each.revision} at entry {each.applied_index}" for each in (low, high))
        return f"{names} have different data: {places}"
    return None


def _has_missed_restore(plain: Report, restored: Report) -> bool:
    # A member deletes the first file of its log in time. It is then far ahead of a member that still has it.
    may_have_deleted = 0 < plain.first_index <= restored.applied_index
    return plain.member_id in restored.restored_ids and not plain.restored_ids and not may_have_deleted


def _are_equal(one: Report, other: Report) -> bool:
    """Return whether two members have the same data, and no further change in their logs."""
    if any(not each.HasField("digests") or each.last_change != each.last_effective for each in (one, other)):
        return False
    return len({(each.revision, each.digests.keys, each.digests.rest) for each in (one, other)}) == 1


def have_other_keys(one: Report, other: Report) -> bool:
    """Return whether two members have stopped at one revision, and with different keys."""
    is_comparable = one.HasField("digests") and other.HasField("digests") and one.revision == other.revision
    return is_comparable and one.digests.keys != other.digests.keys


def _have_other_data(one: Report, other: Report) -> bool:
    # Restores of different snapshots are no damage that a majority could overrule.
    is_damage = have_other_keys(one, other) and one.checksum_scope != _UNUSED
    is_comparable = one.checksum_scope == other.checksum_scope != "" and not is_damage
    return one.revision != other.revision or (is_comparable and one.checksum != other.checksum)


def name_of(report: Report) -> str:
    """Return the name of a report's member, for people."""
    names = (member.name for member in report.members if member.id == report.member_id)
    return f"member {next(names, '') or format(report.member_id, 'x')}"
