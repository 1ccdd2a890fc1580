"""The metrics of `--etcd-metrics`, with the names and labels that etcd's alerts and dashboards use.

Rule: a metric is listed only if a node has an equivalent measurement. Member labels are hexadecimal ids.
"""

from typing import Final

from meteora.observability.metrics import Kind, Metric

_COUNTER, _GAUGE, _HISTOGRAM = Kind.COUNTER, Kind.GAUGE, Kind.HISTOGRAM
_METHOD_LABELS = ("grpc_service", "grpc_method", "grpc_type")

HAS_LEADER: Final = Metric("etcd_server_has_leader", _GAUGE, "1 if this node knows a leader, else 0.")
IS_LEADER: Final = Metric("etcd_server_is_leader", _GAUGE, "1 if this node is the leader, else 0.")
IS_LEARNER: Final = Metric("etcd_server_is_learner", _GAUGE, "1 if this node is a learner, else 0.")
SERVER_ID: Final = Metric("etcd_server_id", _GAUGE, "Always 1; the label is this member's id.", ("server_id",))
SERVER_VERSION: Final = Metric(
    "etcd_server_version",
    _GAUGE,
    "Always 1; the label is the etcd version whose API this node serves.",
    ("server_version",),
)
CLUSTER_VERSION: Final = Metric(
    "etcd_cluster_version",
    _GAUGE,
    "Always 1; the label is the major and minor version of the etcd API.",
    ("cluster_version",),
)
LEADER_CHANGES: Final = Metric("etcd_server_leader_changes_seen_total", _COUNTER, "Leader changes seen by this node.")
PROPOSALS_COMMITTED: Final = Metric(
    "etcd_server_proposals_committed_total", _GAUGE, "The commit index. An entry can have many writes."
)
PROPOSALS_APPLIED: Final = Metric("etcd_server_proposals_applied_total", _GAUGE, "The applied index.")
PROPOSALS_PENDING: Final = Metric(
    "etcd_server_proposals_pending", _GAUGE, "Pending writes submitted through this node."
)
SLOW_APPLIES: Final = Metric(
    "etcd_server_slow_apply_total", _COUNTER, "Batches that blocked the event loop for over 0.1 s while being applied."
)
PUTS: Final = Metric("etcd_mvcc_put_total", _COUNTER, "Puts applied by this member, including those in transactions.")
WATCHES: Final = Metric("etcd_debugging_mvcc_watcher_total", _GAUGE, "Watches on this node.")
REVISION: Final = Metric("etcd_debugging_mvcc_current_revision", _GAUGE, "The latest revision.")
COMPACTED: Final = Metric("etcd_debugging_mvcc_compact_revision", _GAUGE, "The revision of the last compaction.")
PROPOSALS_FAILED: Final = Metric(
    "etcd_server_proposals_failed_total",
    _COUNTER,
    "Proposals that failed, for example from overload, lack of space or a timeout.",
)
QUOTA_BYTES: Final = Metric("etcd_server_quota_backend_bytes", _GAUGE, "The quota; absent if there is none.")
STORED_BYTES: Final = Metric("etcd_mvcc_db_total_size_in_bytes", _GAUGE, "Bytes that count against the quota.")
USED_BYTES: Final = Metric(
    "etcd_mvcc_db_total_size_in_use_in_bytes",
    _GAUGE,
    "Equal to the total size, because a node reclaims space without defragmentation.",
)
WAL_FSYNC_SECONDS: Final = Metric(
    "etcd_disk_wal_fsync_duration_seconds", _HISTOGRAM, "Latency of log writes, including fsync."
)
COMMIT_SECONDS: Final = Metric(
    "etcd_disk_backend_commit_duration_seconds",
    _HISTOGRAM,
    "Latency of RocksDB commits. They do not fsync, but stall if flushes fall behind.",
)
PEER_SENT_BYTES: Final = Metric(
    "etcd_network_peer_sent_bytes_total", _COUNTER, "Bytes sent to the peer, without snapshots.", ("To",)
)
PEER_RECEIVED_BYTES: Final = Metric(
    "etcd_network_peer_received_bytes_total", _COUNTER, "Bytes received from the peer, without snapshots.", ("From",)
)
PEER_SEND_FAILURES: Final = Metric(
    "etcd_network_peer_sent_failures_total", _COUNTER, "Dropped messages, and failed connections.", ("To",)
)
PEER_ROUND_TRIP_SECONDS: Final = Metric(
    "etcd_network_peer_round_trip_time_seconds", _HISTOGRAM, "Round-trip time of pings to the peer's process.", ("To",)
)
CLIENT_SENT_BYTES: Final = Metric(
    "etcd_network_client_grpc_sent_bytes_total", _COUNTER, "Message bytes sent to gRPC clients."
)
CLIENT_RECEIVED_BYTES: Final = Metric(
    "etcd_network_client_grpc_received_bytes_total", _COUNTER, "Message bytes received from gRPC clients."
)
CALLS_STARTED: Final = Metric("grpc_server_started_total", _COUNTER, "Client RPCs started.", _METHOD_LABELS)
CALLS_HANDLED: Final = Metric(
    "grpc_server_handled_total", _COUNTER, "Client RPCs completed.", (*_METHOD_LABELS, "grpc_code")
)
CALL_SECONDS: Final = Metric(
    "grpc_server_handling_seconds",
    _HISTOGRAM,
    "Latency of unary RPCs, excluding long-running methods such as Lock. Under load, about one in 16 is sampled.",
    _METHOD_LABELS,
)

ETCD_METRICS: Final = (
    HAS_LEADER,
    IS_LEADER,
    IS_LEARNER,
    SERVER_ID,
    SERVER_VERSION,
    CLUSTER_VERSION,
    LEADER_CHANGES,
    PROPOSALS_COMMITTED,
    PROPOSALS_APPLIED,
    PROPOSALS_PENDING,
    SLOW_APPLIES,
    PUTS,
    WATCHES,
    REVISION,
    COMPACTED,
    PROPOSALS_FAILED,
    QUOTA_BYTES,
    STORED_BYTES,
    USED_BYTES,
    WAL_FSYNC_SECONDS,
    COMMIT_SECONDS,
    PEER_SENT_BYTES,
    PEER_RECEIVED_BYTES,
    PEER_SEND_FAILURES,
    PEER_ROUND_TRIP_SECONDS,
    CLIENT_SENT_BYTES,
    CLIENT_RECEIVED_BYTES,
    CALLS_STARTED,
    CALLS_HANDLED,
    CALL_SECONDS,
)
