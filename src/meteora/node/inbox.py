"""The processing of peers' messages: the `meteora.transport.interface.Inbox` of one node."""

import asyncio
from collections.abc import Sequence
from typing import Final

from meteora.errors import ClaimedByOtherCluster
from meteora.features import FIRST_RELEASE, Release
from meteora.node.cluster.divergence import DivergenceAlarm
from meteora.node.cluster.membership import Membership
from meteora.node.cluster.promises import PromiseRecord
from meteora.node.cluster.releases import FeatureLevel, Releases
from meteora.node.cluster.removal import OwnRemoval
from meteora.node.disk.disk_space import SpaceMonitor
from meteora.node.disk.snapshot_traffic import SnapshotReceiving
from meteora.node.lifecycle import Lifecycle
from meteora.node.loop import MainLoop
from meteora.raft import Message, MessageKind, RawNode
from meteora.transport.interface import DiskUsage, IncomingSnapshot, Promises, Refusal

_VOTES: Final = (MessageKind.PRE_VOTE_RESPONSE, MessageKind.VOTE_RESPONSE)


class PeerInbox:
    """The dispatcher that routes peer messages to the node's components."""

    def __init__(
        self,
        raw: RawNode,
        lifecycle: Lifecycle,
        main_loop: MainLoop,
        *,
        membership: Membership,
        promises: PromiseRecord,
        removal: OwnRemoval,
        releases: Releases,
        feature_level: FeatureLevel,
        snapshots: SnapshotReceiving,
        divergence: DivergenceAlarm,
        space: SpaceMonitor,
        is_founder: bool,
        is_id_given: bool,
    ) -> None:
        self._is_founder = is_founder
        self._is_id_given = is_id_given
        self._raw = raw
        self._lifecycle = lifecycle
        self._main_loop = main_loop
        self._membership = membership
        self._promises = promises
        self._removal = removal
        self._releases = releases
        self._feature_level = feature_level
        self._snapshots = snapshots
        self._divergence = divergence
        self._space = space

    def admits(self, sender: int, instance_id: int, level: int, run_id: int = 0) -> Refusal | None:
        """Return the reason to refuse a sender (removed, duplicate process, release too old), or None."""
        # A former member waits for this refusal, and its removal may be why the level was raised.
        removal = self._membership.refusal_of(sender, instance_id)
        if removal is not None:
            return removal
        if self._membership.has_other_process(sender, instance_id, run_id):
            return Refusal.SECOND_PROCESS
        # An unknown sender may have joined by an entry that is not applied here yet.
        return Refusal.RELEASE_TOO_OLD if level < self._feature_level.current else None

    @property
    def is_lone_founder(self) -> bool:
        """Whether this node has `NodeSettings.is_founder` set and has always been the only member."""
        members = self._membership.members
        return self._is_founder and len(members.by_id) == 1 and not members.removed

    def called_by_other_cluster(self, cluster_id: int, receiver: int) -> None:
        """Stop this node if `is_lone_founder` holds and another cluster addresses it by an id that it may have had.

        Such a node is probably a member that has lost its data. That cluster's clients must not see a second history
        here.
        """
        if self.is_lone_founder and (receiver in self._membership.members.by_id or not self._is_id_given):
            self._lifecycle.fail(
                ClaimedByOtherCluster(
                    f"node {receiver} bootstrapped a cluster from an empty directory, but cluster {cluster_id:016x} "
                    f"claims it as a member. If that member has lost its data, run 'meteora leave -i {receiver}' on "
                    "another member, then start this node with -p and an empty directory. This directory is kept: to "
                    "use it as a separate cluster, run 'meteora recover --force-new-cluster' on it"
                )
            )

    def introduced(
        self, sender: int, instance_id: int, raft_address: str, release: Release = FIRST_RELEASE
    ) -> Promises:
        """Register a peer that has opened its stream. Return the term and log position that it has acknowledged."""
        self._releases.note(sender, instance_id, release, self._membership.members)
        if raft_address and not self._lifecycle.is_over:
            self._membership.note_address(sender, instance_id, raft_address)
        return self._promises.of(instance_id)

    def welcomed(self, peer: int, run_id: int, promises: Promises) -> bool:
        """Register a peer that accepted this node's stream, and check `promises` against this node's term and log.

        Return False if the node has failed, for example because of that check.
        """
        self._membership.note_run(peer, run_id)
        self.reminded(peer, promises)
        self._promises.note_welcome()
        return not self._lifecycle.failed.done()

    def reminded(self, peer: int, promises: Promises) -> None:
        """Stop the node if its term or log is behind the position that a peer has recorded for it."""
        with self._lifecycle.stops_on_error():
            self._promises.ensure_kept(peer, promises)

    def receive(self, sender: int, messages: Sequence[Message], instance_id: int = 0) -> None:
        """Pass a peer's Raft messages to the main loop.

        A different instance with a member's id may have replaced that member while this node is behind. The replacement
        lacks the member's term and vote, so it must not count toward this node's quorums. It may be the leader, though.
        The same applies to a sender whose record is still a placeholder for an etcd voter.
        """
        known = self._membership.members.by_id.get(sender)
        if instance_id and known is not None and (known.instance_id not in (0, instance_id) or known.is_absent):
            if self._raw.leads:
                return
            messages = [message for message in messages if message.reject or message.kind not in _VOTES]
        if not self._lifecycle.is_over:
            self._main_loop.receive(messages)

    def reported(self, sender: int, report: bytes) -> None:
        """Record the sender's state checksums, if it is a member."""
        if sender in self._membership.members.by_id:
            self._divergence.heard(sender, report)

    def disk_usage_reported(self, sender: int, usage: DiskUsage) -> None:
        """Record the sender's disk usage, if it is a member."""
        if sender in self._membership.members.by_id:
            self._space.heard(sender, usage, asyncio.get_running_loop().time())

    def promises_reported(self, sender: int, instance_id: int, promises: Promises) -> None:
        """Record the sender's reported term and log position, if that instance is a member."""
        self._promises.note(sender, instance_id, promises)

    def offered(self, sender: int, term: int, manifest: bytes) -> IncomingSnapshot:
        """Receive a snapshot that a leader offers. Raises `SnapshotUnwanted` or `SnapshotDamaged`."""
        return self._snapshots.offered(sender, term, manifest)

    def unreachable(self, peer: int) -> None:
        """Note that messages to `peer` may be lost."""
        if not self._lifecycle.is_over:
            with self._lifecycle.stops_on_error():
                self._main_loop.unreachable(peer)
            self._lifecycle.wake()

    def refused(self, peer: int, refusal: Refusal, detail: str) -> None:
        """Note that a peer refuses this node's messages."""
        self._removal.refused_by(peer, refusal, detail, self._membership.members.configuration)
