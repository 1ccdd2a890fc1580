"""The flags of etcd 3.4 to 3.7, grouped by how a node handles them.

Rule: add a security or durability flag to `IGNORED` only if the node is at least as safe without it. Otherwise, honour
the flag or refuse it.
"""

import re
from typing import Final, NamedTuple

CONFIG_FILE: Final = "config-file"

WAL_DIRECTORY: Final = "wal-dir"
"""The flag for the location of etcd's WAL, which an in-place migration reads and fences off. A node keeps its own log
in the data directory.
"""

FEATURE_GATES: Final = "feature-gates"
LOG_OUTPUTS: Final = "log-outputs"
TOKEN: Final = "initial-cluster-token"

WITHOUT_SETTING: Final = (WAL_DIRECTORY, FEATURE_GATES, LOG_OUTPUTS, TOKEN)
"""Honoured flags that have no counterpart in `meteora start`."""

CLIENT_TLS: Final = (
    "cert-file",
    "key-file",
    "trusted-ca-file",
    "client-cert-auth",
    "auto-tls",
    "client-cert-allowed-cn",
    "client-cert-allowed-hostname",
)
PEER_TLS: Final = tuple(f"peer-{flag.replace('client-cert-allowed', 'cert-allowed')}" for flag in CLIENT_TLS)

AS_GIVEN: Final = {
    "name": "name",
    "data-dir": "data-directory",
    **{flag: flag for flag in (*CLIENT_TLS, *PEER_TLS) if "allowed" not in flag},
    **{
        flag: flag
        for flag in (
            "listen-client-urls",
            "listen-client-http-urls",
            "listen-peer-urls",
            "listen-metrics-urls",
            "advertise-client-urls",
            "initial-cluster-state",
            "snapshot-catchup-entries",
            "cors",
            "cipher-suites",
            "tls-min-version",
            "tls-max-version",
        )
    },
}
"""Setting keys for the flags whose values are used unchanged."""

CONVERTED: Final = {
    "auth-token-ttl": "auth-token-ttl-seconds",
    "auth-token": "auth-token-ttl-seconds",
    "max-request-bytes": "max-request-bytes",
    "max-txn-ops": "max-txn-ops",
    "enable-grpc-gateway": "no-http-api",
    "peer-skip-client-san-verification": "peer-host-check",
    "initial-advertise-peer-urls": "advertise-peer-url",
    "initial-cluster": "initial-cluster",
    "heartbeat-interval": "heartbeat-seconds",
    "election-timeout": "election-timeout-seconds",
    "quota-backend-bytes": "quota-bytes",
    "auto-compaction-retention": "history",
    "auto-compaction-mode": "history",
    "watch-progress-notify-interval": "watch-progress-seconds",
    "client-cert-allowed-hostname": "client-allowed-names",
    "client-cert-allowed-cn": "client-allowed-names",
    "peer-cert-allowed-cn": "peer-allowed-names",
    "peer-cert-allowed-hostname": "peer-allowed-names",
    "bcrypt-cost": "bcrypt-cost",
    "log-level": "log-level",
    "log-format": "log-format",
}
"""Setting keys for the flags whose unit or syntax must be converted."""


class Refusal(NamedTuple):
    """The reason that a flag is rejected at startup."""

    reason: str
    harmless: str = ""
    """A regular expression for values that are accepted because they leave the feature off."""


DISCOVERY: Final = ("discovery", "discovery-srv", "discovery-endpoints")
"""Flags that etcd reads only at a member's first start. A node with data ignores them; a new node rejects them."""

_NO_REVOCATION: Final = Refusal(
    "revocation lists are not checked: restrict the allowed certificate names, or replace the CA"
)
_ONE_CERTIFICATE: Final = Refusal(
    "a node has one peer certificate: use a --peer-cert-file that is valid for both server and client authentication"
)

REFUSED: Final = {
    "client-crl-file": _NO_REVOCATION,
    "peer-crl-file": _NO_REVOCATION,
    "peer-client-cert-file": _ONE_CERTIFICATE,
    "peer-client-key-file": _ONE_CERTIFICATE,
    "force-new-cluster": Refusal("run `meteora recover --force-new-cluster -d DIRECTORY` once instead", "false"),
    "host-whitelist": Refusal(
        "the Host header is not checked; cross-origin requests are rejected unless --cors allows them", r"\*"
    ),
    "proxy": Refusal("there is no proxy mode: give clients the addresses of the members", "off|false"),
}

_IGNORED_SWITCHES: Final = (
    "compact-hash-check-enabled",
    "debug",
    "discovery-insecure-skip-tls-verify",
    "discovery-insecure-transport",
    "enable-distributed-tracing",
    "enable-lease-checkpoint",
    "enable-lease-checkpoint-persist",
    "enable-log-rotation",
    "enable-pprof",
    "enable-v2",
    "initial-corrupt-check",
    "initial-election-tick-advance",
    "memory-mlock",
    "next-cluster-version-compatible",
    "pre-vote",
    "socket-reuse-address",
    "socket-reuse-port",
    "stop-grpc-service-on-defrag",
    "strict-reconfig-check",
    "txn-mode-write-with-shared-buffer",
    "unsafe-no-fsync",
)

OBSOLETE: Final = (
    *(f"cluster-{part}" for part in ("active-size", "remove-delay", "sync-interval")),
    *("config", "force", "max-result-buffer", "max-retry-attempts", "retry-interval", "snapshot", "v", "vv"),
    *("peer-election-timeout", "peer-heartbeat-interval"),
)
"""Flags that etcd itself ignores. They accept any value, but only after `=`."""

IGNORED: Final = (
    *_IGNORED_SWITCHES,
    *OBSOLETE,
    *DISCOVERY,
    *(f"backend-{part}" for part in ("batch-interval", "batch-limit", "bbolt-freelist-type")),
    *(f"discovery-{part}" for part in ("cacert", "cert", "key", "user", "password", "token", "fallback", "proxy")),
    *(f"discovery-{part}-timeout" for part in ("dial", "request", "keepalive")),
    *(f"distributed-tracing-{part}" for part in ("address", "instance-id", "sampling-rate", "service-name")),
    *(f"grpc-keepalive-{part}" for part in ("interval", "min-time", "timeout")),
    *(f"proxy-{part}-timeout" for part in ("dial", "read", "write")),
    "bootstrap-defrag-threshold-megabytes",
    "client-cert-file",  # etcd's gateway uses this pair to call its own gRPC server.
    "client-key-file",
    "compact-hash-check-time",  # Members compare their states each second.
    "compaction-batch-limit",
    "compaction-sleep-interval",
    "corrupt-check-time",
    "discovery-keepalive-time",
    "discovery-srv-name",
    "downgrade-check-time",
    "enable-v2v3",
    "log-output",
    "log-package-levels",
    "log-rotation-config-json",
    "logger",
    "max-concurrent-streams",
    "max-learners",
    "max-snapshots",
    "max-wals",
    "metrics",
    "proxy-failure-wait",
    "proxy-refresh-interval",
    "raft-read-timeout",
    "raft-write-timeout",
    "self-signed-cert-validity",  # Generated certificates last a year (etcd's minimum) and are renewed.
    "snapshot-count",
    "v2-deprecation",
    "warning-apply-duration",
    "warning-unary-request-duration",
)

SWITCHES: Final = frozenset(
    {
        *_IGNORED_SWITCHES,
        *("auto-tls", "client-cert-auth", "peer-auto-tls", "peer-client-cert-auth"),
        *("enable-grpc-gateway", "force-new-cluster", "peer-skip-client-san-verification"),
    }
)
"""Boolean flags. They are true without a value, and accept a value only after `=`."""

FLAGS: Final = frozenset({CONFIG_FILE, *WITHOUT_SETTING, *AS_GIVEN, *CONVERTED, *REFUSED, *IGNORED})


def flag_named(name: str) -> str | None:
    """Return the flag for a name, ignoring an `experimental-` prefix, or None if the name is unknown.

    The prefix is invalid on the `CLIENT_TLS`, `PEER_TLS` and `listen-*` flags: etcd never had it there, and ignores
    such variables.
    """
    flag = name.removeprefix("experimental-")
    is_stable = flag in (*CLIENT_TLS, *PEER_TLS) or flag.startswith("listen-")
    return flag if flag in FLAGS and (flag == name or not is_stable) else None


def flag_of_variable(variable: str) -> str | None:
    """Return the flag that a variable such as ETCD_DATA_DIR sets; None if it sets none."""
    is_variable = re.fullmatch(r"ETCD_[A-Z0-9_]+", variable)
    return flag_named(variable.removeprefix("ETCD_").lower().replace("_", "-")) if is_variable else None
