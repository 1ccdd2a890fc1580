"""A cache of the batches that this node encoded, so that it can apply them without decoding."""

from typing import Final

from meteora.state.command import Command, decode_batch, encode_batch, with_transactions

CACHED_BATCHES: Final = 16
"""Maximum number of cached batches. Some are never applied, because a new leader overwrites their entries."""


MAX_CACHED_BYTES: Final = 1 << 20
"""Maximum bytes of a cached batch. A larger batch usually has large values and is cheap to decode."""


class Batches:
    """A caching encoder and decoder for command batches."""

    def __init__(self) -> None:
        self._known: dict[int, tuple[bytes, list[Command]]] = {}
        """Batches by `id(data)`. Holding a reference to the data prevents reuse of its id."""

    def encode(self, commands: list[Command]) -> bytes:
        """Encode like `encode_batch`, and cache a small batch. The caller must not modify the list afterwards."""
        data = encode_batch(commands)
        if len(data) <= MAX_CACHED_BYTES:
            self._known[id(data)] = data, commands
            if len(self._known) > CACHED_BATCHES:
                del self._known[next(iter(self._known))]
        return data

    def decode(self, data: bytes) -> list[Command]:
        """Decode like `decode_batch` followed by `with_transactions`, unless the batch is cached."""
        known = self._known.pop(id(data), None)
        return with_transactions(decode_batch(data)) if known is None else known[1]
