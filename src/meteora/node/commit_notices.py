"""Coalescing of commit notices: empty appends that advance a follower's commit index.

With sequential writes, notices and their responses would be nearly half of the leader's messages, and would compete
with the next write. So the leader delays a notice briefly, because the next append also carries the commit index.

To avoid delaying clients, a peer gets notices immediately:

- from when its forwarded writes are appended until their commit index is sent to it;
- while its acknowledgements indicate that it has watches. Clients that wait for a lock or an election also use watches.

Other notices wait for up to `HOLD_SECONDS`, or for the next message to that peer. A newer append at the same log
position replaces a delayed notice. Releases up to 0.4.0 neither set nor read the watch flag.

A follower's response to a notice usually duplicates its last acknowledgement, and is suppressed within `REPEAT_SECONDS`
of it. If that acknowledgement was lost, the leader retries after a heartbeat.
"""

import asyncio
from collections.abc import Callable, Iterable, Sequence
from typing import Final

from meteora.raft import Message, MessageKind

HOLD_SECONDS: Final = 0.002
"""Seconds for which a commit notice may be delayed, which adds to a follower's staleness. In 1,200 sequential puts from
a local client, six of seven notices were superseded within this time.
"""

REPEAT_SECONDS: Final = 0.01
"""Seconds for which a follower suppresses duplicate acknowledgements: longer than most commits, shorter than the
default heartbeat interval.
"""

HAS_WATCHES: Final = 1
"""The `hint` in the acknowledgements of a node that has watches."""


class CommitNotices:
    """Delayed commit notices (empty appends), at most one per peer."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._held: dict[int, Message] = {}
        """Delayed notices by receiver."""
        self._proposers: set[int] = set()
        """The peers whose forwarded writes are not in the log yet."""
        self._awaited: dict[int, int] = {}
        """For each peer, a log index that covers its forwarded writes, kept until that commit index is sent to it."""
        self._watching: set[int] = set()
        """The peers whose last acknowledgement had the `HAS_WATCHES` flag."""
        self._due: asyncio.TimerHandle | None = None
        self._acknowledgement: Message | None = None
        """The last acknowledgement that this node sent."""
        self._acknowledged_at = 0.0

    def heard(self, message: Message) -> bool:
        """Track a peer's message. Return whether a delayed notice is now urgent, so that `send` must run."""
        if _is_acknowledgement(message):
            if message.hint == HAS_WATCHES:
                self._watching.add(message.sender)
                return message.sender in self._held
            self._watching.discard(message.sender)
        elif message.kind is MessageKind.PROPOSE:
            self._proposers.add(message.sender)
        elif message.kind is MessageKind.SNAPSHOT:
            # The leader sends no appends until the snapshot is acknowledged, so don't suppress that response.
            self._acknowledgement = None
        return False

    def proposed(self, last_index: int) -> None:
        """Note that the forwarded writes are in the log, up to this index."""
        while self._proposers:
            self._awaited[self._proposers.pop()] = last_index

    def send(self, messages: Iterable[Message], transmit: Callable[[Sequence[Message]], None]) -> None:
        """Transmit the messages and any delayed notices that are now due. Delay notices that are not urgent."""
        transmit(self._hold_notices(messages))
        if not self._held:
            self.drop()
        elif self._due is None:
            self._due = self._loop.call_later(HOLD_SECONDS, self._release, transmit)

    def answers(self, messages: Iterable[Message], *, has_watches: bool) -> list[Message]:
        """Return the messages to send after a log write: set the watch flag and drop recent duplicate acks."""
        now, to_send = self._loop.time(), []
        for message in messages:
            if not _is_acknowledgement(message):
                to_send.append(message)
                continue
            answer = _marked(message) if has_watches else message
            if answer != self._acknowledgement or now - self._acknowledged_at >= REPEAT_SECONDS:
                self._acknowledgement, self._acknowledged_at = answer, now
                to_send.append(answer)
        return to_send

    def drop(self) -> None:
        """Discard all delayed notices."""
        self._held.clear()
        if self._due is not None:
            self._due.cancel()
            self._due = None

    def _hold_notices(self, messages: Iterable[Message]) -> list[Message]:
        to_send = []
        for message in messages:
            held = self._held.pop(message.receiver, None)
            if held is not None and not _supersedes_notice(message, held):
                to_send.append(held)
            if _is_notice(message):
                self._held[message.receiver] = message
            else:
                to_send.append(message)
        waiting = [peer for peer in self._held if peer in self._watching or peer in self._awaited]
        to_send += [self._held.pop(peer) for peer in waiting]
        for message in to_send:
            if message.receiver in self._awaited and message.commit >= self._awaited[message.receiver]:
                del self._awaited[message.receiver]
        return to_send

    def _release(self, transmit: Callable[[Sequence[Message]], None]) -> None:
        self._due = None
        held = list(self._held.values())
        self._held.clear()
        transmit(held)


def _is_acknowledgement(message: Message) -> bool:
    return message.kind is MessageKind.APPEND_RESPONSE and not message.reject


def _marked(plain: Message) -> Message:
    return Message(plain.kind, plain.sender, plain.receiver, plain.term, plain.index, plain.log_term, hint=HAS_WATCHES)


def _is_notice(message: Message) -> bool:
    return message.kind is MessageKind.APPEND and not message.entries


def _supersedes_notice(message: Message, notice: Message) -> bool:
    return (
        message.kind is MessageKind.APPEND
        and (message.term, message.index, message.log_term) == (notice.term, notice.index, notice.log_term)
        and message.commit >= notice.commit
    )
