"""The quorum loss warning, which names the unreachable voters, the last log entry and the remedy.

When other members stop because their data directories are old copies, the member with the newest data keeps running.
This warning gives the operator its log position.
"""

import asyncio
from collections.abc import Callable, Collection, Iterable
from typing import Final

from meteora.errors import MAJORITY_ADVICE
from meteora.node.settings import NodeSettings
from meteora.observability.logs import get_logger
from meteora.raft import RawNode
from meteora.raft.errors import InvariantViolation
from meteora.storage.raft_log import RaftLog

WARN_AFTER_TIMEOUTS: Final = 5
"""Election timeouts without a leader before the first warning. An election usually takes one or two."""

REPEAT_SECONDS: Final = 60.0
"""Minimum seconds between warnings during one period without a leader."""

_log = get_logger("node")


def end_of(log: RaftLog) -> str:
    """Describe the last log entry as `meteora recover` does, so that operators can compare members."""
    last_index = log.last_index()
    return f"its log ends at entry {last_index}, of term {log.term(last_index)}"


def log_invariant_violation(log: RaftLog, failed: "asyncio.Future[None]") -> None:
    """Log the last log position after a Raft invariant violation, which outdated data directories can cause."""
    if not failed.cancelled() and isinstance(failed.exception(), InvariantViolation):
        _log.error("Raft invariant violated", position=end_of(log))


class QuorumLossWarning:
    """The check for a leaderless node that can't reach a quorum. Times are event loop times in seconds."""

    def __init__(self, settings: NodeSettings, raw: RawNode, log: RaftLog) -> None:
        self._max_wait_ticks = WARN_AFTER_TIMEOUTS * settings.election_ticks
        self._raw = raw
        self._log = log
        self._leaderless_ticks = 0
        self._warn_at = 0.0

    def check(self, now: float, disconnected: Callable[[], Collection[int]]) -> None:
        """Count a tick and log the warning when due. `disconnected` returns the peers without a stream."""
        if self._raw.leader_id:
            self._leaderless_ticks, self._warn_at = 0, 0.0
            return
        self._leaderless_ticks += 1
        if self._leaderless_ticks < self._max_wait_ticks or now < self._warn_at:
            return
        configuration = self._raw.configuration
        missing = configuration.all_voters.intersection(disconnected())
        if missing and not configuration.has_majority(configuration.all_voters - missing):
            self._warn_at = now + REPEAT_SECONDS
            _log.warning(
                "this node can't reach a quorum",
                voters=_listed(configuration.all_voters),
                unreachable=_listed(missing),
                position=end_of(self._log),
                remedy=f"Start the unreachable voters, or check their logs to see why they stopped. {MAJORITY_ADVICE}",
            )


def _listed(node_ids: Iterable[int]) -> str:
    return ",".join(map(str, sorted(node_ids)))
