"""`etcdserverpb.Maintenance`: node status, alarms, checksums and snapshots.

By default, a node needs no routine maintenance calls: it compacts and reclaims space automatically.
"""

import re
import time
from collections.abc import AsyncGenerator, AsyncIterator, Iterator
from contextlib import aclosing
from typing import Final

from meteora.errors import ChangeRefused, InvalidRequest, TooCostly
from meteora.node.node import Node
from meteora.node.requests.backup import sealed_pieces
from meteora.pb.etcd import rpc_pb2
from meteora.server.membership.cluster import Cluster
from meteora.server.requests.etcd_errors import EtcdError, Reason
from meteora.server.requests.request import Request
from meteora.server.services.etcd.answers import ensure_kept
from meteora.server.services.etcd.headers import Headers
from meteora.server.services.etcd.snapshots import EtcdSnapshots
from meteora.server.services.etcd.version import MINOR_VERSION, VERSION
from meteora.state.alarms import AlarmChange
from meteora.state.keyspace.checksum import checksum_at
from meteora.state.keyspace.reads import View
from meteora.state.keyspace.store import Revisions

NEVER_COMPACTED: Final = -1
"""The `compact_revision` of a store that has never been compacted."""

DIGEST_BYTES: Final = 32
"""Bytes of the SHA-256 digest, which is the last message of a snapshot."""

BLOB_BYTES: Final = 1 << 20
"""Maximum bytes of snapshot data per message."""

MAX_ALARMS: Final = 100
"""Number of alarms at which clients can't raise more. Any member id is accepted, and status responses list the ids."""

_VERSION: Final = re.compile(r"\d+\.\d+(\.\d+)?", re.ASCII)


class MaintenanceService:
    """The Maintenance service of one node."""

    def __init__(self, node: Node, cluster: Cluster, snapshots: EtcdSnapshots | None) -> None:
        """Without `snapshots`, a snapshot is a backup in Meteora's format."""
        self._snapshots = snapshots
        self._node = node
        self._cluster = cluster
        self._headed = Headers(node, cluster.cluster_id).headed

    async def Status(  # noqa: N802  method names come from the proto
        self,
        message: rpc_pb2.StatusRequest,  # noqa: ARG002  it is empty
        request: Request,  # noqa: ARG002  the status is local
    ) -> rpc_pb2.StatusResponse:
        """Return this node's status."""
        node = self._node
        status, space = node.status(), node.disk_space.usage
        response = rpc_pb2.StatusResponse(
            version=VERSION,
            dbSize=space.stored_bytes,
            dbSizeInUse=space.stored_bytes,
            dbSizeQuota=space.quota_bytes,
            leader=status.leader_id,
            raftIndex=status.commit_index,
            raftTerm=status.term,
            raftAppliedIndex=status.applied_index,
            isLearner=node.node_id in status.configuration.learners,
            storageVersion=MINOR_VERSION,
            downgradeInfo=rpc_pb2.DowngradeInfo(),
            errors=self._errors(),
        )
        return self._headed(response, node.revision)

    def _errors(self) -> Iterator[str]:
        if not self._node.leader_id:
            yield Reason.NO_LEADER.text
        for alarm in self._alarms():
            yield f"memberID:{alarm.memberID} alarm:{rpc_pb2.AlarmType.Name(alarm.alarm)} "

    async def Alarm(self, message: rpc_pb2.AlarmRequest, request: Request) -> rpc_pb2.AlarmResponse:  # noqa: N802
        """List, activate or deactivate alarms. A node's own disk alarm clears when its cause is gone."""
        request.is_audited = message.action != rpc_pb2.AlarmRequest.GET
        await self._node.raised_alarms.learn(request.deadline)
        request.ensure_allowed()
        alarms = [each for each in self._alarms() if message.alarm in (rpc_pb2.NONE, each.alarm)]
        if message.action != rpc_pb2.AlarmRequest.GET:
            await request.ensure_root()
            wanted = rpc_pb2.AlarmMember(memberID=message.memberID, alarm=message.alarm)
            is_raised = message.action == rpc_pb2.AlarmRequest.ACTIVATE
            alarms = [wanted] if is_raised else [each for each in alarms if each == wanted]
            await self._set_alarm(wanted, request, is_raised=is_raised)
        return self._headed(rpc_pb2.AlarmResponse(alarms=alarms), self._node.revision)

    async def _set_alarm(self, alarm: rpc_pb2.AlarmMember, request: Request, *, is_raised: bool) -> None:
        if is_raised and len(self._node.disk_space.alarms) >= MAX_ALARMS:
            raise TooCostly(f"the cluster has reached the limit of {MAX_ALARMS} alarms: disarm some")
        if alarm.alarm == rpc_pb2.NOSPACE:
            await self._node.raised_alarms.change(AlarmChange(alarm.memberID, is_raised), request.deadline)
        elif is_raised:
            # There is no CORRUPT alarm: a node whose data has diverged stops itself.
            raise EtcdError(Reason.NOT_CAPABLE)

    def _alarms(self) -> Iterator[rpc_pb2.AlarmMember]:
        for node_id in sorted({alarm.node_id for alarm in self._node.disk_space.alarms}):
            yield rpc_pb2.AlarmMember(memberID=node_id, alarm=rpc_pb2.NOSPACE)

    async def Defragment(  # noqa: N802
        self,
        message: rpc_pb2.DefragmentRequest,  # noqa: ARG002  it is empty
        request: Request,  # noqa: ARG002  there is nothing to do
    ) -> rpc_pb2.DefragmentResponse:
        """Do nothing: each node reclaims disk space automatically."""
        return rpc_pb2.DefragmentResponse()

    async def Hash(  # noqa: N802
        self,
        message: rpc_pb2.HashRequest,  # noqa: ARG002  it is empty
        request: Request,
    ) -> rpc_pb2.HashResponse:
        """Return a checksum of this node's keys."""
        checksum, revisions = await self._checksum(0, request)
        return self._headed(rpc_pb2.HashResponse(hash=checksum), revisions.latest)

    async def HashKV(self, message: rpc_pb2.HashKVRequest, request: Request) -> rpc_pb2.HashKVResponse:  # noqa: N802
        """Return a checksum of this node's keys at a revision."""
        checksum, revisions = await self._checksum(max(message.revision, 0), request)
        response = rpc_pb2.HashKVResponse(
            hash=checksum,
            compact_revision=revisions.compacted or NEVER_COMPACTED,
            hash_revision=message.revision if message.revision > 0 else revisions.latest,
        )
        return self._headed(response, revisions.latest)

    async def _checksum(self, revision: int, request: Request) -> tuple[int, Revisions]:
        def read(view: View, revisions: Revisions) -> tuple[int, Revisions]:
            ensure_kept(revision, revisions)
            return checksum_at(view, revision), revisions

        return await self._node.read_keyspace(read, request.deadline, serializable=True)

    async def Snapshot(  # noqa: N802
        self,
        message: rpc_pb2.SnapshotRequest,  # noqa: ARG002  it is empty
        request: Request,
    ) -> AsyncIterator[rpc_pb2.SnapshotResponse]:
        """Stream a snapshot file in etcd's or Meteora's format. The last message is its SHA-256 digest."""
        parts = self._backup_parts(request) if self._snapshots is None else self._snapshots.parts(request)
        async with aclosing(parts):
            async for data, following_bytes in parts:
                for offset in range(0, len(data), BLOB_BYTES):
                    response = rpc_pb2.SnapshotResponse(
                        blob=data[offset : offset + BLOB_BYTES],
                        remaining_bytes=following_bytes + max(len(data) - offset - BLOB_BYTES, 0),
                        version=MINOR_VERSION,
                    )
                    with request.part_timeout():
                        yield self._headed(response, self._node.revision)
        self._node.counts.backup_sent_at = time.time()

    async def _backup_parts(self, request: Request) -> AsyncGenerator[tuple[bytes, int], None]:
        """Yield a backup for `meteora restore` like `EtcdSnapshots.parts`, with the digest that etcd clients expect."""
        node = self._node
        await node.catch_up(request.deadline)
        request.ensure_allowed()
        async with node.scans.everything(request.deadline, serializable=True) as scan:
            following_bytes = node.disk_space.usage.stored_bytes
            async with aclosing(sealed_pieces(scan, self._cluster.cluster_id, node.node_id)) as pieces:
                async for data in pieces:
                    # An estimate, because tables on disk are compressed. A chunk of the digest's size counts as the
                    # last.
                    following_bytes = 0 if len(data) == DIGEST_BYTES else max(following_bytes - len(data), DIGEST_BYTES)
                    yield data, following_bytes

    async def MoveLeader(  # noqa: N802
        self, message: rpc_pb2.MoveLeaderRequest, request: Request
    ) -> rpc_pb2.MoveLeaderResponse:
        """Transfer leadership to another member. Only the leader accepts this request."""
        if self._node.leader_id != self._node.node_id:
            raise EtcdError(Reason.NOT_LEADER)
        try:
            await self._cluster.transfer(message.targetID, request)
        except (ChangeRefused, InvalidRequest):
            raise EtcdError(Reason.BAD_TRANSFEREE) from None
        return rpc_pb2.MoveLeaderResponse()

    async def Downgrade(  # noqa: N802
        self,
        message: rpc_pb2.DowngradeRequest,
        request: Request,  # noqa: ARG002  nothing is done
    ) -> rpc_pb2.DowngradeResponse:
        """Reject the request. To downgrade, start an older Meteora release that supports the feature level."""
        if message.action == rpc_pb2.DowngradeRequest.CANCEL:
            raise EtcdError(Reason.NO_DOWNGRADE)
        is_version = _VERSION.fullmatch(message.version) is not None
        raise EtcdError(Reason.INVALID_VERSION if is_version else Reason.INVALID_VERSION_FORMAT)
