"""Limits shared by all clients of an endpoint.

Held bytes are bytes buffered for a client, such as incomplete messages, deferred frames and unread responses.

Rule: at the limit on held bytes, stalled requests and connections are evicted first, because a well-behaved client
holds bytes only briefly. If that is not enough, eviction continues with the connections that hold the most bytes, so
that a few clients can't starve the rest.
"""

import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final, Protocol

STALE_SECONDS: Final = 5.0
"""Seconds after which a holder counts as stalled and is evicted first."""

EVICTION_SHARE: Final = 8
"""Eviction leaves at least an eighth of the limit free, because finding the largest connections is expensive."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Bounds:
    """The limits of one endpoint."""

    max_connections: int = 10_000
    """Maximum concurrent connections. At the limit, a new connection evicts a pending TLS handshake or is closed."""
    max_requests: int = 16_384
    """Limit on concurrent requests across all connections, not counting requests to reserved routes. See
    `meteora.fairness.is_admitted` for exceptions.
    """
    max_held_bytes: int = 256 << 20
    """Total held bytes, such as incomplete requests and unread responses, above which eviction starts."""
    has_turns: bool = False
    """Whether reads from connections are time-sliced. See `meteora.http2.turns`."""


class Holder(Protocol):
    """A request or a connection with held bytes, compared by identity."""

    @property
    def owner(self) -> object:
        """The request's connection, or the holder itself if it is a connection."""

    def evict(self) -> None:
        """Drop the request or the connection, which frees its bytes."""


@dataclass(slots=True)
class _Share:
    """One `Holder`'s buffered byte count and stall timer."""

    since: float
    count: int = 0


class HeldBytes:
    """Per-holder accounting of held bytes, with eviction at the limit."""

    def __init__(self, max_bytes: int, clock: Callable[[], float] = time.monotonic) -> None:
        self._max_bytes = max_bytes
        self._clock = clock
        self.total = 0
        self.evictions = 0
        """Number of evicted holders."""
        self._shares: dict[Holder, _Share] = {}
        """Held bytes per holder, in insertion order."""
        self._is_evicting = False

    def hold(self, holder: Holder, count: int) -> None:
        """Charge `count` more bytes to `holder`. This may synchronously evict any holder, including `holder`."""
        share = self._shares.get(holder)
        if share is None:
            share = self._shares[holder] = _Share(self._clock())
        share.count += count
        self.total += count
        # A dropped holder may send a reason, whose bytes are held as well.
        if self.total > self._max_bytes and not self._is_evicting:
            self._is_evicting = True
            try:
                self._evict()
            finally:
                self._is_evicting = False

    def renew(self, holder: Holder) -> None:
        """Restart the holder's stall timer, because the client has sent the expected data."""
        share = self._shares.get(holder)
        if share is not None:
            share.since = self._clock()

    def release(self, holder: Holder, count: int) -> None:
        """Release `count` bytes, unless the holder has already been dropped."""
        share = self._shares.get(holder)
        if share is None or share.count <= count:
            self.drop(holder)
        else:
            share.count -= count
            self.total -= count

    def drop(self, holder: Holder) -> None:
        """Release all bytes of a holder."""
        share = self._shares.pop(holder, None)
        if share is not None:
            self.total -= share.count

    def _evict(self) -> None:
        enough = self._max_bytes - self._max_bytes // EVICTION_SHARE
        stale_since = self._clock() - STALE_SECONDS
        stale = [holder for holder, share in self._shares.items() if share.since < stale_since]
        for holder in (*stale, *self._largest_first()):
            if self.total <= enough:
                return
            # Dropping one holder may have dropped others.
            if holder in self._shares:
                self.drop(holder)
                self.evictions += 1
                holder.evict()

    def _largest_first(self) -> list[Holder]:
        """Return all holders, sorted by their connection's held bytes (largest first), then newest first."""
        totals: dict[object, int] = {}
        for holder, share in self._shares.items():
            totals[holder.owner] = totals.get(holder.owner, 0) + share.count
        latest_first = list(self._shares)[::-1]
        return sorted(latest_first, key=lambda holder: totals[holder.owner], reverse=True)


class OwnBytes:
    """The bytes held for a connection itself, excluding its requests."""

    __slots__ = ("_block", "_connection", "_frame", "_held", "_rest", "_unread")

    def __init__(self, held: HeldBytes, connection: Holder) -> None:
        self._held = held
        self._connection: Holder | None = connection
        """The connection, or None after `end`."""
        self._frame = self._block = self._rest = self._unread = 0
        """Bytes held for a partial frame, a partial header block, deferred frames, and unread output."""

    def note_frame(self, wanted_bytes: int) -> None:
        """Hold the full size of a partial frame. A size of 0 releases the frame."""
        more, self._frame = wanted_bytes - self._frame, wanted_bytes
        self._change(more)

    def note_block(self, count: int) -> None:
        """Hold `count` more bytes of a partial header block. A count of 0 releases the block."""
        more = count or -self._block
        self._block += more
        self._change(more)

    def note_rest(self, count: int) -> None:
        """Set the number of input bytes buffered for later parsing, which count toward the memory limit."""
        more, self._rest = count - self._rest, count
        self._change(more)

    def add_unread(self, count: int) -> None:
        """Hold `count` more bytes of output that the client has not read."""
        self._unread += count
        self._change(count)

    def clear_unread(self) -> None:
        """Release the unread output, because the client has resumed reading."""
        more, self._unread = -self._unread, 0
        self._change(more)

    def _change(self, more: int) -> None:
        if self._connection is None:
            return
        if more > 0:
            self._held.hold(self._connection, more)
        else:
            self._held.release(self._connection, -more)

    def end(self) -> None:
        """Release all bytes and drop the reference to the connection.

        This breaks a reference cycle that would otherwise last until the garbage collector runs.
        """
        if self._connection is not None:
            self._held.drop(self._connection)
            self._connection = None
