"""`meteora.maintenance.MaintenanceService`: backups, exports, and the times of revisions."""

import asyncio
import time
from contextlib import aclosing
from typing import Any, Final

from meteora.config import MAX_KEY_BYTES
from meteora.errors import InvalidRequest, NotApplied
from meteora.node.node import Node
from meteora.node.requests.backup import backup_pieces
from meteora.pb import maintenance_pb2
from meteora.server.requests.request import PART_TIMEOUT_SECONDS, Request
from meteora.state.keyspace.lease_reads import LeasedKeys

MESSAGE_BYTES: Final = 1 << 20
"""Maximum bytes of backup data per message. gRPC clients accept 4 MiB by default, and a record may be larger."""

EXPORT_RECORDS: Final = 512
"""Maximum records per export message. Building their protobuf objects blocks the event loop for about 0.5 ms."""

MAX_TIMED_REVISIONS: Final = 10_000
"""Maximum revisions per `RevisionTimes` request: about 15 ms on the event loop."""


class MaintenanceService:
    """Serves backups, exports and revision times. Each handler rechecks the caller before its first response."""

    def __init__(self, node: Node, cluster_id: int) -> None:
        self._node = node
        self._cluster_id = cluster_id

    async def RevisionTimes(  # noqa: N802  the name in the proto
        self, message: maintenance_pb2.RevisionTimesReq, request: Request
    ) -> maintenance_pb2.RevisionTimesReply:
        """Return the times of revisions, and the revision at a time."""
        if len(message.revisions) > MAX_TIMED_REVISIONS:
            raise InvalidRequest(f"a request may ask for the times of at most {MAX_TIMED_REVISIONS} revisions")
        await self._node.catch_up(request.deadline)
        request.ensure_allowed()
        times = self._node.revision_times
        revision = times.revision_at(message.at_unix_ms / 1000) if message.HasField("at_unix_ms") else None
        return maintenance_pb2.RevisionTimesReply(
            unix_ms=[round((time or 0) * 1000) for time in times.times_of(message.revisions)],
            revision=revision,
            outage_ms=round(times.outage_after(revision) * 1000) if revision and message.include_outage else 0,
            oldest_unix_ms=round((times.oldest_time() or 0) * 1000),
        )

    # `Backup` and `Export` write to the call instead of yielding, so that `_send` can time out a slow client.

    async def Backup(self, message: maintenance_pb2.BackupReq, request: Request) -> None:  # noqa: N802  the name in the proto
        """Stream a backup file of the state at one applied index."""
        scans = self._node.scans
        async with scans.everything(request.deadline, serializable=message.serializable) as scan:
            request.ensure_allowed()
            estimated_records = scans.estimated_records()
            async with aclosing(backup_pieces(scan, self._cluster_id, self._node.node_id)) as pieces:
                async for data, records in pieces:
                    for offset in range(0, len(data), MESSAGE_BYTES):
                        part = maintenance_pb2.BackupPart(
                            data=data[offset : offset + MESSAGE_BYTES],
                            records=records,
                            estimated_records=max(estimated_records, records),
                        )
                        await _send(request, part)
        self._node.counts.backup_sent_at = time.time()

    async def Export(self, message: maintenance_pb2.ExportReq, request: Request) -> None:  # noqa: N802  the name in the proto
        """Stream all keys with a prefix. Leased keys are omitted on request, or if a revision is given."""
        if len(message.prefix) > MAX_KEY_BYTES:
            raise InvalidRequest(f"a prefix may have at most {MAX_KEY_BYTES} bytes, like a key")
        scans, revision = self._node.scans, message.revision
        leased = LeasedKeys(are_included=not (revision or message.without_leased))
        is_asked = message.HasField("without_leased")

        def new_part() -> maintenance_pb2.ExportPart:
            included = leased.count if leased.are_included else 0
            return maintenance_pb2.ExportPart(revision=revision, included_leased_keys=included if is_asked else None)

        async with scans.keys(
            message.prefix, request.deadline, serializable=message.serializable, revision=revision, leased=leased
        ) as scan:
            request.ensure_allowed()
            while pairs := await scan.page(list, EXPORT_RECORDS):
                part = new_part()
                for key, value in pairs:
                    part.pairs.add(key=key, value=value)
                await _send(request, part)
        if revision or is_asked:
            last = new_part()
            last.leased_keys = 0 if leased.are_included else leased.count
            await _send(request, last)


async def _send(request: Request, part: Any) -> None:
    try:
        async with asyncio.timeout(PART_TIMEOUT_SECONDS):
            await request.call.write(part)
    except TimeoutError:
        raise NotApplied(
            f"the client did not read the next message within {PART_TIMEOUT_SECONDS:g} s: stream aborted"
        ) from None
