"""The report on a stopped etcd's files, which members use to find a database with all acknowledged writes.

etcd 3.4 persists its applied index only when keys or users change, so later entries may already be applied. The report
includes the last such entry that the leases, the membership and the authentication state confirm.
"""

from collections.abc import Callable, Collection, Iterator, Sequence
from itertools import takewhile
from pathlib import Path
from typing import BinaryIO

from meteora.addresses import parse_url
from meteora.errors import BackupDamaged, ConfigurationError
from meteora.observability.logs import get_logger
from meteora.offline.etcd.bolt import Bolt
from meteora.offline.etcd.log import Change, Log, read_log
from meteora.offline.etcd.members import EtcdMembers
from meteora.offline.etcd.snapshot import Snapshot
from meteora.offline.etcd.survey import Survey
from meteora.pb import swap_pb2
from meteora.pb.etcd.log_pb2 import MemberChange

_log = get_logger("swap")


def read_report(
    database: BinaryIO, snapshots: Path, log_directory: Path, on_progress: Callable[[int], object]
) -> tuple[swap_pb2.Report, Survey]:
    """Read a member's database, snapshot files and log. This call blocks.

    Without a usable log, the report's `cluster_id` and `member_id` are 0. The callback receives the progress in
    database bytes. Raises `BackupDamaged` or `OSError`.
    """
    bolt = Bolt(database)
    snapshot = Snapshot(bolt)
    survey = Survey(bolt, on_progress)
    report = survey.report_at(survey.revision)
    members = stored = EtcdMembers.of_database(bolt, report.applied_index)
    is_unused = False
    try:
        base = stored if survey.has_storage_version else EtcdMembers.of_snapshots(snapshots)
        log = read_log(log_directory, min(base.index, report.applied_index), report.applied_index)
        # Until etcd first starts on a restored directory, the members are in the log, whichever release wrote the
        # database.
        is_unused = 0 < len(log.restored_ids) == log.last_index
        base = EtcdMembers(0, {}) if is_unused else base
        _replay(base, stored.by_id.keys(), log, report.applied_index)
    except BackupDamaged as error:
        _log.warning("etcd's log can't be used", cause=error)
    else:
        members = base
        _describe_log(report, log, snapshot)
    report.members.extend(listed(members, stored))
    if is_unused:
        report.checksum_scope, report.checksum = "restored", survey.whole_checksum
    return report, survey


def _replay(members: EtcdMembers, stored_ids: Collection[int], log: Log, applied_index: int) -> None:
    for change in log.changes:
        of_members = change.of_members
        if of_members is None or not members.index < change.index <= max(log.commit_index, applied_index):
            continue
        # A flag limits the number of learners, so only the database shows whether etcd accepted this one.
        is_learner = of_members.type == MemberChange.ADD_LEARNER
        if not is_learner or of_members.member_id in stored_ids or change.index > applied_index:
            members.apply(of_members)


def _describe_log(report: swap_pb2.Report, log: Log, snapshot: Snapshot) -> None:
    report.cluster_id, report.member_id, report.first_index = log.cluster_id, log.member_id, log.first_index
    report.restored_ids.extend(log.restored_ids)
    changes = [change for change in log.changes if change.index > report.applied_index]
    effective = _effective(changes, log, snapshot)
    for position, found in ((report.last_change, changes), (report.last_effective, effective)):
        if found:
            position.term, position.index = found[-1][:2]


def _effective(changes: Sequence[Change], log: Log, snapshot: Snapshot) -> Sequence[Change]:
    """Return a prefix of `changes`, possibly empty, that the data is known to reflect already."""

    def is_checkable(change: Change) -> bool:
        if change.of_members is not None:
            return change.index <= log.commit_index
        if change.enables_auth:
            return snapshot.is_auth_enabled()
        return change.granted is not None or change.revoked is not None

    checkable, leases = list(takewhile(is_checkable, changes)), dict(snapshot.leases())
    granted: set[int] = set()
    for change in checkable:
        if change.granted is not None:
            granted.add(change.granted)
        elif change.revoked is not None:
            if change.revoked in leases:
                return ()
            granted.discard(change.revoked)
    return checkable if all(lease in leases for lease in granted) else ()


def listed(members: EtcdMembers, stored: EtcdMembers) -> Iterator[swap_pb2.Member]:
    """Yield the members for a report, preferring the names in `stored`.

    Raises `BackupDamaged` if a member's first peer URL is unusable.
    """
    for member_id, member in sorted(members.by_id.items()):
        try:
            address = str(parse_url(member.peer_urls[0]).address)
        except ConfigurationError as error:
            raise BackupDamaged(f"member {member_id:x}: {error}; change it with etcdctl member update") from error
        name = stored.by_id.get(member_id, member).name or member.name
        yield swap_pb2.Member(id=member_id, name=name, address=address, is_learner=member.is_learner)
