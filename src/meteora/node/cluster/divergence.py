"""Divergence detection: members exchange state checksums, so that a diverged member can stop.

Applying the same log must give the same state on every machine. Without this check, a bug or memory corruption could
make members silently return different results for the same read.

About once a second, each member sends its latest checkpoints (`meteora.state.checksum`) to its peers. Each member
decides only for itself, so one member's wrong decision can't stop another. After a mismatch:

- If a quorum agrees on a different checksum, the member stops.
- If all voters have reported, no checksum has a quorum and a leader is known, the members that differ from the leader
  stop. With two voters, that is the follower.
- Otherwise the member logs the mismatch and keeps running.

The state at a given index never changes, so reports need no term or timestamp. Lost, delayed and duplicate reports
cause no false alarm.
"""

from collections.abc import Mapping, Sequence
from typing import Final

from meteora.errors import StateDiverged
from meteora.observability.logs import get_logger
from meteora.raft.membership import Configuration
from meteora.state.checksum import Checkpoint, decode_checkpoints

REPORT_SECONDS: Final = 1.0
"""Seconds between reports. A report is under 700 bytes per peer."""

_log = get_logger("node")


class DivergenceAlarm:
    """The comparison of this node's state checksums with those that its peers report."""

    def __init__(self, node_id: int) -> None:
        self._node_id = node_id
        self._due_at = 0.0
        self._heard: dict[int, dict[tuple[int, int], int]] = {}
        """Each member's last reported checksums, keyed by (index, start index of the checksum chain)."""
        self._differing: set[int] = set()
        """The members whose mismatch has been logged."""

    @property
    def differing(self) -> frozenset[int]:
        """The members whose state was found to differ from this node's."""
        return frozenset(self._differing)

    def is_due(self, now: float) -> bool:
        """Return whether a report is due, and if so schedule the next one. `now` is in seconds."""
        if now < self._due_at:
            return False
        self._due_at = now + REPORT_SECONDS
        return True

    def heard(self, member: int, report: bytes) -> None:
        """Record the checkpoints that a member has reported."""
        self._heard[member] = {(index, begun_at): checksum for index, begun_at, checksum in decode_checkpoints(report)}

    def compare(self, own: Sequence[Checkpoint], configuration: Configuration, leader_id: int) -> None:
        """Compare the reported checksums with this node's own.

        Raises `StateDiverged` if the reports show that this node is the one that has diverged.
        """
        self._heard = {
            each: peer_checksums for each, peer_checksums in self._heard.items() if each in configuration.members
        }
        self._differing &= self._heard.keys()
        for index, begun_at, checksum in own:
            peer_checksums = {
                each: known[index, begun_at] for each, known in self._heard.items() if (index, begun_at) in known
            }
            if any(other != checksum for other in peer_checksums.values()):
                self._log_mismatches(index, checksum, peer_checksums)
                self._raise_if_diverged(index, {**peer_checksums, self._node_id: checksum}, configuration, leader_id)

    def _log_mismatches(self, index: int, checksum: int, peer_checksums: Mapping[int, int]) -> None:
        for member, other in peer_checksums.items():
            if other != checksum and member not in self._differing:
                self._differing.add(member)
                _log.error(
                    "state checksum differs from another member's",
                    member=member,
                    index=index,
                    checksum=f"{checksum:08x}",
                    checksum_of_member=f"{other:08x}",
                )

    def _raise_if_diverged(
        self, index: int, checksums: Mapping[int, int], configuration: Configuration, leader_id: int
    ) -> None:
        right = _authoritative_checksum(checksums, configuration, leader_id)
        if right is not None and right != checksums[self._node_id]:
            raise StateDiverged(
                f"this node's state has diverged from the cluster at index {index}: its checksum is "
                f"{checksums[self._node_id]:08x}, the cluster's is {right:08x}. It must not serve clients again. Keep "
                f"a copy of its data directory for diagnosis, remove node {self._node_id} from the cluster, and let "
                "it join again with an empty data directory. Never create a new cluster from this state"
            )


def _authoritative_checksum(checksums: Mapping[int, int], configuration: Configuration, leader_id: int) -> int | None:
    """Return the authoritative checksum at one index, or None if the reports are inconclusive."""
    for checksum in set(checksums.values()):
        if configuration.has_majority([each for each, has in checksums.items() if has == checksum]):
            return checksum
    # The leader breaks the tie if all voters have reported and no checksum has a quorum.
    return checksums.get(leader_id) if configuration.all_voters <= checksums.keys() else None
