"""The protocol by which former etcd members choose the source of the new cluster's data. No I/O.

Each node blocks etcd with a guard file, publishes its status (`Standing`), and polls the status of its peers:

1. A node becomes a *candidate* if it sees none, and is the most up-to-date responding node whose data has all
   acknowledged writes and matches a quorum. It picks a random ballot number and converts its data.
2. Another node then persists a vote (a *pledge*) for that ballot, if the candidate's data has every change in that
   node's log. A candidate drops its own ballot before it pledges.
3. A candidate with pledges from a quorum, counting itself, bootstraps the cluster. The other nodes join it if their
   data is compatible.

Rules:

- A peer counts toward the quorum only if it has pledged, because otherwise it may unblock etcd at any time.
- A pledge is released only when its candidate responds with neither that ballot nor a cluster. Ballots are never
  reused. So two quorums never coexist, and none loses a member that its candidate has counted.
- While a node is pledged, it keeps etcd blocked, and `decide` does not refuse the migration.
"""

from collections.abc import Callable, Collection, Iterable, Mapping
from enum import Enum, auto
from itertools import combinations
from typing import Final, NamedTuple, NoReturn

from meteora.errors import DataDirectoryError
from meteora.pb.peer_pb2 import MeetReply
from meteora.pb.swap_pb2 import Report, Standing
from meteora.server.swap.comparison import Comparison, lack_digests, with_digests
from meteora.server.swap.rule import conflict, covers, has_log, have_other_keys, is_whole, name_of, voters_of

FIX: Final = (
    "start etcd once more, write any key, stop etcd with SIGTERM on one member at a time, and then start Meteora again"
)

CONFLICT_ADVICE: Final = "Restore one snapshot on all members, or move the wrong member/ out of its directory"


class Pledge(NamedTuple):
    """A node's promise to keep etcd blocked and to follow one candidate."""

    ballot: int = 0
    """The candidate's ballot, or 0 for no pledge."""
    member_id: int = 0


class Act(Enum):
    """An action that this node takes as a candidate."""

    CONVERT = auto()
    FOUND = auto()


class Wait(NamedTuple):
    """The decision to poll the peers again."""

    cause: str


class Join(NamedTuple):
    """The decision to join an existing cluster."""

    cluster_id: int
    origin: Report
    addresses: tuple[str, ...]


class Agreement:
    """One node's state in the protocol."""

    def __init__(
        self,
        report: Report,
        instance_id: int,
        pledge: Pledge,
        store: Callable[[Pledge], None],
        draw: Callable[[], int],
        *,
        keys_at: Callable[[int], int],
    ) -> None:
        """`store` persists a pledge, `draw` returns a new non-zero ballot, and `keys_at` a revision's key digest."""
        self.standing = Standing(report=report, pledge=pledge.ballot)
        self._report = report
        self._instance_id = instance_id
        self._pledge = pledge
        self._store = store
        self._draw = draw
        self._keys_at = keys_at
        self._seen: dict[int, Standing] = {}
        """The last status of each peer, so that a mismatch still counts while the peer is unreachable."""
        self._known = {member.address for member in report.members}

    @property
    def addresses(self) -> Collection[str]:
        """The Raft addresses to poll, including those learned from peers: the local membership may be stale."""
        return self._known

    @property
    def revisions(self) -> set[int]:
        """The revisions for which to request digests."""
        return {self._report.revision, *(each.report.revision for each in self._seen.values())}

    def is_ahead_of(self, replies: Mapping[str, MeetReply]) -> bool:
        """Return whether at least one peer responded, and all that did are behind this member's revision."""
        others = [each.standing.report.revision for each in replies.values() if each.instance_id != self._instance_id]
        return bool(others) and max(others) < self._report.revision

    def shown(self, revisions: Iterable[int]) -> Standing:
        """Return this node's status with the digests at those requested revisions that are available."""
        return with_digests(self.standing, self._keys_at, revisions)

    def decide(self, replies: Mapping[str, MeetReply], *, is_patient: bool, obstacle: str = "") -> Act | Wait | Join:
        """Return the next step for one round of responses, which are keyed by address.

        `is_patient` means to wait for unresponsive voters, which may still be starting. `obstacle` is a locally
        detected blocker that prevents bootstrapping but not joining. Raises `DataDirectoryError` if the node refuses to
        migrate.
        """
        others = [reply for reply in replies.values() if reply.standing.HasField("report")]
        others = [reply for reply in others if reply.instance_id != self._instance_id]
        standings = [reply.standing for reply in others]
        for standing in standings:
            if standing.report.cluster_id == self._report.cluster_id:
                self._known |= {member.address for member in standing.report.members}
        if join := self._cluster_in(replies):
            return join
        if self._pledge.ballot and not self._is_released(standings):
            return Wait(
                f"this node has chosen the data of {self._name(self._pledge.member_id)}, which is not ready yet"
            )
        if refusal := obstacle or self._foreign_cluster(replies) or self._conflict(others) or self._loss(standings):
            self._refuse(refusal)
        return self._compare(standings, is_patient=is_patient)

    # Existing clusters

    def _cluster_in(self, replies: Mapping[str, MeetReply]) -> Join | None:
        found = {address: reply for address, reply in replies.items() if self._is_successor(reply)}
        if not found:
            return None
        first = next(iter(found.values()))
        addresses = tuple(address for address, reply in found.items() if reply.cluster_id == first.cluster_id)
        return Join(first.cluster_id, first.origin, addresses)

    def _is_successor(self, reply: MeetReply) -> bool:
        """Return whether the peer's cluster was created from data that includes all of this member's."""
        origin, own = reply.origin, self._report
        is_other = conflict(origin, own) or have_other_keys(origin, own)
        return has_log(origin) and own.revision <= origin.revision and not is_other

    def _foreign_cluster(self, replies: Mapping[str, MeetReply]) -> str | None:
        for address, reply in replies.items():
            if not reply.cluster_id:
                continue
            if reply.origin.cluster_id == self._report.cluster_id and have_other_keys(reply.origin, self._report):
                return (
                    f"the cluster at {address} was created from {name_of(reply.origin)}, with different keys at "
                    f"revision {self._report.revision}: one of the two databases is corrupt. Keep a copy of member/. "
                    "To join that cluster, move member/ to .member, and list all members in --initial-cluster"
                )
            return (
                f"a node of cluster {reply.cluster_id:016x} runs at {address}, and that cluster was not created from "
                "this data. To keep this data, stop that node. To join that cluster, move member/ to .member, and "
                "list that node in --initial-cluster"
            )
        return None

    # Refusals

    def _refuse(self, cause: str) -> NoReturn:
        self.standing.ballot, self.standing.is_refusing = 0, True
        raise DataDirectoryError(cause)

    def _conflict(self, others: Collection[MeetReply]) -> str | None:
        reports = {self._instance_id: self._report} | {reply.instance_id: reply.standing.report for reply in others}
        for one, other in combinations(reports.values(), 2):
            if one.member_id == other.member_id:
                return f"two nodes have the data of {name_of(one)}: start each member with its own data"
            if why := conflict(one, other):
                return f"{why}. {CONFLICT_ADVICE}"
        return None

    def _loss(self, standings: Collection[Standing]) -> str | None:
        """Return an error message if all voters have responded and no database is provably complete."""
        reports = [self._report, *(standing.report for standing in standings)]
        if self._silent(reports) or not self._known or any(is_whole(report, reports) for report in reports):
            return None
        if without_log := [name_of(report) for report in reports if not has_log(report)]:
            return (
                f"etcd's log is missing or corrupt on {', '.join(without_log)}, so acknowledged writes may be "
                f"missing. Give each node the --wal-dir that etcd had. Otherwise {FIX}"
            )
        ends = ", ".join(
            f"{name_of(each)} has applied {each.applied_index} of {max(each.last_change.index, each.applied_index)}"
            for each in sorted(reports, key=name_of)
        )
        return f"etcd was not stopped cleanly, and its databases may lack acknowledged writes ({ends}): {FIX}"

    def _silent(self, reports: Collection[Report]) -> set[int]:
        newest = max(reports, key=lambda report: report.applied_index)
        return voters_of(newest) - {report.member_id for report in reports}

    # Source selection

    def _compare(self, standings: Collection[Standing], *, is_patient: bool) -> Act | Wait:
        self._seen |= {each.report.member_id: each for each in standings}
        own, reports = self.shown(self.revisions), [self._report, *(standing.report for standing in standings)]
        if lack_digests([own, *standings]):
            return Wait("the nodes are comparing their data")
        comparison = Comparison([own, *self._seen.values()])
        if difference := comparison.outvoted.get(self._report.member_id):
            self._refuse(
                f"{difference}. Check its disk. To copy their data, move member/ to .member, and list all members in "
                "--initial-cluster"
            )
        whole = [report for report in reports if is_whole(report, reports)]
        sources = [report for report in whole if comparison.confirms(report, reports)]
        if comparison.tie or (whole and not sources):
            self.standing.ballot = 0
            return self._doubt(comparison, reports)
        undisputed = [each for each in standings if comparison.is_undisputed(each.report)]
        return self._choose(undisputed, sources, is_patient=is_patient)

    def _doubt(self, comparison: Comparison, reports: Collection[Report]) -> Wait:
        """Wait for the voters that could confirm a database. Refuse to migrate if all have responded."""
        if cause := comparison.tie or "; ".join(comparison.outvoted.values()):
            fix = "start etcd again, and replace the member whose data is wrong, as meteora check-etcd shows"
        elif earlier := ", ".join(name_of(each) for each in reports if not each.HasField("digests")):
            cause, fix = f"an earlier release runs on {earlier}", "run the same release on all members"
        else:
            cause, fix = (
                "etcd has compacted the revisions at which a quorum could compare its data",
                FIX,
            )
        silent = ", ".join(map(self._name, sorted(self._silent(reports))))
        if not silent:
            self._refuse(f"{cause}: {fix}")
        return Wait(f"{cause}: start Meteora on {silent}. If you can't, {fix}")

    def _choose(self, standings: Collection[Standing], sources: Collection[Report], *, is_patient: bool) -> Act | Wait:
        """Return the next step. `sources` are the databases that have all acknowledged writes and match a quorum."""
        own, reports = self.standing, [self._report, *(standing.report for standing in standings)]
        rival = max((each for each in standings if each.ballot), key=lambda each: _rank(each.report), default=None)
        if self._report not in sources:
            own.ballot = 0
        if own.ballot:
            pledged = [each.report for each in standings if each.pledge == own.ballot]
            if own.is_converted and is_whole(self._report, [self._report, *pledged]):
                return Act.FOUND
            if rival is None or _rank(rival.report) < _rank(self._report):
                return Wait("waiting for a quorum to choose this node's data") if own.is_converted else Act.CONVERT
            own.ballot = 0
        if rival is not None:
            if rival.is_converted and covers(rival.report, self._report):
                self._set_pledge(Pledge(rival.ballot, rival.report.member_id))
            return Wait(f"{name_of(rival.report)} is converting its data")
        best = max(sources, key=_rank, default=None)
        silent = ", ".join(map(self._name, sorted(self._silent(reports))))
        if best is None:
            return Wait(f"start Meteora on {silent or 'the others'}, which may have more writes. If you can't, {FIX}")
        if best is not self._report or (silent and is_patient):
            return Wait(f"{name_of(best)} is about to convert its data")
        own.ballot = self._draw()
        return self._choose(standings, sources, is_patient=is_patient)

    def _is_released(self, standings: Collection[Standing]) -> bool:
        ballots = {each.ballot for each in standings if each.report.member_id == self._pledge.member_id}
        if ballots and self._pledge.ballot not in ballots:
            self._set_pledge(Pledge())
        return not self._pledge.ballot

    def _set_pledge(self, pledge: Pledge) -> None:
        self._store(pledge)
        self._pledge, self.standing.pledge = pledge, pledge.ballot

    def _name(self, member_id: int) -> str:
        return name_of(Report(member_id=member_id, members=self._report.members))


def _rank(report: Report) -> tuple[int, int]:
    return report.applied_index, -report.member_id
