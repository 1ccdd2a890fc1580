"""The messages that wait to be sent to one peer.

Each is kept in its packed form. Invariants:

- The number of messages and bytes is limited. A full queue rejects new messages, and never drops old ones.
- Appends and proposals keep their order, because a follower rejects an append that leaves a gap.
- All other messages are small, go first and have a limit of their own. So a heartbeat or a vote waits only for the
  batch that is being sent, and is never dropped because of appends. Raft accepts them in any order.
- No batch is long, however long an entry is: it is sent in parts, with small messages in between.
"""

from collections import deque
from typing import Final

from meteora.pb import peer_pb2
from meteora.raft.entry import entries_bytes
from meteora.raft.message import Message, MessageKind
from meteora.transport.codec import LONG_ENTRY_BYTES, EncodedEntries, LongEntry, is_long
from meteora.transport.packed import pack_message

MAX_BATCH_BYTES: Final = LONG_ENTRY_BYTES
"""Bytes of appends and proposals in one batch. A heartbeat waits for one batch: 8 ms at 1 Gbit/s."""

MAX_QUEUED_BYTES: Final = 32 * 1024 * 1024
"""Bytes of entries that wait for one peer, without the last message: a quarter of a second at 1 Gbit/s."""

MAX_QUEUED_MESSAGES: Final = 4096
"""Messages that wait for one peer, in each of the two queues: far above the core's window of appends in flight."""


class _Bulk:
    """A queued message with its long entries."""

    __slots__ = ("long_entries", "original", "packed", "size_bytes")

    def __init__(self, message: Message, encoded: EncodedEntries, size_bytes: int) -> None:
        self.packed = pack_message(message, encoded, in_parts=True)
        self.long_entries = [LongEntry(entry, encoded) for entry in message.entries if is_long(entry)]
        """Long entries that are not sent yet."""
        self.original = message if self.long_entries else None
        self.size_bytes = size_bytes

    def fill_in(self) -> None:
        """Put the long entries back into the message, for a receiver that does not accept parts."""
        if self.original is not None:
            self.packed, self.original = pack_message(self.original, {}), None
            self.long_entries.clear()


class OutgoingQueue:
    """Two bounded queues: bulk messages in order, and small ones that overtake them."""

    __slots__ = ("_bulk", "_bulk_bytes", "_small")

    def __init__(self) -> None:
        self._small: list[bytes] = []
        self._bulk: deque[_Bulk] = deque()
        self._bulk_bytes = 0

    @property
    def is_empty(self) -> bool:
        """Return whether no message waits."""
        return not self._small and not self._bulk

    def offer(self, message: Message, encoded: EncodedEntries) -> bool:
        """Add a message if there is space. Return whether it was added."""
        if message.kind is MessageKind.APPEND or message.kind is MessageKind.PROPOSE:
            return self._offer_bulk(message, encoded)
        if len(self._small) >= MAX_QUEUED_MESSAGES:
            return False
        self._small.append(pack_message(message, encoded))
        return True

    def take_part(self) -> peer_pb2.EntryPart | None:
        """Remove and return the next part of a long entry; None if the next message has none left."""
        if not self._bulk or not self._bulk[0].long_entries:
            return None
        bulk = self._bulk[0]
        part = bulk.long_entries[0].next_part()
        if part.is_last:
            bulk.long_entries.pop(0)
        return part

    def take(self, *, in_parts: bool = False) -> list[bytes]:
        """Remove and return the messages for the next batch, up to `MAX_BATCH_BYTES`; none if the queue is empty.

        With `in_parts`, a message with long entries waits until `take_part` has returned all of them. Otherwise, it is
        a batch by itself.
        """
        messages, self._small = self._small, []
        batch_bytes = 0
        while self._bulk:
            bulk = self._bulk[0]
            if not in_parts:
                bulk.fill_in()
            if bulk.long_entries or (batch_bytes and batch_bytes + len(bulk.packed) > MAX_BATCH_BYTES):
                break
            self._bulk.popleft()
            messages.append(bulk.packed)
            batch_bytes += len(bulk.packed)
            self._bulk_bytes -= bulk.size_bytes
        return messages

    def clear(self) -> None:
        """Drop all messages."""
        self._small.clear()
        self._bulk.clear()
        self._bulk_bytes = 0

    def _offer_bulk(self, message: Message, encoded: EncodedEntries) -> bool:
        size_bytes = entries_bytes(message.entries)
        # The last message may exceed the limit, as it may exceed the core's window, so that no message within that
        # window is lost here. Messages without entries are not counted: losing one would make the core send a long
        # entry again.
        if len(self._bulk) >= MAX_QUEUED_MESSAGES or (size_bytes and self._bulk_bytes >= MAX_QUEUED_BYTES):
            return False
        self._bulk.append(_Bulk(message, encoded, size_bytes))
        self._bulk_bytes += size_bytes
        return True
