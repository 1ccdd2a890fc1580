"""The definitions of a node's metrics, and their text exposition.

Rules:

- Where etcd has the same metric, the name is usually etcd's with `meteora_` in place of `etcd_`.
- This module stores no values. Components keep plain integer counters, which are read on each scrape. There is no
  global registry, because several nodes may run in one process.
- Labels never contain keys, values, user names or client addresses.
"""

import re
import sys
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import Final

from prometheus_client import CollectorRegistry, ProcessCollector
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily
from prometheus_client.exposition import choose_encoder
from prometheus_client.registry import Collector

from meteora.observability.histogram import Histogram


class Kind(StrEnum):
    """A Prometheus metric type."""

    COUNTER = "counter"
    GAUGE = "gauge"
    HISTOGRAM = "histogram"


@dataclass(frozen=True, slots=True)
class Metric:
    """One metric."""

    name: str
    kind: Kind
    help: str
    labels: tuple[str, ...] = ()


_metrics: list[Metric] = []


def _counter(name: str, text: str, *labels: str) -> Metric:
    return _metric(Metric(f"meteora_{name}", Kind.COUNTER, text, labels))


def _gauge(name: str, text: str, *labels: str) -> Metric:
    return _metric(Metric(f"meteora_{name}", Kind.GAUGE, text, labels))


def _histogram(name: str, text: str, *labels: str) -> Metric:
    return _metric(Metric(f"meteora_{name}", Kind.HISTOGRAM, text, labels))


def _metric(metric: Metric) -> Metric:
    _metrics.append(metric)
    return metric


# Cluster and Raft state
BUILD_INFO: Final = _gauge(
    "build_info", "Always 1; the labels are the Meteora and Python versions.", "version", "python"
)
HAS_LEADER: Final = _gauge("server_has_leader", "1 if this node knows a leader, else 0.")
IS_LEADER: Final = _gauge("server_is_leader", "1 if this node is the leader, else 0.")
IS_LEARNER: Final = _gauge("server_is_learner", "1 if this node is a learner, else 0.")
LEADER_CHANGES: Final = _counter(
    "server_leader_changes_seen_total", "Leader changes that this node has seen since it started."
)
MEMBERS: Final = _gauge("cluster_members", "Members of the cluster, by role: voter or learner.", "role")
DIFFERING: Final = _gauge("cluster_differing_members", "Members whose state was found to differ from this node's.")
TERM: Final = _gauge("raft_term", "Term of this node.")
COMMIT_INDEX: Final = _gauge("raft_commit_index", "Last log entry that this node knows to be committed.")
APPLIED_INDEX: Final = _gauge("raft_applied_index", "Last log entry that this node has applied.")
LAST_INDEX: Final = _gauge("raft_last_index", "Newest entry in this node's log.")
FIRST_INDEX: Final = _gauge("raft_first_index", "Oldest entry in this node's log.")

# Writes and reads
PROPOSALS_PENDING: Final = _gauge("server_proposals_pending", "Pending writes submitted through this node.")
PROPOSALS_COMMITTED: Final = _counter(
    "server_proposals_committed_total",
    "Writes applied by this node, whichever node received them, including some internal commands.",
)
PROPOSALS_FAILED: Final = _counter(
    "server_proposals_failed_total",
    "Proposals from this node that failed, for example from overload, lack of space or a timeout.",
)
READS_PENDING: Final = _gauge("server_reads_pending", "Pending reads on this node, including internal ones.")
READ_ROUNDS: Final = _counter(
    "server_read_index_rounds_total", "ReadIndex rounds that this node started for linearizable reads."
)
WATCHES: Final = _gauge("server_watches", "Open watches on this node.")
WATCHES_BEHIND: Final = _gauge(
    "server_watches_behind",
    "Watches that are catching up, for example because they are slow or started at a past revision.",
)
WATCHES_QUEUED_BYTES: Final = _gauge(
    "server_watches_queued_bytes", "Bytes of watch events queued in memory for clients."
)
REQUESTS: Final = _counter(
    "server_requests_total",
    "Requests by gRPC code.",
    "port",
    "method",
    "code",
)
REQUEST_SECONDS: Final = _histogram(
    "server_request_duration_seconds",
    "Latency of unary requests. Under load, about one in 16 is sampled.",
    "port",
    "method",
)

# Disk
WAL_FSYNC_SECONDS: Final = _histogram(
    "disk_wal_fsync_duration_seconds",
    "Latency of log writes, including fsync.",
)
APPLY_SECONDS: Final = _histogram(
    "server_apply_duration_seconds", "Time for which applying a batch of committed entries blocked the event loop."
)
SLOW_APPLIES: Final = _counter(
    "server_slow_apply_total", "Batches that blocked the event loop for over 0.1 s while being applied."
)
UNFLUSHED_BYTES: Final = _gauge(
    "disk_unflushed_bytes", "Approximate bytes of log that this node would replay after a crash."
)
BACKGROUND_ERRORS: Final = _counter(
    "disk_background_errors_total",
    "Failed RocksDB flushes and compactions. RocksDB's LOG file has the cause.",
    "database",
)
KEYS_ESTIMATE: Final = _gauge(
    "kv_keys_estimate", "RocksDB's estimate of the number of records, including history and metadata."
)
LIVE_BYTES_ESTIMATE: Final = _gauge("kv_live_bytes_estimate", "RocksDB's estimate of the size of the data.")
STORED_BYTES: Final = _gauge(
    "kv_stored_bytes",
    "Size of this node's state database, including memtables. Deleted data counts until RocksDB compacts it.",
)
HISTORY_BYTES: Final = _gauge("kv_history_bytes", "Size of the key history, before compression.")
HISTORY_SECONDS: Final = _gauge(
    "kv_history_seconds",
    "Effective history retention on the leader: --history, or less if the history was shortened to save space. If no "
    "duration is set, the age of the history.",
)
QUOTA_BYTES: Final = _gauge("server_quota_backend_bytes", "Storage quota in bytes (--quota-bytes), or 0 if disabled.")
FREE_BYTES: Final = _gauge("disk_free_bytes", "Free space on this node's disk, if the node measures it.")
MIN_FREE_BYTES: Final = _gauge(
    "disk_min_free_bytes", "Free disk space below which this node's disk counts as low (--min-free-bytes)."
)
ALARM: Final = _gauge(
    "server_alarm",
    "1 if that voter has an alarm of that kind, else 0: quota, disk space, or raised (by a client). Puts are "
    "refused during an alarm.",
    "member",
    "kind",
)
ROCKSDB: Final = _gauge(
    "rocksdb_property",
    "RocksDB properties of the state database, named without the rocksdb. prefix.",
    "database",
    "name",
)

# Peers
PEER_CONNECTED: Final = _gauge(
    "network_peer_connected", "1 if this node's streams to the peer are open, else 0.", "peer"
)
PEER_SENT_BYTES: Final = _counter("network_peer_sent_bytes_total", "Bytes sent to the peer, without snapshots.", "peer")
PEER_RECEIVED_BYTES: Final = _counter(
    "network_peer_received_bytes_total", "Bytes received from the peer, without snapshots.", "peer"
)
PEER_ROUND_TRIP: Final = _gauge(
    "network_peer_round_trip_seconds",
    "Smoothed round trip time of the connection to the peer.",
    "peer",
)
PEER_MATCH_INDEX: Final = _gauge(
    "raft_peer_match_index",
    "Last log entry that the peer is known to have. Reported only by the leader.",
    "peer",
)
PEER_LAG: Final = _gauge(
    "raft_peer_lag_entries",
    "Log entries that the peer has not acknowledged. Reported only by the leader.",
    "peer",
)
PEER_ACTIVE: Final = _gauge(
    "raft_peer_active",
    "1 if the peer responded within the last one to two election timeouts, else 0. Reported only by the leader.",
    "peer",
)
SNAPSHOTS_CREATED: Final = _counter("snapshots_created_total", "Snapshots that this node has created for peers.")
SNAPSHOTS_SENT: Final = _counter("snapshots_sent_total", "Snapshots that this node has sent completely.")
SNAPSHOTS_FAILED: Final = _counter("snapshots_send_failures_total", "Snapshots that this node could not send.")
SNAPSHOTS_INSTALLED: Final = _counter("snapshots_installed_total", "Snapshots that this node has installed.")
BACKUP_SENT_AT: Final = _gauge(
    "backup_sent_timestamp_seconds",
    "Unix time at which this node last sent a complete backup, or 0 if it has sent none since startup.",
)

# HTTP
HTTP_CONNECTIONS: Final = _gauge("http_connections", "Open connections on the KV port, by HTTP version.", "version")

HTTP_HELD_BYTES: Final = _gauge(
    "http_held_bytes",
    "Memory held for incomplete requests and unread responses.",
    "port",
)
HTTP_REQUESTS_IN_FLIGHT: Final = _gauge("http_requests_under_way", "HTTP/2 requests in progress.", "port")
HTTP_REFUSED_CONNECTIONS: Final = _counter(
    "http_refused_connections_total", "Connections above the limit, which the node closed.", "port"
)
HTTP_REFUSED_REQUESTS: Final = _counter(
    "http_refused_requests_total", "Requests above the limit, which the node rejected.", "port"
)
HTTP_GIVEN_UP: Final = _counter(
    "http_given_up_total",
    "Requests and connections that the node dropped to free memory or connections.",
    "port",
)

# TLS
TLS_HANDSHAKES: Final = _counter("tls_handshakes_total", "Accepted TLS connections.", "port")
TLS_REFUSED: Final = _counter(
    "tls_refused_total",
    "Failed and rejected TLS connections.",
    "port",
    "reason",
)
TLS_RELOADS: Final = _counter("tls_reloads_total", "Successful certificate reloads.", "port")
TLS_FAILED_RELOADS: Final = _counter(
    "tls_failed_reloads_total",
    "Failed certificate reloads, not counting repeats. The node keeps using the previous certificate.",
    "port",
)
TLS_CERTIFICATE_EXPIRY: Final = _gauge(
    "tls_certificate_expiry_timestamp_seconds",
    "Time at which the port's certificate chain expires, in seconds since 1970.",
    "port",
)

# Authentication
AUTH_LOGINS: Final = _counter(
    "auth_logins_total",
    "Logins by result: succeeded, failed, or refused (after too many failures).",
    "result",
)
AUTH_REFUSED: Final = _counter(
    "auth_refused_requests_total",
    "Rejected requests and operations by reason: unauthenticated (no valid token, which is normal before a login); "
    "denied (no permission, or a certificate that matches no user).",
    "reason",
)

# Logs
LOG_LINES_LOST: Final = _counter(
    "log_lines_lost_total",
    "Log lines that this node could not write to standard error.",
)
AUDIT_LINES_LOST: Final = _counter("audit_lines_lost_total", "Lines that this node could not write to its audit log.")

METRICS: Final = tuple(_metrics)
"""All native metrics of a node. prometheus-client adds the process metrics."""

Sample = tuple[Metric, tuple[str, ...], float | Histogram]
"""A metric, the values of its labels, and its current value."""


class Form(StrEnum):
    """The exposition formats. Each value is an `accept` header that selects the format."""

    PROMETHEUS = ""
    OPEN_METRICS = "application/openmetrics-text; version=1.0.0"


_WEIGHT: Final = re.compile(r"0(\.[0-9]{0,3})?|1(\.0{0,3})?")


def form_for(accept: str) -> Form:
    """Return the format that the `accept` header prefers. The default is the Prometheus text format."""
    open_metrics, text = _weight(accept, "application/openmetrics-text"), _weight(accept, "text/plain")
    return Form.OPEN_METRICS if all(open_metrics) and open_metrics >= text else Form.PROMETHEUS


def _weight(accept: str, media_type: str) -> tuple[float, int]:
    """Return a media type's weight in `accept`, from 0 to 1, and the specificity of the match: 2, 1 or 0.

    The most specific range wins (RFC 9110, section 12.5.1). Ties go to the highest weight.
    """
    names = ["*/*", f"{media_type.partition('/')[0]}/*", media_type]
    found = [(-1, 0.0)]
    for each in accept.lower().split(","):
        name, *parameters = (part.strip() for part in each.split(";"))
        if name in names:
            weights = [part[2:] for part in parameters if part.startswith("q=")]
            found.append((names.index(name), _number(weights[0]) if weights else 1.0))
    closeness, weight = max(found)
    return weight, max(closeness, 0)


def _number(weight: str) -> float:
    """Parse a weight. A malformed weight counts as 1, like a missing one."""
    return float(weight) if _WEIGHT.fullmatch(weight) else 1.0


class ProcessMetrics(ProcessCollector):
    """Metrics of this process. They work even if /proc shows only processes, as with systemd's `ProcSubset=pid`."""

    def _boot_time(self) -> float:
        # The base class reads the boot time from /proc/stat, and exports no metrics if that fails.
        if sys.platform == "linux":
            return time.time() - time.clock_gettime(time.CLOCK_BOOTTIME)
        else:  # noqa: RET505  mypy needs the else for its platform check
            return float(super()._boot_time())


class Exposition(Collector):
    """A collector for one node or archiver. `read` returns the current samples."""

    def __init__(self, read: Callable[[], Iterable[Sample]], metrics: Sequence[Metric] = METRICS) -> None:
        self._metrics = metrics
        self._read = read
        self.registry = CollectorRegistry(auto_describe=False)
        self.registry.register(self)
        ProcessMetrics(registry=self.registry)

    def text(self, form: Form) -> tuple[bytes, str]:
        """Return all metrics as text, and its content type."""
        encode, content_type = choose_encoder(form)
        return encode(self.registry), content_type

    def collect(self) -> Iterator[CounterMetricFamily | GaugeMetricFamily | HistogramMetricFamily]:
        """Return the metrics for the registry."""
        samples: dict[Metric, list[tuple[tuple[str, ...], float | Histogram]]] = {
            metric: [] for metric in self._metrics
        }
        for metric, labels, value in self._read():
            samples[metric].append((labels, value))
        for metric, values in samples.items():
            yield _family(metric, values)


def _family(
    metric: Metric, values: Iterable[tuple[tuple[str, ...], float | Histogram]]
) -> CounterMetricFamily | GaugeMetricFamily | HistogramMetricFamily:
    if metric.kind is Kind.HISTOGRAM:
        histograms = HistogramMetricFamily(metric.name, metric.help, labels=metric.labels)
        for labels, value in values:
            assert isinstance(value, Histogram)
            histograms.add_metric(labels, *_buckets(value))
        return histograms
    of_kind = CounterMetricFamily if metric.kind is Kind.COUNTER else GaugeMetricFamily
    family = of_kind(metric.name, metric.help, labels=metric.labels)
    for labels, value in values:
        assert not isinstance(value, Histogram)
        family.add_metric(labels, value)
    return family


def _buckets(histogram: Histogram) -> tuple[list[tuple[str, float]], float]:
    """Return Prometheus' cumulative buckets, and the sum of all values."""
    total, buckets = 0, []
    for bound, count in zip((*map(str, histogram.bounds), "+Inf"), histogram.counts, strict=True):
        total += count
        buckets.append((bound, float(total)))
    return buckets, histogram.total
