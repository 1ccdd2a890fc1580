"""A node's activity over the last few minutes, sampled every two seconds even if the page is not open.

Rates and latencies come from the differences between two readings of the node's counters.
"""

import time
from collections import deque
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from meteora.node import Node
from meteora.observability.histogram import DISK_SECONDS, REQUEST_SECONDS
from meteora.rpc.host import RpcServer
from meteora.server.requests.methods import METHODS, Trait

SAMPLE_SECONDS: Final = 2.0

MAX_SAMPLES: Final = 150
"""Number of samples kept, which covers five minutes."""

_BATCHES: Final = "/meteora.kv.KvService/Batch"
"""The batch RPC, which is counted by its number of operations."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Sample:
    """One sampling interval. Rates are per second. Latencies are in seconds, or None without measurements."""

    at: float
    """Unix time in seconds."""
    requests: float
    """Rate of requests, including failures, to the methods with `Trait.COUNTED`. A batch counts once per operation."""
    writes: float
    """Rate of writes applied on this node, from the clients of all nodes."""
    request_p50: float | None
    request_p99: float | None
    disk_p99: float | None
    """99th percentile of the log write latency."""
    slowest_disk: float
    """Latency of the slowest log write, estimated from its histogram bucket, or 0 if there was none."""
    lags: Mapping[int, int]
    """Lag in entries by node id, as returned by `lags`."""


@dataclass(frozen=True, slots=True)
class _Counts:
    """The counters at one moment."""

    at: float
    requests: int
    writes: int
    request_seconds: Sequence[int]
    disk_seconds: Sequence[int]


class RecentWork:
    """The samples of one node."""

    def __init__(self, node: Node, kv_server: RpcServer) -> None:
        self._node = node
        self._kv_server = kv_server
        self._before = self._counts()
        self.samples: deque[Sample] = deque(maxlen=MAX_SAMPLES)
        """Recent samples, oldest first."""

    def take(self) -> None:
        """Take a sample."""
        before, now = self._before, self._counts()
        self._before = now
        seconds = max(now.at - before.at, 0.001)
        requests = _since(before.request_seconds, now.request_seconds)
        disk = _since(before.disk_seconds, now.disk_seconds)
        sample = Sample(
            at=time.time(),
            requests=(now.requests - before.requests) / seconds,
            writes=(now.writes - before.writes) / seconds,
            request_p50=quantile(REQUEST_SECONDS, requests, 0.5),
            request_p99=quantile(REQUEST_SECONDS, requests, 0.99),
            disk_p99=quantile(DISK_SECONDS, disk, 0.99),
            slowest_disk=quantile(DISK_SECONDS, disk, 1.0) or 0.0,
            lags=lags(self._node),
        )
        self.samples.append(sample)

    def _counts(self) -> _Counts:
        methods = [each for path, each in self._kv_server.call_counts.items() if Trait.COUNTED in METHODS[path].traits]
        times = [each.seconds.counts for each in methods] or [[0] * (len(REQUEST_SECONDS) + 1)]
        counts = self._node.counts
        batches = self._kv_server.call_counts.get(_BATCHES)
        return _Counts(
            time.monotonic(),
            sum(each.ok + sum(each.failed.values()) for each in methods if each is not batches)
            + counts.batch_operations,
            counts.applied_writes,
            [sum(bucket) for bucket in zip(*times, strict=True)],
            tuple(counts.log_write_seconds.counts),
        )


def lags(node: Node) -> dict[int, int]:
    """Return this node's apply lag and, on the leader, each peer's known replication lag, in entries."""
    status = node.status()
    behind = {peer: max(status.last_index - match, 0) for peer, match in known_matches(node).items()}
    return {**behind, node.node_id: status.commit_index - status.applied_index}


def known_matches(node: Node) -> dict[int, int]:
    """Return the known match index of each peer, if this node is the leader.

    An inactive peer with match index 0 is omitted, because that means unknown rather than an empty log.
    """
    return {
        peer: each.match_index
        for peer, each in node.status().peers.items()
        if peer != node.node_id and (each.match_index or node.leadership.hears(peer))
    }


def quantile(bounds: Sequence[float], counts: Sequence[int], share: float) -> float | None:
    """Estimate the `share` quantile of a histogram, or return None if it is empty.

    Values are interpolated linearly within a bucket, and clamped to the last bound.
    """
    left = share * sum(counts)
    if not left:
        return None
    low = 0.0
    for high, count in zip(bounds, counts, strict=False):
        if count and left <= count:
            return low + (high - low) * left / count
        left -= count
        low = high
    return bounds[-1]


def _since(before: Sequence[int], now: Sequence[int]) -> list[int]:
    return [after - earlier for earlier, after in zip(before, now, strict=True)]
