"""The leases to which committed, unapplied entries may attach keys.

Lookups share one search, which decodes each entry at most once. `STEP_BYTES` limits its work per event loop iteration.
"""

import asyncio
from typing import Final

from meteora.raft import Entry, EntryKind, RawNode
from meteora.state.command import CommandKind, decode_batch, transaction_in
from meteora.state.keyspace.transaction import Put, parts_of

STEP_BYTES: Final = 1 << 20
"""Bytes of entries to decode per event loop iteration; the last entry may exceed the limit."""


class Attachments:
    """An index of the lease attachments in committed, unapplied entries, built on demand."""

    def __init__(self, raw: RawNode) -> None:
        self._raw = raw
        self._searched_index = 0
        self._last_indexes: dict[int, int] = {}
        """By lease, the index of the last searched entry that may put a key with that lease."""
        self._copy_index = 0
        """The index of the last searched entry that imports keys, which may have any lease."""
        self._may_step = True

    def are_applied(self, lease: int, index: int, applied: int) -> bool:
        """Return whether the entries after `applied`, up to `index`, are known to attach no key to `lease`."""
        if applied >= index:
            return True
        if self._searched_index < index and self._may_step:
            self._may_step = False
            asyncio.get_running_loop().call_soon(self._allow_step)
            self._step(applied)
        return self._searched_index >= index and max(self._last_indexes.get(lease, 0), self._copy_index) <= applied

    def _allow_step(self) -> None:
        self._may_step = True

    def _step(self, applied: int) -> None:
        self._last_indexes = {lease: index for lease, index in self._last_indexes.items() if index > applied}
        size_bytes = 0
        for entry in self._raw.committed_entries(max(self._searched_index, applied) + 1):
            if entry.kind is EntryKind.COMMAND and entry.data:
                self._search(entry)
            self._searched_index = entry.index
            size_bytes += len(entry.data)
            if size_bytes >= STEP_BYTES:
                return

    def _search(self, entry: Entry) -> None:
        for command in decode_batch(entry.data):
            if command.kind in (CommandKind.TRANSACTION, CommandKind.RANGE_TRANSACTION):
                parts = parts_of(transaction_in(command))
                self._last_indexes.update({part.lease: entry.index for part in parts if isinstance(part, Put)})
            elif command.kind in (CommandKind.COPY_KEYS, CommandKind.COPY_REVISIONS):
                self._copy_index = entry.index
