"""`meteora.inspection.InspectionService`: storage usage by prefix, and this node's busiest clients."""

import asyncio
from collections.abc import AsyncIterator, Iterator, Mapping
from heapq import nsmallest
from typing import Final

from meteora.errors import InvalidRequest
from meteora.node.node import Node
from meteora.node.watch.stream import WatchStream
from meteora.observability.tally import MAX_PREFIX_BYTES, Grouping
from meteora.pb import inspection_pb2 as pb
from meteora.server.activity.record import caller_fields
from meteora.server.activity.sample import Client, Sample
from meteora.server.requests.call_limiter import CallLimiter
from meteora.server.requests.request import Request
from meteora.state.keyspace.usage import Usage
from meteora.state.users import Access

MAX_ROWS: Final = 1_000

MAX_MILLISECONDS: Final = 60_000

MAX_AT_ONCE: Final = 8
"""Maximum concurrent calls per method and user. `Usage` needs a few megabytes, and `Top` slows every request."""


class InspectionService:
    """The inspection service of one node."""

    def __init__(self, node: Node, watchers: Mapping[WatchStream, Request]) -> None:
        """`watchers` maps the open watch streams to their requests."""
        self._node = node
        self._watchers = watchers
        self._counting = CallLimiter("du", each=MAX_AT_ONCE, total=2 * MAX_AT_ONCE)
        self._sampling = CallLimiter("top", each=MAX_AT_ONCE, total=0)

    async def Usage(self, message: pb.UsageReq, request: Request) -> AsyncIterator[pb.UsageReply]:  # noqa: N802  the name in the proto
        """Count keys and bytes by prefix."""
        prefix = message.prefix
        usage = Usage(prefix, _grouping(message.grouping))
        keys = prefix or b"\x00", usage.end
        await request.admit_read(keys)
        request.ensure_may(Access.READ, *keys)
        permissions = request.permissions()
        with self._counting.taken_by(permissions.caller()):
            await self._node.catch_up(request.deadline)
            has_more = True
            while has_more:
                has_more = await self._node.scans.page(usage.count_page)
                permissions.ensure_may(Access.READ, *keys)
                total = _usage(prefix, [usage.keys, usage.size_bytes, usage.history_bytes])
                rows = () if has_more else usage.rows.heaviest(_limit(message.grouping))
                with request.part_timeout():
                    yield pb.UsageReply(
                        total=total, rows=[_usage(*row) for row in rows], approximate=usage.rows.has_dropped
                    )

    async def Top(self, message: pb.TopReq, request: Request) -> pb.TopReply:  # noqa: N802
        """Sample requests for the given duration, and return the busiest clients and prefixes."""
        if message.milliseconds > MAX_MILLISECONDS:
            raise InvalidRequest(f"a sample can last {MAX_MILLISECONDS // 1000} seconds at most")
        sample, limit = Sample(_grouping(message.grouping), by_bytes=message.by_bytes), _limit(message.grouping)
        permissions, revision = request.permissions(), self._node.watches.revision
        with self._sampling.taken_by(permissions.caller()):
            request.journal.samplers.append(sample.take)
            try:
                await asyncio.sleep(message.milliseconds / 1000)
            finally:
                request.journal.samplers.remove(sample.take)
        if not permissions.caller().has_full_access:
            raise permissions.refusal("no longer has the root role")
        return pb.TopReply(
            node_id=self._node.node_id,
            total=_load([sample.reads, sample.writes, sample.size_bytes]),
            clients=[_load(counts, client) for client, counts in sample.clients.heaviest(limit)],
            hosts=[_load(counts, host) for host, counts in sample.hosts.heaviest(limit)],
            prefixes=[_load(counts, prefix=prefix) for prefix, counts in sample.prefixes.heaviest(limit)],
            watches=self._lagging(revision, limit),
        )

    def _lagging(self, revision: int, limit: int) -> Iterator[pb.LaggingStream]:
        """Yield up to `limit` streams with an unsent event at or before `revision`, furthest behind first."""
        unsent = ((stream.first_unsent(), request) for stream, request in self._watchers.items())
        lagging = ((*first, request) for first, request in unsent if first is not None and first[0] <= revision)
        for first_revision, watch, request in nsmallest(limit, lagging, key=lambda each: each[0]):
            yield pb.LaggingStream(
                caller=pb.Caller(**request.caller_fields()),
                key=watch.selection.key[:MAX_PREFIX_BYTES],
                revisions=self._node.watches.revision - first_revision + 1,
            )


def _grouping(given: pb.Grouping) -> Grouping:
    return Grouping(given.separator or b"/", given.depth or 1)


def _limit(given: pb.Grouping) -> int:
    return min(given.limit or MAX_ROWS, MAX_ROWS)


def _usage(prefix: bytes, counts: list[int]) -> pb.PrefixUsage:
    return pb.PrefixUsage(prefix=prefix, keys=counts[0], size_bytes=counts[1], history_bytes=counts[2])


def _load(counts: list[int], client: Client | None = None, prefix: bytes = b"") -> pb.Load:
    caller = None if client is None else pb.Caller(**caller_fields(*client))
    return pb.Load(caller=caller, prefix=prefix, reads=counts[0], writes=counts[1], size_bytes=counts[2])
