"""Comparison of the etcd members' data, so that a corrupt database does not replace good ones. No I/O.

The members compare their users and roles at equal auth revisions, and their keys at each member's last revision.

- If a quorum has the same digest, each member with a different digest is *outvoted*.
- A mismatch among the remaining members is a *tie*, and then no member may become the source.
- A source must be *confirmed*: each member of a quorum has the same keys at the last revision that it shares with the
  source. A compacted revision cannot be compared.
"""

from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator

from meteora.pb.swap_pb2 import Report, Standing
from meteora.server.swap.rule import name_of, voters_of


def has_revision(report: Report, revision: int) -> bool:
    """Return whether a member can compute its key digest at a revision."""
    return report.HasField("digests") and report.digests.first_revision <= revision <= report.revision


def with_digests(standing: Standing, keys_at: Callable[[int], int], revisions: Iterable[int]) -> Standing:
    """Return a copy of a status with the digests at its own revision and at the available `revisions`."""
    report = standing.report
    shown = Standing(keys_at={at: keys_at(at) for at in (report.revision, *revisions) if has_revision(report, at)})
    shown.MergeFrom(standing)
    return shown


def lack_digests(standings: Collection[Standing]) -> bool:
    """Return whether a status lacks a digest that the comparison needs and its member can compute."""
    revisions = {each.report.revision for each in standings}
    return any(has_revision(each.report, at) and at not in each.keys_at for each in standings for at in revisions)


class Comparison:
    """The result of comparing statuses, one per member."""

    def __init__(self, standings: Collection[Standing]) -> None:
        self.outvoted: dict[int, str] = {}
        """A description of the mismatch, by the id of each member that differs from a quorum."""
        voters = voters_of(max((each.report for each in standings), key=lambda report: report.applied_index))
        for subject, sides in _differences(standings):
            for winners in (side for side in sides if _is_majority(side, voters)):
                for loser in (report for side in sides if side is not winners for report in side):
                    self.outvoted[loser.member_id] = f"{name_of(loser)} has different {subject} than {_names(winners)}"
        rest = [each for each in standings if each.report.member_id not in self.outvoted]
        ties = (
            f"the {subject} differ between {' and '.join(map(_names, sides))}, and no version has a quorum"
            for subject, sides in _differences(rest)
        )
        self.tie = next(ties, "")
        """A description of the first unresolved mismatch, or empty if there is none."""

    def is_undisputed(self, report: Report) -> bool:
        """Return whether there is no tie and this member is not outvoted."""
        return not self.tie and report.member_id not in self.outvoted

    def confirms(self, source: Report, reports: Iterable[Report]) -> bool:
        """Return whether a quorum matches the source, each member at their last common revision.

        The compared statuses must include all needed digests (see `lack_digests`).
        """
        agreeing = [
            report
            for report in filter(self.is_undisputed, reports)
            if all(has_revision(each, min(source.revision, report.revision)) for each in (source, report))
        ]
        return self.is_undisputed(source) and _is_majority(agreeing, voters_of(source))


def _differences(standings: Collection[Standing]) -> Iterator[tuple[str, list[list[Report]]]]:
    """Yield a description of each item whose digests differ, with the members grouped by digest."""
    found: dict[str, dict[int, list[Report]]] = defaultdict(lambda: defaultdict(list))
    for standing in sorted(standings, key=lambda each: name_of(each.report)):
        report, digests = standing.report, standing.report.digests
        for revision, digest in sorted(standing.keys_at.items()):
            found[f"keys at revision {revision}"][digest].append(report)
        if report.HasField("digests"):
            found[f"users or roles at auth revision {digests.auth_revision}"][digests.rights].append(report)
    return ((subject, list(sides.values())) for subject, sides in found.items() if len(sides) > 1)


def _is_majority(reports: Iterable[Report], voters: set[int]) -> bool:
    return 2 * len({report.member_id for report in reports} & voters) > len(voters)


def _names(reports: Iterable[Report]) -> str:
    return ", ".join(map(name_of, reports))
