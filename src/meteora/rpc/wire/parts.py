"""Responses that are sent in parts, or several at once."""

from collections.abc import Iterable, Iterator
from typing import Any

from meteora.rpc.wire.framing import PREFIX, frame


class Parts(tuple[bytes, ...]):
    """A long message in parts, which are sent one after another: joining them would block the event loop.

    Each part consists of whole fields.
    """

    __slots__ = ()

    def whole(self) -> bytes:
        """Return the message."""
        return b"".join(self)

    def framed(self) -> Iterator[bytes]:
        """Yield the pieces of the message as it is in a body, uncompressed."""
        yield PREFIX.pack(0, sum(map(len, self)))
        yield from self


class Messages(tuple[bytes, ...]):
    """Short messages of one stream that are sent at once."""

    __slots__ = ()

    def framed(self) -> bytes:
        """Return the messages as they stand in a body, not compressed."""
        return b"".join(map(frame, self))


def each_message(response: Any) -> Iterable[Any]:
    """Return the responses that a handler has given as one."""
    return response if isinstance(response, Messages) else (response,)
