"""The members of the cluster: the core's configuration with their addresses.

A record of it is kept with the applied index, in one atomic write of the state machine, so that the two can't disagree
after a crash. A membership change carries the new members' records as its context.

Rule: a release that does not know a field of these records stops at it, and must: it would leave it out of the record
that it writes, and have another state than the others. So another field belongs to a level of `meteora.features`, and
below that level it is not written.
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
"""Fields of a member that are left out if they are empty: earlier releases stop at them."""

MAX_REMOVED = 1_000
"""Former members that are remembered, so that they can be told; an older one is only not answered."""

ABSENT: Final = ("etcd:",)
"""The `client_urls` of a voter of etcd that has yet to join the swapped cluster. No node can state them.

A voter that joins before it counts keeps them after its own, until it counts.
"""


class Member(NamedTuple):
    """One member as the others know it."""

    kv_address: str
    """host:port."""
    raft_address: str
    """host:port."""
    instance_id: int = 0
    """Drawn once for a data directory: another directory under the same node id is another node. 0: not known yet."""
    promote: bool = False
    """Becomes a voter by itself once it has caught up."""
    name: str = ""
    client_urls: tuple[str, ...] = ()
    """The URLs that the member advertises; empty if `kv_address` says it all."""
    moved_from: str = ""
    """The Raft address that an operator has replaced, for as long as the member itself states no other."""

    @property
    def is_absent(self) -> bool:
        """Whether this is the place of a voter that may still run etcd. It counts for majorities, and casts no vote."""
        return not self.instance_id and self.client_urls == ABSENT

    @property
    def is_uncounted(self) -> bool:
        """Whether this is a voter of etcd that has yet to count as a voter here."""
        return self.promote and self.client_urls[-1:] == ABSENT

    def promoted(self) -> "Member":
        """Return this record for a member that has reached its role."""
        has_joined = self.is_uncounted and not self.is_absent
        return self._replace(promote=False, client_urls=self.client_urls[:-1] if has_joined else self.client_urls)

    def at_level(self, level: int) -> "Member":
        """Return this record without the fields that a cluster at the feature level can't store."""
        return self if level >= LEVEL_OF_NAMES else self._replace(name="", client_urls=(), moved_from="")

    def restated(self, stated: "Member") -> "Member":
        """Return this record with the name and the addresses that the member states. An operator's move stands."""
        place = self if stated.raft_address == self.moved_from else stated
        return stated._replace(
            raft_address=place.raft_address,
            moved_from=place.moved_from,
            instance_id=self.instance_id,
            promote=self.promote,
            client_urls=stated.client_urls + (ABSENT if self.is_uncounted else ()),
        )


class Members(NamedTuple):
    """The members at one point of the log: exactly those of the configuration are in `by_id`."""

    configuration: Configuration = Configuration()
    by_id: Mapping[int, Member] = {}
    removed: tuple[tuple[int, int], ...] = ()
    """(node id, instance id) of former members, oldest first; at most `MAX_REMOVED`."""
    removed_last: int = 0
    """How many of them the last change removed that removed anybody."""

    def after(self, change: ConfChange, configuration: Configuration) -> "Members":
        """The members once `change` has led to `configuration`."""
        known = {**self.by_id, **decode_context(change.context)}
        nowhere = Member("", "")
        by_id = {member: known.get(member, nowhere) for member in sorted(configuration.members)}
        gone = tuple((node_id, self.by_id[node_id].instance_id) for node_id in sorted(self.by_id.keys() - by_id.keys()))
        return Members(configuration, by_id, (self.removed + gone)[-MAX_REMOVED:], len(gone) or self.removed_last)

    @property
    def instance_ids(self) -> set[int]:
        """The instance ids of the members and the former members."""
        return {member.instance_id for member in self.by_id.values()} | {instance for _, instance in self.removed}

    def has_instance(self, node_id: int, instance_id: int) -> bool:
        """Return whether a data directory is a member, or a former one."""
        member = self.by_id.get(node_id)
        return (member is not None and member.instance_id == instance_id) or (node_id, instance_id) in self.removed

    def lacks_admission(self, node_id: int, instance_id: int, after: "Members") -> bool:
        """Return whether the change that leads to `after` first names a directory, and can't be its admission.

        These members are then another cluster's: an admission takes a free or an announced id, and makes no new voter.
        """
        if self.has_instance(node_id, instance_id) or not after.has_instance(node_id, instance_id):
            return False
        is_taken = node_id in self.by_id and self.by_id[node_id].instance_id != 0
        makes_voter = after.configuration.voters != self.configuration.voters
        return is_taken or makes_voter

    def is_replica(self, node_id: int) -> bool:
        """Return whether a member is a read replica: a learner that does not become a voter by itself."""
        return node_id not in self.configuration.voters and not self.by_id[node_id].promote

    @property
    def uncounted(self) -> list[int]:
        """The voters of etcd that have yet to count here. No node of a swap serves while there are any."""
        return [each for each in self._voters_to_come if self.by_id[each].is_uncounted]

    @property
    def has_most_voters(self) -> bool:
        """Whether more members are voters than have yet to become ones."""
        return len(self.configuration.voters) > len(self._voters_to_come)

    @property
    def _voters_to_come(self) -> list[int]:
        return [each for each in sorted(self.configuration.learners) if self.by_id[each].promote]

    def free_id(self) -> int:
        """Return the lowest id that no node has, or has run with."""
        taken = self.by_id.keys() | {node_id for node_id, instance_id in self.removed if instance_id}
        return min(set(range(1, len(taken) + 2)) - taken)

    def was_removed_long_ago(self, node_id: int, instance_id: int) -> bool:
        """Whether somebody else was removed since this former member was.

        Then a majority of those who remained without it knows that it was: a change is proposed only where the one
        before is applied, and so whoever has the entry of the later one has, by the same write, that the earlier one is
        committed.
        """
        return (node_id, instance_id) in self.removed[: len(self.removed) - self.removed_last]

    def encode(self) -> bytes:
        """The record that is kept with the applied index."""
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
        """The members in a record; none in an empty one. Raises `Corruption` if it can't be read."""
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
    """Return the context of a membership change: the nodes that it adds."""
    return json.dumps(_encode_members(members)).encode()


def decode_context(context: bytes) -> dict[int, Member]:
    """The members in a change's context; none in an empty one. Raises `Corruption` if it can't be read."""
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
