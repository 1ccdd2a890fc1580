"""The send queue of one stream.

Messages are stored in packed format. Invariants:

- The message count has a hard limit, and the entry bytes have a soft limit. The queue enforces them by rejecting new
  messages, not by dropping old ones.
- Messages stay in order, because a follower rejects an append that leaves a gap.
- A large entry is sent in chunks if the peer supports them, so that copying it does not block the event loop.
"""

from collections import deque
from typing import Final

from meteora.pb import peer_pb2
from meteora.raft.entry import entries_bytes
from meteora.raft.message import Message
from meteora.transport.codec import LONG_ENTRY_BYTES, EntryHeaders, LongEntry, is_long
from meteora.transport.packed import pack_message

MAX_BATCH_BYTES: Final = LONG_ENTRY_BYTES
"""Maximum bytes of messages per batch. A single message may exceed it."""

MAX_QUEUED_BYTES: Final = 32 * 1024 * 1024
"""Queued entry bytes at which a queue rejects messages with entries: about a quarter of a second at 1 Gbit/s."""

MAX_QUEUED_MESSAGES: Final = 4096
"""Maximum queued messages per stream, far above the core's window of in-flight appends."""


class _Queued:
    """A queued message with its large entries."""

    __slots__ = ("long_entries", "original", "packed", "size_bytes")

    def __init__(self, message: Message, encoded: EntryHeaders, size_bytes: int) -> None:
        self.packed = pack_message(message, encoded, in_parts=True)
        self.long_entries = [LongEntry(entry, encoded) for entry in message.entries if is_long(entry)]
        """Large entries that have not been fully sent."""
        self.original = message if self.long_entries else None
        self.size_bytes = size_bytes

    def fill_in(self) -> None:
        """Inline the large entries in the message, for a receiver that does not support chunks."""
        if self.original is not None:
            self.packed, self.original = pack_message(self.original, {}), None
            self.long_entries.clear()


class OutgoingQueue:
    """A bounded queue of messages."""

    __slots__ = ("_size_bytes", "_waiting")

    def __init__(self) -> None:
        self._waiting: deque[_Queued] = deque()
        self._size_bytes = 0

    @property
    def is_empty(self) -> bool:
        """Whether the queue is empty."""
        return not self._waiting

    def offer(self, message: Message, encoded: EntryHeaders) -> bool:
        """Add a message if there is space. Return whether it was added."""
        size_bytes = entries_bytes(message.entries)
        # The last message may exceed the limit, just as it may exceed the core's in-flight window, so no message within
        # that window is dropped. Messages without entries are exempt from the byte limit, because losing one would make
        # the core resend a large entry.
        if len(self._waiting) >= MAX_QUEUED_MESSAGES or (size_bytes and self._size_bytes >= MAX_QUEUED_BYTES):
            return False
        self._waiting.append(_Queued(message, encoded, size_bytes))
        self._size_bytes += size_bytes
        return True

    def take_part(self) -> peer_pb2.EntryPart | None:
        """Remove and return the next chunk of a large entry, or None if the next message has none left."""
        if not self._waiting or not self._waiting[0].long_entries:
            return None
        queued = self._waiting[0]
        part = queued.long_entries[0].next_part()
        if part.is_last:
            queued.long_entries.pop(0)
        return part

    def take(self, *, in_parts: bool = False) -> list[bytes]:
        """Remove and return the messages for the next batch: up to `MAX_BATCH_BYTES`, or one larger message.

        With `in_parts`, a message with large entries stays queued until `take_part` has returned all their chunks.
        Otherwise, that message forms its own batch.
        """
        messages: list[bytes] = []
        batch_bytes = 0
        while self._waiting:
            queued = self._waiting[0]
            if not in_parts:
                queued.fill_in()
            if queued.long_entries or (batch_bytes and batch_bytes + len(queued.packed) > MAX_BATCH_BYTES):
                break
            self._waiting.popleft()
            messages.append(queued.packed)
            batch_bytes += len(queued.packed)
            self._size_bytes -= queued.size_bytes
        return messages

    def clear(self) -> None:
        """Drop all messages."""
        self._waiting.clear()
        self._size_bytes = 0
