"""The choice of the source, under random kills, late answers, and an etcd that returns wherever it can."""

from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import count
from random import Random

import pytest

from meteora.errors import DataDirectoryError
from meteora.pb.peer_pb2 import MeetReply
from meteora.pb.swap_pb2 import Report
from meteora.server.swap.agreement import Act, Agreement, Join, Pledge, Wait


@dataclass
class Host:
    """One member's disk and process."""

    id: int
    applied: int = 5
    last: int = 5
    compacted: int = 0
    damaged_at: int = 0
    """The revision of a value that the disk has changed; 0 if there is none."""
    rights: int = 0
    refusal: str = ""
    has_guard_file: bool = False
    pledge: Pledge = field(default_factory=Pledge)
    cluster: MeetReply | None = None
    agreement: Agreement | None = None
    replies: dict[str, MeetReply] = field(default_factory=dict)
    """The answers of the round that is under way."""

    def keys_at(self, revision: int) -> int:
        return 100 * revision + self.id * (0 < self.damaged_at <= revision)


class World:
    """All members."""

    def __init__(self, size: int) -> None:
        self.hosts = [Host(number) for number in range(1, size + 1)]
        self.acknowledged = 5
        self.origins: list[Report] = []
        self._ballots: Iterator[int] = count(1)

    def start(self, host: Host) -> None:
        if host.agreement is None and host.cluster is None:
            report = Report(cluster_id=9, member_id=host.id, applied_index=host.applied, revision=host.applied)
            report.last_change.index = host.last if host.last > host.applied else 0
            report.digests.keys, report.digests.first_revision = host.keys_at(host.applied), host.compacted
            report.digests.rights = host.rights
            for each in self.hosts:
                report.members.add(id=each.id, address=str(each.id))
            host.has_guard_file, host.replies = True, {}
            host.agreement = Agreement(
                report,
                host.id,
                host.pledge,
                lambda pledge: setattr(host, "pledge", pledge),
                self._ballots.__next__,
                keys_at=host.keys_at,
            )

    def stop(self, host: Host) -> None:
        host.agreement = None
        host.has_guard_file = bool(host.pledge.ballot or host.cluster)

    def ask(self, host: Host, other: Host) -> None:
        if other.cluster:
            host.replies[str(other.id)] = other.cluster
        elif other.agreement and host.agreement:
            standing = other.agreement.shown(host.agreement.revisions)
            host.replies[str(other.id)] = MeetReply(instance_id=other.id, standing=standing)

    def decide(self, host: Host) -> None:
        if host.agreement is None:
            return
        replies, host.replies = host.replies, {}
        try:
            step = host.agreement.decide(replies, is_patient=False)
        except DataDirectoryError as error:
            host.refusal = str(error)
            assert not host.pledge.ballot
            self.stop(host)
            return
        if step is Act.CONVERT:
            host.agreement.standing.is_converted = True
        elif step is Act.FOUND:
            self.origins.append(host.agreement.standing.report)
            host.cluster, host.agreement = MeetReply(cluster_id=host.id, origin=self.origins[-1]), None
        elif isinstance(step, Join):
            host.cluster, host.agreement = MeetReply(cluster_id=step.cluster_id, origin=step.origin), None

    def run_etcd(self, *, is_killed: bool) -> None:
        """Write once, if a majority has no bar."""
        free = [host for host in self.hosts if not host.has_guard_file]
        if 2 * len(free) > len(self.hosts):
            self.acknowledged += 1
            for host in free:
                host.last = self.acknowledged
                host.applied = host.applied if is_killed else host.last

    def run_rounds(self, hosts: list[Host]) -> None:
        for _ in range(10):
            for host in hosts:
                self.start(host)
            for host in hosts:
                for other in hosts:
                    self.ask(host, other)
                self.decide(host)


@pytest.mark.parametrize("size", [3, *(pytest.param(size, marks=pytest.mark.long) for size in (2, 4, 5))])
def test_one_source_has_every_acknowledged_write(size: int) -> None:
    for seed in range(150):
        world, random = World(size), Random(seed)
        for _ in range(100 * size):
            host, chance = random.choice(world.hosts), random.random()
            if chance < 0.12:
                world.stop(host)
            elif chance < 0.14:
                host.agreement = None
            elif chance < 0.2:
                world.run_etcd(is_killed=chance < 0.145)
            elif chance < 0.35:
                world.start(host)
            elif chance < 0.75:
                world.ask(host, random.choice(world.hosts))
            else:
                world.decide(host)
        is_possible = max(host.applied for host in world.hosts) == world.acknowledged
        world.run_rounds(world.hosts)
        assert [origin.revision for origin in world.origins] == [world.acknowledged] * is_possible, seed
        assert all(host.cluster for host in world.hosts) == is_possible, seed


def test_majority_goes_on_without_the_rest() -> None:
    world = World(3)
    world.run_rounds(world.hosts[1:])
    assert [origin.member_id for origin in world.origins] == [2]


def test_pledged_node_waits_for_its_silent_candidate() -> None:
    world = World(3)
    world.hosts[1].pledge = Pledge(77, 1)
    world.run_rounds(world.hosts[1:])
    assert not world.origins
    world.run_rounds(world.hosts)
    assert len(world.origins) == 1


def test_node_waits_a_moment_for_a_silent_voter() -> None:
    world = World(3)
    first, second, _ = world.hosts
    world.start(first)
    world.start(second)
    world.ask(first, second)
    assert isinstance(first.agreement.decide(first.replies, is_patient=True), Wait)


@pytest.mark.parametrize(
    ("reply", "words"),
    [
        (MeetReply(cluster_id=3), "was not created from this data"),
        (MeetReply(cluster_id=3, origin={"cluster_id": 9, "applied_index": 4, "revision": 4}), "was not created"),
        (MeetReply(cluster_id=3, origin={"cluster_id": 9, "revision": 5, "digests": {"keys": 1}}), "is corrupt"),
        (MeetReply(instance_id=8, standing={"report": {"member_id": 1}}), "two nodes have the data"),
    ],
)
def test_other_data_at_a_members_address_is_refused(reply: MeetReply, words: str) -> None:
    world = World(3)
    world.start(world.hosts[0])
    with pytest.raises(DataDirectoryError, match=words):
        world.hosts[0].agreement.decide({"2": reply}, is_patient=False)


def world_of(*hosts: Host) -> World:
    world = World(0)
    world.hosts = list(hosts)
    return world


@pytest.mark.parametrize("damage", [{"damaged_at": 3}, {"rights": 1}])
def test_third_member_decides_against_a_damaged_one(damage: dict[str, int]) -> None:
    world = world_of(bad := Host(1, 7, **damage), Host(2, 5), Host(3, 7))
    world.run_rounds(world.hosts[:2])
    assert not world.origins
    world.run_rounds(world.hosts)
    assert [origin.member_id for origin in world.origins] == [3]
    assert bad.refusal


def test_tie_is_refused_although_an_old_member_fits_both() -> None:
    world = world_of(Host(1, 7, damaged_at=6), Host(2, 5), Host(3, 7))
    for host in world.hosts:
        world.start(host)
    replies = {str(each.id): MeetReply(instance_id=each.id, standing=each.agreement.shown([5])) for each in world.hosts}
    for host in world.hosts:
        with pytest.raises(DataDirectoryError, match="revision 7 differ between member 1 and member 3"):
            host.agreement.decide(replies, is_patient=False)


def test_difference_counts_after_its_member_falls_silent() -> None:
    world = world_of(bad := Host(1, 7, damaged_at=6), old := Host(2, 5), good := Host(3, 7))
    world.run_rounds([bad, good])
    world.run_rounds([bad, old])
    assert not world.origins


@pytest.mark.parametrize(("third", "sources"), [(8, [1]), (6, [])])
def test_compacted_history_confirms_nothing(third: int, sources: list[int]) -> None:
    world = world_of(Host(1, 9, compacted=7), Host(2, 5), Host(3, third, last=9))
    world.run_rounds(world.hosts[:2])
    assert not world.origins
    world.run_rounds(world.hosts)
    assert [origin.member_id for origin in world.origins] == sources
    assert any("compacted" in host.refusal for host in world.hosts) == (not sources)
