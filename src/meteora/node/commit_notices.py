"""Appends that only tell a follower of a commit: held back for a moment, because the next append tells the same.

When writes come one after another, each by itself, near half of what a leader sends and is sent would be such notices
and their answers: on the machines that do the work of the next write.

Rule: no client waits for a held notice. A peer gets notices at once:

- until it knows that the writes which it has forwarded are committed;
- while its acknowledgements say that it has watches. Clients that wait for a lock or an election have watches too.

Other notices wait a moment, or go with the next message. A later notice replaces one that waits. Releases up to 0.4.0
neither set nor read the mark in an acknowledgement, so notices to them and from them wait.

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

HAS_WATCHES: Final = 1
"""The `hint` in the acknowledgements of a node that has watches."""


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
        self._watching: set[int] = set()
        """The peers whose last acknowledgement said that they have watches."""
        self._due: asyncio.TimerHandle | None = None
        self._acknowledgement: Message | None = None
        """The last one that this node has sent."""
        self._acknowledged_at = 0.0

    def heard(self, message: Message) -> bool:
        """Note a message of a peer. Return whether a client there waits for a held notice: `send` sends it."""
        if _is_acknowledgement(message):
            if message.hint == HAS_WATCHES:
                self._watching.add(message.sender)
                return message.sender in self._held
            self._watching.discard(message.sender)
        elif message.kind is MessageKind.PROPOSE:
            self._proposers.add(message.sender)
        elif message.kind is MessageKind.SNAPSHOT:
            # Its sender appends nothing until it has an answer.
            self._acknowledgement = None
        return False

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

    def answers(self, messages: Iterable[Message], *, has_watches: bool) -> list[Message]:
        """Return the messages to send, of those that speak for this node's disk."""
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


def _tells_as_much(message: Message, notice: Message) -> bool:
    return (
        message.kind is MessageKind.APPEND
        and (message.term, message.index, message.log_term) == (notice.term, notice.index, notice.log_term)
        and message.commit >= notice.commit
    )
