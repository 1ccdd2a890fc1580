"""Appends that only tell a follower of a commit: held back for a moment, because the next append tells the same.

When writes come one after another, each by itself, near half of what a leader sends and is sent would be such notices
and their answers: on the machines that do the work of the next write.

Rule: no client waits for it. A peer gets notices at once until it knows that the writes which it has forwarded are
committed. Other notices wait a moment, or go with the next message. A later notice replaces one that waits.

A follower's answer to a notice mostly repeats the acknowledgement that it has just sent, and is left out then. If that
one was lost, the leader asks again after each heartbeat.
"""

import asyncio
from collections.abc import Callable, Iterable, Sequence
from typing import Final

from meteora.raft import Message, MessageKind

HOLD_SECONDS: Final = 0.002
"""Of 1,200 puts that came one after another, by a client on the same machine, six notices in seven were superseded
within it. A follower's state is older by that, at most, than it would be."""

REPEAT_SECONDS: Final = 0.01
"""How long a follower does not repeat an acknowledgement: longer than most commits, shorter than a heartbeat."""


class CommitNotices:
    """Delayed messages, at most one for each peer."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._held: dict[int, Message] = {}
        """By receiver."""
        self._proposers: set[int] = set()
        """The peers whose writes are not in the log yet."""
        self._awaited: dict[int, int] = {}
        """By peer: the index of its last write, until it is told of that commit."""
        self._due: asyncio.TimerHandle | None = None
        self._acknowledgement: Message | None = None
        """The last one that this node has sent."""
        self._acknowledged_at = 0.0

    def heard(self, message: Message) -> None:
        """A peer has sent this."""
        if message.kind is MessageKind.PROPOSE:
            self._proposers.add(message.sender)
        elif message.kind is MessageKind.SNAPSHOT:
            # Its sender appends nothing until it has an answer.
            self._acknowledgement = None

    def proposed(self, last_index: int) -> None:
        """Note that the forwarded writes are in the log, up to this index."""
        while self._proposers:
            self._awaited[self._proposers.pop()] = last_index

    def send(self, messages: Iterable[Message], transmit: Callable[[Sequence[Message]], None]) -> None:
        """Transmit what need not wait, of these and of what was held back for their receivers; and the rest in time."""
        transmit(self._sifted(messages))
        if not self._held:
            self.drop()
        elif self._due is None:
            self._due = self._loop.call_later(HOLD_SECONDS, self._release, transmit)

    def without_repeats(self, messages: Iterable[Message]) -> list[Message]:
        """Return the messages to send, of those that speak for this node's disk."""
        now, to_send = self._loop.time(), []
        for message in messages:
            if message.kind is MessageKind.APPEND_RESPONSE and not message.reject:
                if message == self._acknowledgement and now - self._acknowledged_at < REPEAT_SECONDS:
                    continue
                self._acknowledgement, self._acknowledged_at = message, now
            to_send.append(message)
        return to_send

    def drop(self) -> None:
        """Forget the notices that wait."""
        self._held.clear()
        if self._due is not None:
            self._due.cancel()
            self._due = None

    def _sifted(self, messages: Iterable[Message]) -> list[Message]:
        to_send = []
        for message in messages:
            held = self._held.pop(message.receiver, None)
            if held is not None and not _tells_as_much(message, held):
                to_send.append(held)
            awaited = self._awaited.get(message.receiver)
            if awaited is None and _is_notice(message):
                self._held[message.receiver] = message
                continue
            to_send.append(message)
            if awaited is not None and message.commit >= awaited:
                del self._awaited[message.receiver]
        return to_send

    def _release(self, transmit: Callable[[Sequence[Message]], None]) -> None:
        self._due = None
        held = list(self._held.values())
        self._held.clear()
        transmit(held)


def _is_notice(message: Message) -> bool:
    return message.kind is MessageKind.APPEND and not message.entries


def _tells_as_much(message: Message, notice: Message) -> bool:
    return (
        message.kind is MessageKind.APPEND
        and (message.term, message.index, message.log_term) == (notice.term, notice.index, notice.log_term)
        and message.commit >= notice.commit
    )
