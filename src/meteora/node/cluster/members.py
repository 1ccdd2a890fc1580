"""Membership records: the core's configuration plus the members' addresses.

The state machine stores the record atomically with the applied index, so the two agree after a crash. A membership
change carries the new members' records in its context.

A release must stop when it reads an unknown member field. Otherwise it would drop the field on the next write, and its
state would diverge. So every new field belongs to a level in `meteora.features` and is not written below that level.
"""

import json
from collections.abc import Mapping
from typing import Any, Final, NamedTuple, Self

from meteora.errors import Corruption
from meteora.features import LEVEL_OF_NAMES
from meteora.raft import ConfChange, Configuration
from meteora.state.json_records import flag, number, parsed, text

MEMBERS_VERSION = 1

_LATER = "; if a later release wrote it, start this node with that release"

_OPTIONAL = frozenset({"name", "client_urls", "moved_from"})
"""Member fields that are omitted when empty, because earlier releases reject them."""

MAX_REMOVED = 1_000
"""Maximum former members on record. Older ones are not recognized as removed when they connect."""

ABSENT: Final = ("etcd:",)
"""The `client_urls` marker of an etcd voter that has not joined during an in-place migration.

A member that joins before its promotion keeps the marker after its own URLs until it is promoted.
"""


class Member(NamedTuple):
    """The replicated record of one member."""

    kv_address: str
    """host:port."""
    raft_address: str
    """host:port."""
    instance_id: int = 0
    """The random id of the data directory, or 0 if not known yet. Another directory with the same node id is another
    node.
    """
    promote: bool = False
    """Whether the learner is promoted automatically once it has caught up."""
    name: str = ""
    client_urls: tuple[str, ...] = ()
    """The member's recorded client URLs, if any. The `ABSENT` marker may follow them."""
    moved_from: str = ""
    """The Raft address that an operator has replaced, at which the member may still be running. Empty if none."""

    @property
    def is_absent(self) -> bool:
        """Whether this is a placeholder for a voter that may still run etcd.

        Once promoted, it counts toward the quorum size but casts no vote.
        """
        return not self.instance_id and self.client_urls == ABSENT

    @property
    def is_uncounted(self) -> bool:
        """Whether this is an etcd voter that has not been promoted in this cluster yet."""
        return self.promote and self.client_urls[-1:] == ABSENT

    def promoted(self) -> "Member":
        """Return this record as it is after the promotion. A placeholder keeps its `ABSENT` marker."""
        has_joined = self.is_uncounted and not self.is_absent
        return self._replace(promote=False, client_urls=self.client_urls[:-1] if has_joined else self.client_urls)

    def at_level(self, level: int) -> "Member":
        """Return this record without the fields that a cluster at the feature level can't store."""
        return self if level >= LEVEL_OF_NAMES else self._replace(name="", client_urls=(), moved_from="")

    def restated(self, stated: "Member") -> "Member":
        """Return this record with the advertised name and addresses, preserving an operator's address change."""
        place = self if stated.raft_address == self.moved_from else stated
        return stated._replace(
            raft_address=place.raft_address,
            moved_from=place.moved_from,
            instance_id=self.instance_id,
            promote=self.promote,
            client_urls=stated.client_urls + (ABSENT if self.is_uncounted else ()),
        )


class Members(NamedTuple):
    """The membership at one log index. `by_id` has exactly the members of the configuration."""

    configuration: Configuration = Configuration()
    by_id: Mapping[int, Member] = {}
    removed: tuple[tuple[int, int], ...] = ()
    """(node id, instance id) of former members, oldest first; at most `MAX_REMOVED`."""
    removed_last: int = 0
    """The number of members dropped by the most recent removal."""

    def after(self, change: ConfChange, configuration: Configuration) -> "Members":
        """Return the membership after `change`, which resulted in `configuration`."""
        known = {**self.by_id, **decode_context(change.context)}
        nowhere = Member("", "")
        by_id = {member: known.get(member, nowhere) for member in sorted(configuration.members)}
        gone = tuple((node_id, self.by_id[node_id].instance_id) for node_id in sorted(self.by_id.keys() - by_id.keys()))
        return Members(configuration, by_id, (self.removed + gone)[-MAX_REMOVED:], len(gone) or self.removed_last)

    @property
    def instance_ids(self) -> set[int]:
        """The instance ids of the members and the recorded former members."""
        return {member.instance_id for member in self.by_id.values()} | {instance for _, instance in self.removed}

    def has_instance(self, node_id: int, instance_id: int) -> bool:
        """Return whether an instance is a member or a recorded former member."""
        member = self.by_id.get(node_id)
        return (member is not None and member.instance_id == instance_id) or (node_id, instance_id) in self.removed

    def lacks_admission(self, node_id: int, instance_id: int, after: "Members") -> bool:
        """Return whether an instance first appears in `after` through a change that can't be its admission.

        If so, this membership belongs to another cluster: an admission uses a node id that has no instance yet, and
        adds no voter.
        """
        if self.has_instance(node_id, instance_id) or not after.has_instance(node_id, instance_id):
            return False
        is_taken = node_id in self.by_id and self.by_id[node_id].instance_id != 0
        makes_voter = after.configuration.voters != self.configuration.voters
        return is_taken or makes_voter

    def is_replica(self, node_id: int) -> bool:
        """Return whether a member is a read replica: a learner that is not promoted automatically."""
        return node_id not in self.configuration.voters and not self.by_id[node_id].promote

    @property
    def uncounted(self) -> list[int]:
        """The etcd voters that await promotion. An in-place migration serves no clients while any remain."""
        return [each for each in self._pending_voters if self.by_id[each].is_uncounted]

    @property
    def has_most_voters(self) -> bool:
        """Whether the voters outnumber the learners that await promotion."""
        return len(self.configuration.voters) > len(self._pending_voters)

    @property
    def _pending_voters(self) -> list[int]:
        return [each for each in sorted(self.configuration.learners) if self.by_id[each].promote]

    def free_id(self) -> int:
        """Return the lowest node id that no member or recorded former instance has used."""
        taken = self.by_id.keys() | {node_id for node_id, instance_id in self.removed if instance_id}
        return min(set(range(1, len(taken) + 2)) - taken)

    def was_removed_long_ago(self, node_id: int, instance_id: int) -> bool:
        """Return whether this instance is a recorded former member, and another member was removed after it.

        If so, a quorum of the remaining members knows of the earlier removal. A leader proposes a change only after
        applying the previous one, so any node that persisted the later entry also persisted the commit of the earlier
        one.
        """
        return (node_id, instance_id) in self.removed[: len(self.removed) - self.removed_last]

    def encode(self) -> bytes:
        """Encode the record that is stored with the applied index."""
        configuration = self.configuration
        record = {
            "version": MEMBERS_VERSION,
            "voters": sorted(configuration.voters),
            "outgoing": sorted(configuration.outgoing),
            "learners": sorted(configuration.learners),
            "learners_next": sorted(configuration.learners_next),
            "auto_leave": configuration.auto_leave,
            "removed": self.removed,
            "removed_last": self.removed_last,
            "members": _encode_members(self.by_id),
        }
        return json.dumps(record).encode()

    @classmethod
    def decode(cls, record: bytes) -> Self:
        """Decode a membership record. An empty record has no members. Raises `Corruption` if it is invalid."""
        if not record:
            return cls()
        try:
            fields = parsed(record)
            if fields["version"] != MEMBERS_VERSION:
                raise Corruption(f"the membership record has version {fields['version']}: written by another release")
            configuration = Configuration(
                _ids(fields["voters"]),
                _ids(fields["outgoing"]),
                _ids(fields["learners"]),
                _ids(fields["learners_next"]),
                flag(fields["auto_leave"]),
            )
            removed = tuple((number(node_id), number(instance_id)) for node_id, instance_id in fields["removed"])
            removed_last = number(fields.get("removed_last", len(removed)))
            return cls(configuration, _decode_members(fields["members"]), removed, removed_last)
        except (AttributeError, KeyError, TypeError, ValueError) as error:
            raise Corruption(f"the membership record can't be read: {error!r}{_LATER}") from error


def encode_context(members: Mapping[int, Member]) -> bytes:
    """Encode the context of a membership change: the member records that it adds or updates."""
    return json.dumps(_encode_members(members)).encode()


def decode_context(context: bytes) -> dict[int, Member]:
    """Decode the member records in a change's context, if any. Raises `Corruption` if it is invalid."""
    if not context:
        return {}
    try:
        return _decode_members(parsed(context))
    except (AttributeError, TypeError, ValueError) as error:
        raise Corruption(f"the context of a membership change can't be read: {error!r}{_LATER}") from error


def _encode_members(members: Mapping[int, Member]) -> dict[str, Any]:
    return {
        str(node_id): {field: value for field, value in member._asdict().items() if value or field not in _OPTIONAL}
        for node_id, member in members.items()
    }


def _decode_members(fields: Mapping[str, Any]) -> dict[int, Member]:
    return {number(int(node_id)): _decode_member(**each) for node_id, each in fields.items()}


def _decode_member(
    *,
    kv_address: Any,
    raft_address: Any,
    instance_id: Any = 0,
    promote: Any = False,
    name: Any = "",
    client_urls: Any = (),
    moved_from: Any = "",
) -> Member:
    urls = tuple(map(text, client_urls))
    return Member(
        text(kv_address), text(raft_address), number(instance_id), flag(promote), text(name), urls, text(moved_from)
    )


def _ids(fields: Any) -> frozenset[int]:
    return frozenset(map(number, fields))
