"""The metrics of `--etcd-metrics`: those that etcd's alerts and dashboard (etcd-mixin) read, with etcd's labels.

Rule: a name is here only if a node measures what it means in etcd. Members are labelled by their ids in hexadecimal.
"""

from typing import Final

from meteora.observability.metrics import Kind, Metric

_COUNTER, _GAUGE, _HISTOGRAM = Kind.COUNTER, Kind.GAUGE, Kind.HISTOGRAM
_OF_METHOD = ("grpc_service", "grpc_method", "grpc_type")

HAS_LEADER: Final = Metric("etcd_server_has_leader", _GAUGE, "1 if this node knows a leader, else 0.")
IS_LEADER: Final = Metric("etcd_server_is_leader", _GAUGE, "1 if this node leads, else 0.")
LEADER_CHANGES: Final = Metric("etcd_server_leader_changes_seen_total", _COUNTER, "Changes of the leader.")
PROPOSALS_FAILED: Final = Metric("etcd_server_proposals_failed_total", _COUNTER, "Rejected and timed-out writes.")
QUOTA_BYTES: Final = Metric("etcd_server_quota_backend_bytes", _GAUGE, "The quota; absent if there is none.")
STORED_BYTES: Final = Metric("etcd_mvcc_db_total_size_in_bytes", _GAUGE, "Bytes that count against the quota.")
USED_BYTES: Final = Metric(
    "etcd_mvcc_db_total_size_in_use_in_bytes", _GAUGE, "The same: a node frees space by itself, not by Defragment."
)
WAL_FSYNC_SECONDS: Final = Metric(
    "etcd_disk_wal_fsync_duration_seconds", _HISTOGRAM, "Time of writes to the log, fsync included."
)
COMMIT_SECONDS: Final = Metric(
    "etcd_disk_backend_commit_duration_seconds",
    _HISTOGRAM,
    "Time of commits to RocksDB. They have no fsync, and wait if its flushes fall behind.",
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
    "etcd_network_peer_round_trip_time_seconds", _HISTOGRAM, "Time until the peer's process answers a ping.", ("To",)
)
CLIENT_SENT_BYTES: Final = Metric(
    "etcd_network_client_grpc_sent_bytes_total", _COUNTER, "Bytes of the messages to gRPC clients."
)
CLIENT_RECEIVED_BYTES: Final = Metric(
    "etcd_network_client_grpc_received_bytes_total", _COUNTER, "Bytes of the messages from gRPC clients."
)
CALLS_STARTED: Final = Metric("grpc_server_started_total", _COUNTER, "Calls of clients that have begun.", _OF_METHOD)
CALLS_HANDLED: Final = Metric(
    "grpc_server_handled_total", _COUNTER, "Calls of clients that have ended.", (*_OF_METHOD, "grpc_code")
)
CALL_SECONDS: Final = Metric(
    "grpc_server_handling_seconds",
    _HISTOGRAM,
    "Time of unary calls, without waits for locks and elections. Under load, one in 16 is measured.",
    _OF_METHOD,
)

ETCD_METRICS: Final = (
    HAS_LEADER,
    IS_LEADER,
    LEADER_CHANGES,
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
