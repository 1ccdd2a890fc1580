"""Collection of the etcd-compatible metrics."""

import asyncio
from collections.abc import Iterator
from typing import Final

import grpc

from meteora.node.node import Node
from meteora.observability import etcd_metrics as metrics
from meteora.observability.histogram import CallCounts
from meteora.observability.metrics import Sample
from meteora.rpc.host import RpcServer, described
from meteora.server.requests.methods import METHODS, Trait
from meteora.server.services.etcd.version import VERSION
from meteora.transport.incoming import PeerReceiver
from meteora.transport.outgoing import GrpcTransport

PING_SECONDS: Final = 2.0
"""Seconds between round-trip measurements to each peer."""

_CODES: Final = {code.value[0]: code.name.title().replace("_", "") for code in grpc.StatusCode} | {1: "Canceled"}
"""gRPC status names in Go's spelling, by code."""

_NO_FAILURES: Final = {number: 0 for number in _CODES if number}

_TYPES: Final = {
    (False, False): "unary",
    (False, True): "server_stream",
    (True, False): "client_stream",
    (True, True): "bidi_stream",
}


class EtcdMetrics:
    """The collector of one node's etcd-compatible metrics. `server` is its KV server."""

    def __init__(self, node: Node, transport: GrpcTransport, receiver: PeerReceiver, server: RpcServer) -> None:
        self._node = node
        self._transport = transport
        self._receiver = receiver
        self._server = server

    async def ping_peers(self) -> None:
        """Measure the round trips to the peers, until cancelled."""
        while True:
            await asyncio.sleep(PING_SECONDS)
            for link in self._transport.links.values():
                link.ping()

    def read(self) -> Iterator[Sample]:
        """Yield the current values."""
        node, load, usage = self._node, self._node.load, self._node.disk_space.usage
        yield from self._member()
        yield metrics.PROPOSALS_PENDING, (), load.writes_pending
        yield metrics.SLOW_APPLIES, (), node.counts.slow_applies
        yield metrics.PUTS, (), load.puts
        yield metrics.WATCHES, (), len(node.watches)
        if load.revisions is not None:
            yield metrics.REVISION, (), load.revisions.latest
            yield metrics.COMPACTED, (), load.revisions.compacted
        yield metrics.PROPOSALS_FAILED, (), load.writes_failed
        if usage.quota_bytes:
            # Alert rules would treat a quota of 0 as exceeded.
            yield metrics.QUOTA_BYTES, (), usage.quota_bytes
        yield metrics.STORED_BYTES, (), usage.stored_bytes
        yield metrics.USED_BYTES, (), usage.stored_bytes
        yield metrics.WAL_FSYNC_SECONDS, (), node.counts.log_write_seconds
        yield metrics.COMMIT_SECONDS, (), load.commit_seconds
        yield from self._peers()
        calls = self._server.call_counts
        for path, counts in calls.items():
            yield from _calls(path, counts)
        if calls:
            yield metrics.CLIENT_SENT_BYTES, (), sum(counts.sent_bytes for counts in calls.values())
            yield metrics.CLIENT_RECEIVED_BYTES, (), sum(counts.received_bytes for counts in calls.values())

    def _member(self) -> Iterator[Sample]:
        node, status = self._node, self._node.status()
        yield metrics.HAS_LEADER, (), node.leader_id != 0
        yield metrics.IS_LEADER, (), node.leads
        yield metrics.IS_LEARNER, (), node.node_id in node.members.configuration.learners
        yield metrics.SERVER_ID, (f"{node.node_id:x}",), 1
        yield metrics.SERVER_VERSION, (VERSION,), 1
        yield metrics.CLUSTER_VERSION, (VERSION.rpartition(".")[0],), 1
        yield metrics.LEADER_CHANGES, (), node.counts.leader_changes
        yield metrics.PROPOSALS_COMMITTED, (), status.commit_index
        yield metrics.PROPOSALS_APPLIED, (), status.applied_index

    def _peers(self) -> Iterator[Sample]:
        for peer, link in self._transport.links.items():
            if peer in self._node.members.by_id:
                labels = (f"{peer:x}",)
                yield metrics.PEER_SENT_BYTES, labels, link.sent_bytes
                yield metrics.PEER_RECEIVED_BYTES, labels, self._receiver.received_bytes.get(peer, 0)
                yield metrics.PEER_SEND_FAILURES, labels, link.failures
                yield metrics.PEER_ROUND_TRIP_SECONDS, labels, link.ping_seconds


def _calls(path: str, counts: CallCounts) -> Iterator[Sample]:
    method = described(path)
    if method is None:
        return
    labels = method.containing_service.full_name, method.name, _TYPES[method.client_streaming, method.server_streaming]
    yield metrics.CALLS_STARTED, labels, counts.seen
    yield metrics.CALLS_HANDLED, (*labels, "OK"), counts.ok
    # Export zeros, because rate() misses the first failures of a series that did not exist before.
    for code, count in ((_NO_FAILURES if counts.seen else {}) | counts.failed).items():
        yield metrics.CALLS_HANDLED, (*labels, _CODES[code]), count
    # Skip long-running methods, which would trigger the slow request alert.
    if any(counts.seconds.counts) and Trait.LASTS not in METHODS[path].traits:
        yield metrics.CALL_SECONDS, labels, counts.seconds
