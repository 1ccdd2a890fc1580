"""Pre-migration checks on snapshots of a running etcd cluster, for `meteora check-etcd`."""

import asyncio
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from itertools import combinations
from typing import BinaryIO, Final

from meteora.errors import BackupDamaged
from meteora.observability.sizes import size_text
from meteora.offline.etcd.bolt import Bolt
from meteora.offline.etcd.members import EtcdMember, EtcdMembers
from meteora.offline.etcd.report import listed
from meteora.offline.etcd.survey import Survey
from meteora.pb.etcd import rpc_pb2
from meteora.pb.swap_pb2 import Member, Report, Standing
from meteora.server.access.administration import MAX_NAMES, MAX_PERMISSIONS
from meteora.server.swap.agreement import CONFLICT_ADVICE
from meteora.server.swap.comparison import Comparison, has_revision, with_digests
from meteora.server.swap.reach import stale_url_obstacle, why_closed
from meteora.server.swap.rule import conflict, name_of
from meteora.transport.dialler import Dialler

SPACE_FACTOR: Final = 2
"""Estimated free space that a member needs, as a multiple of the used size of etcd's database."""

START_SECONDS: Final = 5
SECONDS_PER_GIGABYTE: Final = 120
"""Estimated seconds of downtime per GB, for conversion and one copy. `START_SECONDS` adds startup and election."""

_REPLACE: Final = "in etcd, using etcdctl member remove and member add, with an empty directory"

_Surveyed = Sequence[tuple[Report, Survey]]


@dataclass(slots=True)
class Forecast:
    """The human-readable results of the checks."""

    facts: list[str] = field(default_factory=list)
    obstacles: list[str] = field(default_factory=list)
    """Descriptions of the migration blockers."""
    unseen: list[str] = field(default_factory=list)
    space_bytes: int = 0
    """Estimated free bytes that each member needs."""


async def check_cluster(
    forecast: Forecast,
    listing: Sequence[rpc_pb2.Member],
    snapshots: Sequence[tuple[rpc_pb2.StatusResponse, BinaryIO]],
    source_host: str | None = None,
) -> None:
    """Check etcd's member list and the available statuses and snapshots, and add the results to `forecast`."""
    known = EtcdMembers(0, {each.ID: EtcdMember(each.name, tuple(each.peerURLs), each.isLearner) for each in listing})
    try:
        members = list(listed(known, known))
    except BackupDamaged as error:
        forecast.obstacles.append(str(error))
        forecast.unseen.append("the data, until the peer URLs are usable")
        return
    if len({each.peerURLs[0].partition(":")[0] for each in listing}) > 1:
        forecast.obstacles.append(
            "the peer URLs mix http and https: switch all to one scheme with etcdctl member update"
        )
    await _check_peer_urls(forecast, members, {status.header.member_id for status, _ in snapshots}, source_host)
    read = [await asyncio.to_thread(_read, forecast, members, *each) for each in snapshots]
    if surveyed := [each for each in read if each is not None]:
        _compare(forecast, surveyed)
        forecast.facts.extend(_contents(surveyed[0][1]))
    used_bytes = max(status.dbSizeInUse or status.dbSize for status, _ in snapshots)
    forecast.space_bytes = SPACE_FACTOR * used_bytes
    forecast.facts += [
        f"space: each member needs up to {size_text(forecast.space_bytes)} free",
        f"downtime: about {START_SECONDS + SECONDS_PER_GIGABYTE * used_bytes / 1e9:.0f} s on idle hosts, plus your "
        "manual steps",
    ]
    forecast.unseen += [
        "etcd's logs: whether they are intact, show a missed restore, and will end with a clean shutdown",
        "whether the members reach each other, and accept each other's certificates",
        "writes and compactions after this check",
    ]


async def _check_peer_urls(
    forecast: Forecast, members: Sequence[Member], running: set[int], source_host: str | None
) -> None:
    causes = await asyncio.gather(*(why_closed(Dialler(source_host=source_host), member.address) for member in members))
    if all(causes):
        forecast.unseen.append(
            "the peer URLs, because none is reachable from here: run this command on a member's host"
        )
    for member, cause in zip(members, causes, strict=True):
        name = name_of(Report(member_id=member.id, members=members))
        forecast.facts.append(f"{name}: peer URL {member.address} ({cause or 'open'})")
        if member.id not in running:
            why = (
                "it is a learner" if member.is_learner else "it did not respond: start it, list it in -a, or remove it"
            )
            forecast.unseen.append(f"the data of {name}, because {why}")
        elif cause and not all(causes):
            forecast.obstacles.append(stale_url_obstacle(member, cause))


def _read(
    forecast: Forecast, members: Sequence[Member], status: rpc_pb2.StatusResponse, file: BinaryIO
) -> tuple[Report, Survey] | None:
    report = Report(cluster_id=status.header.cluster_id, member_id=status.header.member_id, members=members)
    name = name_of(report)
    forecast.facts.append(f"{name}: etcd {status.version}, database of {size_text(status.dbSize)}")
    try:
        survey = Survey(Bolt(file), lambda _: None)
    except BackupDamaged as error:
        forecast.obstacles.append(f"the database of {name} can't be used: {error}. Replace a corrupt member {_REPLACE}")
        return None
    forecast.obstacles += survey.obstacles
    report.MergeFrom(survey.report_at(survey.revision))
    return report, survey


def _compare(forecast: Forecast, surveyed: _Surveyed) -> None:
    reports = [report for report, _ in surveyed]
    revisions = {report.revision for report in reports}
    stopped = list(_stopped_at(min(revisions), surveyed))
    forecast.facts += [f"{name_of(each)}: hash {each.digests.keys:x} at revision {each.revision}" for each in stopped]
    conflicts = (conflict(*pair) for group in (reports, stopped) for pair in combinations(group, 2))
    if why := next(filter(None, conflicts), None):
        forecast.obstacles.append(f"{why}. {CONFLICT_ADVICE}")
        return
    comparison = Comparison(
        [with_digests(Standing(report=each), survey.keys_at, revisions) for each, survey in surveyed]
    )
    forecast.obstacles += [f"{each}: replace it {_REPLACE}" for each in comparison.outvoted.values()]
    if comparison.tie:
        forecast.obstacles.append(
            f"{comparison.tie}: inspect the data on each member, and replace the wrong one {_REPLACE}"
        )
    elif not any(comparison.confirms(each, reports) for each in reports):
        forecast.obstacles.append(
            "too few voters could be compared for a quorum: list all members in -a, and check again"
        )


def _stopped_at(revision: int, surveyed: _Surveyed) -> Iterator[Report]:
    """Yield a report for each member that has `revision`, as if all had stopped there at the same entry."""
    index = min(report.applied_index for report, _ in surveyed)
    for report, survey in surveyed:
        if has_revision(report, revision):
            stopped = survey.report_at(revision)
            stopped.MergeFrom(Report(member_id=report.member_id, members=report.members, applied_index=index))
            yield stopped


def _contents(survey: Survey) -> Iterator[str]:
    yield f"keys: {survey.keys}, leases: {survey.leases}, users: {len(survey.users)}, roles: {len(survey.roles)}"
    names = {number: name for name, number in rpc_pb2.AlarmType.items()}
    yield f"alarms: {', '.join(sorted({names.get(each.alarm, 'unknown') for each in survey.alarms})) or 'none'}"
    for kind, count in (("users", len(survey.users)), ("roles", len(survey.roles))):
        if count >= MAX_NAMES:
            yield f"limit: all {kind} are kept, but no more can be added beyond {MAX_NAMES}"
    for name, role in survey.roles.items():
        if len(role.permissions) >= MAX_PERMISSIONS:
            yield f"limit: role {name!r} keeps its permissions, but no more can be granted beyond {MAX_PERMISSIONS}"
