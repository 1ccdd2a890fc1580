"""A watch on all keys for consumers that must see every revision: the copier and the archiver."""

import asyncio
from bisect import bisect_left
from collections.abc import Sequence
from math import inf
from time import monotonic
from typing import Final

from meteora.client.recipes.watch import ChangeStream
from meteora.errors import NotApplied, RequestError
from meteora.migrate.etcd_store import ALL, ATTEMPT_SECONDS, REQUEST_TIMEOUT_SECONDS, EtcdStore
from meteora.pb.etcd import kv_pb2, rpc_pb2

MAX_WAITING_BYTES: Final = 4 << 20
"""Response bytes after which `Feed.next` stops reading and returns its batch."""

WAIT_SECONDS: Final = 0.2
"""Maximum seconds to wait for the next response."""

CHECK_SECONDS: Final = 1.0
"""Default seconds between revision checks on an idle source."""

CONNECT_SECONDS: Final = REQUEST_TIMEOUT_SECONDS


class Feed(ChangeStream):
    """The revisions of `source` after `revision`.

    Except after a stall, the feed requests fragmented responses, because etcd sends up to 1,000 revisions at once
    regardless of size. It polls the source's revision instead of relying on progress notifications, and fails if the
    watch stays stalled.
    """

    def __init__(self, source: EtcdStore, revision: int, check_seconds: float = CHECK_SECONDS) -> None:
        super().__init__(source.calls, ALL, ALL, revision)
        self._source = source
        self._check_seconds = check_seconds
        self.quiet_at = -inf
        """The last monotonic time at which the feed was known to be caught up."""
        self._incomplete: list[kv_pb2.Event] = []
        """Events of the revision that the next fragment may continue."""
        self._taken_bytes = 0
        self._check_at = 0.0
        self._behind_since: float | None = None
        """Monotonic start time of the stall timer, which runs while the feed lags and receives no data."""
        self._received_bytes = 0
        """The stream's received byte count at the last check that found the feed lagging."""
        self._has_stalled = False

    async def next(self) -> list[kv_pb2.Event]:
        """Return the events of the next revisions, or an empty list if none arrive. Raises `RequestError`."""
        if self._stream is None:
            await self.connect()
        events: list[kv_pb2.Event] = []
        self._taken_bytes = 0
        while self._stream is not None and self._taken_bytes < MAX_WAITING_BYTES:
            if (more := await self._read(self._stream, 0.0 if events else WAIT_SECONDS)) is None:
                break
            events += more
        if not events and self._stream is not None and monotonic() >= self._check_at:
            await self._check()
        return events

    async def connect(self) -> None:
        """Open the watch. Raise `RequestError` if no member accepts it in time."""
        await self._check()
        self._cluster_id = self._source.cluster_id
        # etcd's time to build a fragment is quadratic in its event count, which may have caused the stall.
        self._create.fragment = not self._has_stalled
        try:
            async with asyncio.timeout(CONNECT_SECONDS):
                await self._open()
        except TimeoutError:
            raise NotApplied(f"{self._source.name}: no member accepted a watch within {CONNECT_SECONDS:g} s") from None

    def close(self) -> None:
        """Close the watch. The next watch rereads any incomplete revision."""
        super().close()
        self._incomplete = []

    def skip_to(self, revision: int) -> None:
        """Ignore progress notifications, so that no revision is skipped."""

    def _events_of(self, response: rpc_pb2.WatchResponse) -> Sequence[kv_pb2.Event]:
        """Return the events of the revisions that a response completes."""
        if not response.events:
            return []
        self._taken_bytes += response.ByteSize()
        self._behind_since, self._has_stalled = None, False
        events = self._incomplete
        events += response.events
        end = len(events)
        if response.fragment:
            end = bisect_left(events, events[-1].kv.mod_revision, key=lambda each: each.kv.mod_revision)
        if end:
            self._incomplete = events[end:]
        return events[:end]

    async def _check(self) -> None:
        """Distinguish an idle source from a stalled watch, such as one on a partitioned member."""
        revision, now = await self._source.revision(), monotonic()
        self._check_at = now + self._check_seconds
        if revision < self._revision:
            raise RequestError(f"the source's revision decreased from {self._revision} to {revision}")
        if revision == self._revision:
            self.quiet_at = now
            return
        if self._stream is not None:
            before, self._received_bytes = self._received_bytes, self._stream.received_bytes
            if self._received_bytes != before:
                self._behind_since = None
        self._behind_since = self._behind_since or now
        if self._has_stalled and now - self._behind_since > REQUEST_TIMEOUT_SECONDS:
            raise NotApplied(f"the source did not send revision {self._revision + 1}")
        if not self._has_stalled and now - self._behind_since > ATTEMPT_SECONDS:
            self._behind_since, self._has_stalled = now, True
            self.close()
