"""The batches that a node has encoded itself: it applies their commands without decoding them."""

from typing import Final

from meteora.state.command import Command, decode_batch, encode_batch, with_transactions

CACHED_BATCHES: Final = 16
"""Batches that are not applied yet. Some never are: another leader has replaced their entries."""


MAX_CACHED_BYTES: Final = 1 << 20
"""Bytes of one of them. A longer one has long values, and takes little time to decode."""


class Batches:
    """Encodes and decodes batches of commands."""

    def __init__(self) -> None:
        self._known: dict[int, tuple[bytes, list[Command]]] = {}
        """By the identity of the data, which no other object gets as long as the data is here."""

    def encode(self, commands: list[Command]) -> bytes:
        """As `encode_batch`. The caller must not change the list any more."""
        data = encode_batch(commands)
        if len(data) <= MAX_CACHED_BYTES:
            self._known[id(data)] = data, commands
            if len(self._known) > CACHED_BATCHES:
                del self._known[next(iter(self._known))]
        return data

    def decode(self, data: bytes) -> list[Command]:
        """As `decode_batch`, with the transactions of the commands."""
        known = self._known.pop(id(data), None)
        return with_transactions(decode_batch(data)) if known is None else known[1]
