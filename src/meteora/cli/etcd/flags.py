"""All flags of etcd 3.4 to 3.7, by what a node does with them.

Rule: a flag about security means the same as in etcd, or stops the start. Such a flag, or one about durability, is
ignored only if a node is at least as safe without it.
"""

import re
from typing import Final, NamedTuple

CONFIG_FILE: Final = "config-file"

WAL_DIRECTORY: Final = "wal-dir"
"""Where a swap reads and bars etcd's log. A node's own log is in the data directory."""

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
"""Flags whose values a node takes as they are, with the keys of its settings."""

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
"""The same for flags with another unit or syntax."""


class Refusal(NamedTuple):
    """Why a node does not start with a flag."""

    reason: str
    harmless: str = ""
    """A regular expression for the values that ask for nothing."""


DISCOVERY: Final = ("discovery", "discovery-srv", "discovery-endpoints")
"""Flags that etcd reads only at a member's first start. A node ignores them if it has data, and else refuses them."""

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
"""Flags that etcd itself ignores. They take any value, but only after `=`."""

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
    "client-cert-file",  # With these two, etcd's gateway calls its own gRPC server.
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
    "self-signed-cert-validity",  # Those of a node last a year, etcd's least, and are renewed.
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
"""Flags that are true without a value, and take one only after `=`."""

FLAGS: Final = frozenset({CONFIG_FILE, *WITHOUT_SETTING, *AS_GIVEN, *CONVERTED, *REFUSED, *IGNORED})


def flag_named(name: str) -> str | None:
    """Return the flag of a name, with or without `experimental-`; None if it is none.

    etcd has never had that prefix on a flag that names certificates or listeners, and so ignores such a variable.
    """
    flag = name.removeprefix("experimental-")
    is_stable = flag in (*CLIENT_TLS, *PEER_TLS) or flag.startswith("listen-")
    return flag if flag in FLAGS and (flag == name or not is_stable) else None


def flag_of_variable(variable: str) -> str | None:
    """Return the flag that a variable such as ETCD_DATA_DIR sets; None if it sets none."""
    is_variable = re.fullmatch(r"ETCD_[A-Z0-9_]+", variable)
    return flag_named(variable.removeprefix("ETCD_").lower().replace("_", "-")) if is_variable else None
