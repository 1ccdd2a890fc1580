"""Chunked and batched responses."""

from collections.abc import Iterable, Iterator
from typing import Any

from meteora.rpc.wire.framing import PREFIX, frame


class Parts(tuple[bytes, ...]):
    """A large message as chunks that are sent in sequence, because joining them would block the event loop.

    Each chunk consists of complete protobuf fields.
    """

    __slots__ = ()

    def whole(self) -> bytes:
        """Return the joined message."""
        return b"".join(self)

    def framed(self) -> Iterator[bytes]:
        """Yield the length prefix and then the chunks, uncompressed."""
        yield PREFIX.pack(0, sum(map(len, self)))
        yield from self


class Messages(tuple[bytes, ...]):
    """A batch of small messages that are sent together on one stream."""

    __slots__ = ()

    def framed(self) -> bytes:
        """Return the concatenated, length-prefixed, uncompressed messages."""
        return b"".join(map(frame, self))


def each_message(response: Any) -> Iterable[Any]:
    """Return the individual messages of a handler's response, which may be a batch."""
    return response if isinstance(response, Messages) else (response,)
