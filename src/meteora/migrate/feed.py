"""The events of all keys of a store, as whole revisions and across lost connections."""

import asyncio
from bisect import bisect_left
from math import inf
from time import monotonic
from typing import Final

from meteora.client.core.etcd_methods import WATCH
from meteora.client.core.outcome import Failure
from meteora.client.errors import HistoryGone
from meteora.client.net.bidi_stream import BidiStream
from meteora.errors import NotApplied, RequestError
from meteora.migrate.etcd_store import ALL, ATTEMPT_SECONDS, REQUEST_TIMEOUT_SECONDS, EtcdStore
from meteora.pb.etcd import kv_pb2, rpc_pb2

MAX_WAITING_BYTES: Final = 4 << 20
"""Bytes of events that are returned together, unless one response or revision has more."""

WAIT_SECONDS: Final = 0.2
"""Longest wait for the next response, and the pause after a watch has ended."""

CHECK_SECONDS: Final = 1.0
"""Seconds between reads of a quiet source's revision."""

Watch = BidiStream[rpc_pb2.WatchRequest, rpc_pb2.WatchResponse]


class Feed:
    """The revisions of `source` after `revision`."""

    def __init__(self, source: EtcdStore, revision: int, check_seconds: float = CHECK_SECONDS) -> None:
        self._source = source
        self._check_seconds = check_seconds
        self.quiet_at = -inf
        """The last time of `monotonic` at which the source was known to have no later revision."""
        self._revision = revision
        """The last revision that is complete."""
        self._incomplete: list[kv_pb2.Event] = []
        """Events of the revision that the next fragment may continue."""
        self._watch: Watch | None = None
        self._check_at = 0.0
        self._behind_since: float | None = None
        """Time since which the source has a later revision, and has sent no event."""
        self._has_stalled = False
        self._why_silent = ""

    async def next(self) -> list[kv_pb2.Event]:
        """Return the events of the next revisions; none if the source is quiet. Raise a `RequestError`."""
        watch = self._watch or await self._open()
        if isinstance(watch, Failure):
            await self._pause(watch.reason)
            return []
        self._watch = watch
        events: list[kv_pb2.Event] = []
        size_bytes = 0
        while size_bytes < MAX_WAITING_BYTES:
            response = await watch.next(0.0 if events else WAIT_SECONDS)
            if response is None and not watch.is_over:
                break
            if why := _why_ended(response):
                await self._pause(why)
                break
            assert isinstance(response, rpc_pb2.WatchResponse)
            events += self._completed(response)
            size_bytes += response.ByteSize()
        if not events and monotonic() >= self._check_at:
            await self._check()
        return events

    def close(self) -> None:
        """End the watch. The next one reads an incomplete revision again."""
        if self._watch is not None:
            self._watch.close()
        self._watch, self._incomplete = None, []

    async def _pause(self, why: str) -> None:
        self._why_silent = why
        self.close()
        await asyncio.sleep(WAIT_SECONDS)

    async def _open(self) -> Watch | Failure:
        # The read finds a member with a leader, and replaces an expired token. A watch does neither.
        await self._check()
        self._why_silent = "the watch is silent"
        # The time in which an etcd makes a fragment grows with the square of its events: that may be the stall.
        create = rpc_pb2.WatchCreateRequest(
            key=ALL, range_end=ALL, start_revision=self._revision + 1, fragment=not self._has_stalled
        )
        return await self._source.open(WATCH, rpc_pb2.WatchRequest(create_request=create), has_more=True)

    def _completed(self, response: rpc_pb2.WatchResponse) -> list[kv_pb2.Event]:
        """Return the events of the revisions that a response completes."""
        if not response.events:
            return []
        self._behind_since, self._has_stalled = None, False
        events = self._incomplete
        events += response.events
        end = len(events)
        if response.fragment:
            end = bisect_left(events, events[-1].kv.mod_revision, key=lambda each: each.kv.mod_revision)
        if end:
            self._revision, self._incomplete = events[end - 1].kv.mod_revision, events[end:]
        return events[:end]

    async def _check(self) -> None:
        """Tell a quiet source from a stalled watch, such as that of a member which is cut off."""
        revision, now = await self._source.revision(), monotonic()
        self._check_at = now + self._check_seconds
        if revision < self._revision:
            raise RequestError(f"the source has gone back from revision {self._revision} to {revision}")
        if revision == self._revision:
            self.quiet_at = now
            return
        self._behind_since = self._behind_since or now
        if self._has_stalled and now - self._behind_since > REQUEST_TIMEOUT_SECONDS:
            raise NotApplied(f"the source does not send revision {self._revision + 1} ({self._why_silent})")
        if not self._has_stalled and now - self._behind_since > ATTEMPT_SECONDS:
            self._behind_since, self._has_stalled = now, True
            self.close()


def _why_ended(response: rpc_pb2.WatchResponse | Failure | None) -> str:
    """Return why a watch has ended; empty if it goes on. Raise `HistoryGone` if another watch would not help."""
    if isinstance(response, Failure):
        return response.reason
    if response is None:
        return "the watch has ended"
    if response.compact_revision:
        raise HistoryGone("the source has compacted events before they were copied")
    return f"the watch was cancelled: {response.cancel_reason}" if response.canceled else ""
