"""The cluster status as plain data, built from the nodes' status responses.

Nodes may disagree temporarily, because a partitioned node keeps its last view. The member list comes from the newest
view among the responses. Each member's progress and disk space come from its own response.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Final, Literal

from meteora.client.core.cluster_choice import Survey
from meteora.client.core.outcome import Failure, other_cluster_failure
from meteora.pb import raft_pb2

MemberRole = Literal["leader", "follower", "candidate", "learner", "unreachable"]


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeRoom:
    """The disk space of one node, as reported by that node."""

    stored_bytes: int
    """Approximate size of the data. Recently deleted data still counts."""
    quota_bytes: int
    """Storage quota in bytes; 0 if there is none."""
    free_bytes: int
    """Free bytes on its disk; 0 if the node does not measure it."""
    min_free_bytes: int
    """Free-space threshold in bytes for the node's disk space alarm."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeProgress:
    """The position of one node in the log, as reported by that node."""

    term: int
    commit_index: int
    applied_index: int
    last_index: int
    version: str
    """Release of Meteora that the node runs."""
    level: int
    """The feature level that all members support, as of the node's applied log; see docs/operations/upgrades.md."""
    differing: tuple[int, ...]
    """Ids of members whose state was found to differ from this node's."""


@dataclass(frozen=True, slots=True, kw_only=True)
class MemberStatus:
    """One member of the cluster."""

    node_id: int
    role: MemberRole
    """The node's role; "unreachable" if it did not respond."""
    is_voter: bool
    """Whether the member counts toward the quorum. False for a learner."""
    kv_address: str
    """The advertised client address, as host:port."""
    raft_address: str
    progress: NodeProgress | None
    """Log position; None if the node did not respond."""
    room: NodeRoom | None
    """Disk space; None if the node did not respond, or runs a release that does not report it."""
    name: str = ""
    """The node's `--name`; empty without one."""
    is_up: bool | None = None
    """Whether the node responded or a responding peer is connected to it; None if unknown."""
    failure: str = ""
    """The reason the status request to `kv_address` failed; empty if the node responded."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterStatus:
    """The members of a cluster, by ascending id, and the leader."""

    cluster_id: str
    """16 hexadecimal digits, as in the nodes' logs."""
    leader_id: int | None
    """The leader's id; None if no leader is known. Writes and linearizable reads need a leader."""
    members: tuple[MemberStatus, ...]
    level: int
    """The feature level in the newest view of the cluster."""
    older_members: str
    """Description of the members that prevent a higher feature level; empty if there are none."""
    alarms: tuple[str, ...]
    """The messages of the active space alarms. The cluster rejects ordinary puts while an alarm is active."""
    foreign_endpoints: tuple[str, ...] = ()
    """Descriptions of the configured or advertised endpoints that belong to another cluster."""


_ROLES: Final[Mapping[raft_pb2.Role, MemberRole]] = {
    raft_pb2.LEADER: "leader",
    raft_pb2.FOLLOWER: "follower",
    raft_pb2.CANDIDATE: "candidate",
    raft_pb2.PRE_CANDIDATE: "candidate",
}


def cluster_status(first: raft_pb2.NodeStatusReply, asked: Survey) -> ClusterStatus:
    """Build the cluster status from the first node's response and the results from all endpoints."""
    by_id, foreign = {first.node_id: first}, []
    for endpoint, answer in asked.items():
        if isinstance(answer, Failure):
            if answer.is_foreign:
                foreign.append(f"{endpoint} {answer.reason}")
        elif answer.cluster_id == first.cluster_id:
            by_id[answer.node_id] = answer
        else:
            # Releases before 0.4.0 answer requests for any cluster.
            foreign.append(f"{endpoint} {other_cluster_failure(answer.cluster_id).reason}")
    newest = max(by_id.values(), key=lambda answer: (not answer.is_closed, answer.term, answer.applied_index))
    latest = max(by_id.values(), key=lambda answer: answer.supported_level)
    members = sorted(newest.members, key=lambda member: member.id)
    return ClusterStatus(
        cluster_id=f"{newest.cluster_id:016x}",
        leader_id=newest.leader_id or None,
        members=tuple(_member(member, by_id, asked) for member in members),
        level=newest.level,
        older_members=latest.older_members if newest.level < latest.supported_level else "",
        alarms=_alarms(by_id.values()),
        foreign_endpoints=tuple(foreign),
    )


def _alarms(answers: Iterable[raft_pb2.NodeStatusReply]) -> tuple[str, ...]:
    """Return one message per alarm, preferring the message from the affected member."""
    messages: dict[tuple[int, int], str] = {}
    for answer in answers:
        for alarm in answer.alarms:
            if alarm.node_id == answer.node_id or (alarm.node_id, alarm.kind) not in messages:
                messages[alarm.node_id, alarm.kind] = alarm.message
    return tuple(messages[key] for key in sorted(messages))


def _disk_space(answer: raft_pb2.NodeStatusReply) -> NodeRoom | None:
    if not (answer.stored_bytes or answer.quota_bytes or answer.free_bytes):
        return None
    return NodeRoom(
        stored_bytes=answer.stored_bytes,
        quota_bytes=answer.quota_bytes,
        free_bytes=answer.free_bytes,
        min_free_bytes=answer.min_free_bytes,
    )


def _member(member: raft_pb2.Member, answers: Mapping[int, raft_pb2.NodeStatusReply], asked: Survey) -> MemberStatus:
    answer, attempt = answers.get(member.id), asked.get(member.address.kv_address)
    return MemberStatus(
        node_id=member.id,
        role=_role(member, answer),
        is_voter=not member.learner,
        kv_address=member.address.kv_address,
        raft_address=member.address.raft_address,
        progress=None if answer is None else _progress(answer),
        room=None if answer is None else _disk_space(answer),
        name=member.name,
        is_up=answer is not None or _is_connected(member.id, answers.values()),
        failure=attempt.reason if answer is None and isinstance(attempt, Failure) else "",
    )


def _is_connected(node_id: int, answers: Iterable[raft_pb2.NodeStatusReply]) -> bool | None:
    views = (each for answer in answers for each in answer.members if each.id == node_id)
    return max((each.is_connected for each in views if each.HasField("is_connected")), default=None)


def _role(member: raft_pb2.Member, answer: raft_pb2.NodeStatusReply | None) -> MemberRole:
    if answer is None:
        return "unreachable"
    return "learner" if member.learner else _ROLES.get(answer.role, "follower")


def _progress(answer: raft_pb2.NodeStatusReply) -> NodeProgress:
    return NodeProgress(
        term=answer.term,
        commit_index=answer.commit_index,
        applied_index=answer.applied_index,
        last_index=answer.last_index,
        version=answer.version,
        level=answer.level,
        differing=tuple(answer.differing),
    )
