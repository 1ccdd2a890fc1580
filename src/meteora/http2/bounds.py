"""Limits for all clients of one endpoint together. Those for one connection are in `connection` and `server`.

Bytes are held for a client while only that client can free them: by sending the rest of a message, or by reading a
response. Bytes that come and go in one iteration of the event loop are not counted.

Rule: at the limit, requests and connections that have waited for their clients for long are dropped first: an honest
client takes a moment. If that is not enough, the connections with the most bytes follow, so that a few can't exclude
the others.
"""

import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final, Protocol

STALE_SECONDS: Final = 5.0
"""Seconds after which a client that keeps the node waiting is dropped first."""

ROOM_SHARE: Final = 8
"""An eighth of the limit is freed at a time, because the search for the largest connections is expensive."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Bounds:
    """The limits of one endpoint."""

    max_connections: int = 10_000
    """Connections at a time. One more is closed at once."""
    max_requests: int = 16_384
    """Requests in progress on all connections. See `meteora.fairness.is_admitted` for further ones."""
    max_held_bytes: int = 256 << 20
    """Bytes of incomplete requests and unread responses."""
    has_turns: bool = False
    """Whether connections are read in turns: see `meteora.http2.turns`."""


class Holder(Protocol):
    """A request or a connection with held bytes, compared by identity."""

    @property
    def owner(self) -> object:
        """Return the connection that the holder belongs to, or is."""

    def let_go(self) -> None:
        """Drop the request or the connection, which frees its bytes."""


@dataclass(slots=True)
class _Share:
    """The held bytes of one holder."""

    since: float
    count: int = 0


class HeldBytes:
    """The held bytes by holder."""

    def __init__(self, max_bytes: int, clock: Callable[[], float] = time.monotonic) -> None:
        self._max_bytes = max_bytes
        self._clock = clock
        self.total = 0
        self.let_go = 0
        """Holders that were dropped."""
        self._shares: dict[Holder, _Share] = {}
        """Holders in the order in which they came."""
        self._is_evicting = False

    def hold(self, holder: Holder, count: int) -> None:
        """Hold `count` more bytes. This may drop holders, `holder` included, within the call."""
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
        """Note that the client has sent the awaited data, so that its time starts again."""
        share = self._shares.get(holder)
        if share is not None:
            share.since = self._clock()

    def release(self, holder: Holder, count: int) -> None:
        """Release `count` bytes, if the holder was not dropped before."""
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
        enough = self._max_bytes - self._max_bytes // ROOM_SHARE
        stale_since = self._clock() - STALE_SECONDS
        stale = [holder for holder, share in self._shares.items() if share.since < stale_since]
        for holder in (*stale, *self._greediest()):
            if self.total <= enough:
                return
            # Dropping one holder may have dropped others.
            if holder in self._shares:
                self.drop(holder)
                self.let_go += 1
                holder.let_go()

    def _greediest(self) -> list[Holder]:
        """Return all holders: those of the largest connections first, and of each connection the latest first."""
        totals: dict[object, int] = {}
        for holder, share in self._shares.items():
            totals[holder.owner] = totals.get(holder.owner, 0) + share.count
        latest_first = list(self._shares)[::-1]
        return sorted(latest_first, key=lambda holder: totals[holder.owner], reverse=True)


class OwnBytes:
    """The bytes held for one connection itself, and not for one of its requests."""

    __slots__ = ("_block", "_connection", "_frame", "_held", "_rest", "_unread")

    def __init__(self, held: HeldBytes, connection: Holder) -> None:
        self._held = held
        self._connection: Holder | None = connection
        """None after the end."""
        self._frame = self._block = self._rest = self._unread = 0
        """Bytes of an incomplete frame, of incomplete headers, of frames that wait for a turn, and of unread data."""

    def note_frame(self, wanted_bytes: int) -> None:
        """Hold as many bytes as an incomplete frame will have; 0 when it is complete."""
        more, self._frame = wanted_bytes - self._frame, wanted_bytes
        self._change(more)

    def note_block(self, count: int) -> None:
        """Hold `count` more bytes of incomplete headers; 0 when they are complete."""
        more = count or -self._block
        self._block += more
        self._change(more)

    def note_rest(self, count: int) -> None:
        """Hold the bytes that wait for a turn; 0 when it has come."""
        more, self._rest = count - self._rest, count
        self._change(more)

    def add_unread(self, count: int) -> None:
        """Hold `count` more bytes that the client does not read."""
        self._unread += count
        self._change(count)

    def clear_unread(self) -> None:
        """Release those bytes: the client reads again."""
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
        """Release all, and forget the connection.

        The two refer to each other, and a cycle would stay until the garbage collector runs.
        """
        if self._connection is not None:
            self._held.drop(self._connection)
            self._connection = None
