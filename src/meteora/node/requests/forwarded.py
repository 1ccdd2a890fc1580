"""The leader's queue of proposals that followers have forwarded.

The leader drops invalid proposals with a rate-limited warning, because they could stop every replica
(`meteora.state.proposals`). The sender retries, and eventually reports an unknown outcome to its client.
"""

from collections.abc import Callable

from meteora.observability.logs import OnceLog, get_logger
from meteora.raft import Entry, EntryKind, Message
from meteora.state.proposals import refusal_of

MAX_FORWARDED_BYTES = 64 << 20
"""Maximum bytes of queued forwarded proposals. The leader drops the excess, and followers resend it."""

LOG_REPEAT_SECONDS = 60.0
"""Minimum seconds between warnings about one member's rejected proposals."""

_log = get_logger("node")


class ForwardedProposals:
    """Forwarded proposals that wait to be appended."""

    def __init__(self, clock: Callable[[], float]) -> None:
        """Rate-limit warnings with `clock`, which returns seconds from any origin."""
        self.waiting: list[bytes] = []
        """Batches of commands, oldest first."""
        self._bytes = 0
        self._refusals = OnceLog(_log, again_after_seconds=LOG_REPEAT_SECONDS, clock=clock)

    def add(self, message: Message, level: int) -> None:
        """Queue a follower's valid proposals if they fit. `level` is the cluster's feature level."""
        for entry in message.entries:
            size_bytes = len(entry.data)
            if self._bytes + size_bytes <= MAX_FORWARDED_BYTES and self._is_applicable(entry, message.sender, level):
                self.waiting.append(entry.data)
                self._bytes += size_bytes

    def take(self) -> list[bytes]:
        """Remove and return all queued proposals."""
        taken, self.waiting, self._bytes = self.waiting, [], 0
        return taken

    def _is_applicable(self, entry: Entry, sender: int, level: int) -> bool:
        is_command = entry.kind is EntryKind.COMMAND
        refusal = refusal_of(entry.data, level) if is_command else f"a follower can't propose {entry.kind.name}"
        if refusal:
            self._refusals.warning("rejected a proposal that can't be applied", sender, member=sender, reason=refusal)
        return not refusal
