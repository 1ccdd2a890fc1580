"""Cluster membership: configurations, and the functions that apply changes to them.

A configuration takes effect when its entry is applied, not when it is appended. A leader proposes a change only after
the previous change is applied (as in etcd). A simple change adds or removes at most one voter, so any majority of the
old configuration overlaps any majority of the new one. Larger changes use a joint configuration (thesis 4.1, 4.3).

Invariants of each `Configuration` that results from a change:

- There is at least one voter.
- A node is a voter or a learner, never both.
- `learners_next` are voters of the outgoing half that become learners after the joint configuration.
- `outgoing`, `learners_next` and `auto_leave` are empty outside a joint configuration.
"""

import struct
from collections.abc import Iterable, Mapping
from enum import IntEnum
from typing import NamedTuple, Self

from meteora.raft.errors import InvalidConfChange
from meteora.raft.quorum import VoteResult, joint_committed, joint_vote

CONF_CHANGE_VERSION = 1

_HEADER = struct.Struct(">BBI")
_CHANGE = struct.Struct(">BQ")


class ChangeKind(IntEnum):
    """The type of change to one node. The values are stored in log entries."""

    ADD_VOTER = 0
    REMOVE = 1
    ADD_LEARNER = 2


class Transition(IntEnum):
    """Whether a change uses a joint configuration."""

    AUTO = 0
    """Use a joint configuration only for multiple changes, and leave it automatically."""
    JOINT_IMPLICIT = 1
    """Always use a joint configuration, and leave it automatically."""
    JOINT_EXPLICIT = 2
    """Always use a joint configuration, and leave it only through an empty change."""


class Change(NamedTuple):
    """A change to one node's membership."""

    kind: ChangeKind
    node_id: int


class ConfChange(NamedTuple):
    """A proposed membership change. With empty `changes`, it leaves the joint configuration."""

    changes: tuple[Change, ...] = ()
    transition: Transition = Transition.AUTO
    context: bytes = b""
    """Data for the node, stored with the entry. The core does not read it."""

    @property
    def is_leave_joint(self) -> bool:
        """Whether this change only leaves a joint configuration."""
        return not self.changes

    @property
    def enters_joint(self) -> bool:
        """Whether this change enters a joint configuration."""
        return len(self.changes) > 1 or (bool(self.changes) and self.transition is not Transition.AUTO)

    def encode(self) -> bytes:
        """Return the data for a CONF_CHANGE entry."""
        header = _HEADER.pack(CONF_CHANGE_VERSION, self.transition, len(self.changes))
        return header + b"".join(_CHANGE.pack(*change) for change in self.changes) + self.context


def decode_conf_change(data: bytes) -> ConfChange:
    """Return the change in a CONF_CHANGE entry's data. Raise `InvalidConfChange` if it is malformed."""
    try:
        version, transition, count = _HEADER.unpack_from(data)
        end = _HEADER.size + count * _CHANGE.size
        pairs = list(_CHANGE.iter_unpack(data[_HEADER.size : end]))
        if version != CONF_CHANGE_VERSION or len(pairs) != count:
            raise InvalidConfChange(f"version {version}, {len(pairs)} of {count} changes")
        changes = tuple(Change(ChangeKind(kind), node_id) for kind, node_id in pairs)
        return ConfChange(changes, Transition(transition), data[end:])
    except (struct.error, ValueError) as error:
        raise InvalidConfChange(str(error)) from error


class Configuration(NamedTuple):
    """The members of the cluster at one point of the log."""

    voters: frozenset[int] = frozenset()
    outgoing: frozenset[int] = frozenset()
    learners: frozenset[int] = frozenset()
    learners_next: frozenset[int] = frozenset()
    auto_leave: bool = False

    @classmethod
    def of(cls, voters: Iterable[int] = (), learners: Iterable[int] = ()) -> Self:
        """Return a configuration that is not joint."""
        return cls(voters=frozenset(voters), learners=frozenset(learners))

    @property
    def is_joint(self) -> bool:
        """Whether this is a joint configuration, in which two majorities must agree."""
        return bool(self.outgoing)

    @property
    def all_voters(self) -> frozenset[int]:
        """The incoming and outgoing voters."""
        return self.voters | self.outgoing

    @property
    def members(self) -> frozenset[int]:
        """All nodes that receive the log."""
        return self.voters | self.outgoing | self.learners

    def committed(self, matched: Mapping[int, int]) -> int:
        """Return the highest index that a quorum has reached."""
        return joint_committed(self.voters, self.outgoing, matched)

    def vote_result(self, votes: Mapping[int, bool]) -> VoteResult:
        """Return the result of a vote among the voters."""
        return joint_vote(self.voters, self.outgoing, votes)

    def has_majority(self, nodes: Iterable[int]) -> bool:
        """Return whether `nodes` form a quorum."""
        return self.vote_result(dict.fromkeys(nodes, True)) is VoteResult.WON

    def after(self, change: ConfChange) -> "Configuration":
        """Return the configuration after `change`. Raise `InvalidConfChange` if the change is impossible."""
        if change.is_leave_joint:
            return leave_joint(self)
        if change.enters_joint:
            return enter_joint(self, change.changes, auto_leave=change.transition is not Transition.JOINT_EXPLICIT)
        return simple_change(self, change.changes)


def simple_change(configuration: Configuration, changes: Iterable[Change]) -> Configuration:
    """Return the configuration after adding or removing at most one voter. Raise `InvalidConfChange` otherwise."""
    if configuration.is_joint:
        raise InvalidConfChange("a simple change can't be made while the cluster is in a joint configuration")
    after = _with_changes(configuration, changes)
    if len(configuration.voters ^ after.voters) > 1:
        raise InvalidConfChange("more than one voter changes without a joint configuration")
    return after


def enter_joint(configuration: Configuration, changes: Iterable[Change], *, auto_leave: bool) -> Configuration:
    """Return the joint configuration in which both the old voters and the new ones must agree.

    Raise `InvalidConfChange` if `configuration` is already joint, or has no voters before or after the changes.
    """
    if configuration.is_joint:
        raise InvalidConfChange("the cluster is already in a joint configuration")
    if not configuration.voters:
        raise InvalidConfChange("a joint configuration can't be entered without voters")
    return _with_changes(configuration._replace(outgoing=configuration.voters, auto_leave=auto_leave), changes)


def leave_joint(configuration: Configuration) -> Configuration:
    """Return the configuration after the joint one. Raise `InvalidConfChange` if it is not joint."""
    if not configuration.is_joint:
        raise InvalidConfChange("the cluster is not in a joint configuration")
    return Configuration.of(configuration.voters, configuration.learners | configuration.learners_next)


def _with_changes(configuration: Configuration, changes: Iterable[Change]) -> Configuration:
    for kind, node_id in changes:
        # etcd uses node 0 for a cancelled change. A change without effect is simpler than an error.
        if node_id:
            configuration = _CHANGERS[kind](configuration, node_id)
    if not configuration.voters:
        raise InvalidConfChange("the change would remove all voters")
    return configuration


def _add_voter(configuration: Configuration, node_id: int) -> Configuration:
    return configuration._replace(
        voters=configuration.voters | {node_id},
        learners=configuration.learners - {node_id},
        learners_next=configuration.learners_next - {node_id},
    )


def _add_learner(configuration: Configuration, node_id: int) -> Configuration:
    removed = _remove(configuration, node_id)
    if node_id in configuration.outgoing:
        return removed._replace(learners_next=removed.learners_next | {node_id})
    return removed._replace(learners=removed.learners | {node_id})


def _remove(configuration: Configuration, node_id: int) -> Configuration:
    return configuration._replace(
        voters=configuration.voters - {node_id},
        learners=configuration.learners - {node_id},
        learners_next=configuration.learners_next - {node_id},
    )


_CHANGERS = {ChangeKind.ADD_VOTER: _add_voter, ChangeKind.REMOVE: _remove, ChangeKind.ADD_LEARNER: _add_learner}
