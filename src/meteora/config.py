"""Node settings, in one frozen object."""

import math
from dataclasses import dataclass
from pathlib import Path
from typing import Final, Literal, NamedTuple, get_args

from meteora.addresses import MAX_PORT, Address, Url, parse_client_url, parse_url
from meteora.limits import HIGHEST_MAX_REQUEST_BYTES as HIGHEST_MAX_REQUEST_BYTES  # noqa: PLC0414  a re-export
from meteora.limits import MAX_KEY_BYTES as MAX_KEY_BYTES  # noqa: PLC0414  likewise
from meteora.retention import DEFAULT_HISTORY
from meteora.settings import (
    Choice,
    Count,
    Directory,
    File,
    Flag,
    Names,
    Seconds,
    Size,
    Text,
    WholeNumber,
    declared,
    setting,
)

DEFAULT_MAX_REQUEST_BYTES = 1_572_864
"""1.5 MiB, as in etcd: a huge value must not delay heartbeats behind it on the same stream."""

DEFAULT_MAX_TXN_OPS: Final = 128
"""etcd's default. It is also the minimum, because the client's shared state recipe needs this many operations."""

HIGHEST_MAX_TXN_OPS: Final = 20_000
"""Maximum for `--max-txn-ops`, equal to the key limit of an undo. A cap is needed because transactions are parsed and
validated on the event loop.
"""

DEFAULT_KV_PORT = 5000
DEFAULT_RAFT_PORT = 7000

MAX_NODE_ID: Final = (1 << 64) - 1
"""Largest node id. Ids are uint64 on the wire, and 0 means no node."""

ANY_NODE_ID: Final = 0
"""Value of `NodeConfig.node_id` that makes the node use the id in its data directory, or get one from the cluster."""

ClusterState = Literal["new", "existing"]
PeerHostCheck = Literal["outgoing", "both"]
TlsVersion = Literal["TLS1.2", "TLS1.3"]
RpcServerKind = Literal["http2", "grpcio"]
LogFormat = Literal["text", "json"]
LogLevel = Literal["debug", "info", "warning", "error"]

NODE_ID: Final = WholeNumber("ID", "node id", MAX_NODE_ID)
BCRYPT_COST: Final = WholeNumber("COST", "bcrypt cost", 31, minimum=10)
"""The minimum is etcd's default."""
_PORT = WholeNumber("PORT", "port", MAX_PORT)
_REQUEST_BYTES = Size(
    "BYTES", "number of bytes", HIGHEST_MAX_REQUEST_BYTES, reason="32 MiB, half the limit for messages between members"
)

_TXN_OPS = WholeNumber("COUNT", "number of operations", HIGHEST_MAX_TXN_OPS, minimum=DEFAULT_MAX_TXN_OPS)
_CONNECTIONS = WholeNumber("COUNT", "number of connections", 1_000_000)
_REQUESTS = WholeNumber("COUNT", "number of requests", 1_000_000)
_BUFFERED_BYTES = Size("BYTES", "number of bytes", 1 << 40, minimum=1 << 20, reason="1 MiB to 1 TiB")
_DISK_BYTES = Size("BYTES", "number of bytes", (1 << 63) - 1, minimum=0)


_URLS = Names("URL[,...]")


class Timing(NamedTuple):
    """The tick interval, and the Raft timers in ticks."""

    tick_seconds: float
    heartbeat_ticks: int
    election_ticks: int


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeConfig:
    """The settings of one node.

    Fields declared with `setting` are user-configurable. `meteora.server` passes the values to the components.
    """

    node_id: int = setting(1, "-i", "--id", kind=NODE_ID, meaning="Node id, unique within the cluster.")
    name: str | None = setting(
        None,
        "--name",
        kind=Text("NAME"),
        meaning="Name of this node in member lists. If set without --id, the cluster assigns the id.",
    )
    address: str = setting("0.0.0.0", "-a", "--address", kind=Text("HOST"), meaning="Host to listen on.")
    raft_port: int = setting(
        DEFAULT_RAFT_PORT, "-r", "--raft-port", kind=_PORT, meaning="Port that other nodes connect to."
    )
    kv_port: int = setting(DEFAULT_KV_PORT, "-k", "--kv-port", kind=_PORT, meaning="Port that clients connect to.")
    etcd_port: int | None = setting(
        None,
        "--etcd-port",
        kind=_PORT,
        meaning="Additional client port, equivalent to --kv-port. Use 2379 for programs that require etcd's port.",
    )
    data_directory: Path = setting(
        Path("./data"),
        "-d",
        "--data-directory",
        kind=Directory(),
        meaning="Data directory; created if missing.",
    )
    peer_raft_address: str | None = setting(
        None,
        "-p",
        "--peer-raft-address",
        kind=Text("HOST:PORT"),
        meaning="Raft address of any member of the cluster to join. An existing member uses it to find its peers.",
    )
    initial_cluster: tuple[str, ...] = setting(
        (),
        "--initial-cluster",
        kind=Names("HOST:PORT[,...]"),
        meaning="Raft addresses of the initial members, identical on all of them. An existing member uses the "
        "list to find its peers.",
    )
    initial_cluster_state: ClusterState | None = setting(
        None,
        "--initial-cluster-state",
        kind=Choice(get_args(ClusterState)),
        meaning="As in etcd. existing: join only if this member was already added. new: bootstrap the cluster, "
        "but behave like existing once this member has been removed.",
    )
    learner: bool = setting(
        False,
        "--learner",
        kind=Flag(),
        meaning="Join as a read replica, which does not vote; ignored once this node is a member.",
    )
    enable_auto_leaving: bool = setting(
        False,
        "-l",
        "--enable-auto-leaving",
        kind=Flag(),
        meaning="Try to leave the cluster when stopped by SIGINT or SIGTERM.",
    )
    auto_replace: bool = setting(
        False,
        "--auto-replace",
        kind=Flag(),
        meaning="If the data directory is empty, corrupt or outdated, replace this node's old instance in the "
        "cluster. Requires -p or --initial-cluster.",
    )
    advertise_address: str | None = setting(
        None,
        "--advertise-address",
        kind=Text("HOST"),
        meaning="Host at which other nodes and clients reach this node.",
        default_meaning="--address",
    )
    listen_client_urls: tuple[str, ...] = setting(
        (),
        "--listen-client-urls",
        kind=_URLS,
        meaning="URLs to listen on for clients, instead of --address and --kv-port: http, https, or unix://PATH "
        "and unixs://PATH for a Unix socket. Only https and unixs use TLS.",
    )
    listen_peer_urls: tuple[str, ...] = setting(
        (),
        "--listen-peer-urls",
        kind=_URLS,
        meaning="URLs to listen on for peers, instead of --address and --raft-port.",
    )
    listen_client_http_urls: tuple[str, ...] = setting(
        (),
        "--listen-client-http-urls",
        kind=_URLS,
        meaning="URLs to listen on for HTTP clients only. If set, the other client URLs and ports serve only gRPC.",
    )
    no_http_api: bool = setting(
        False,
        "--no-http-api",
        kind=Flag(),
        meaning="Disable the HTTP API and web pages. Metrics, probes and the version remain available.",
    )
    advertise_client_urls: tuple[str, ...] = setting(
        (),
        "--advertise-client-urls",
        kind=_URLS,
        meaning="URLs at which clients reach this node. Default: the first client listen URL.",
    )
    advertise_peer_url: str | None = setting(
        None,
        "--advertise-peer-url",
        kind=Text("URL"),
        meaning="URL at which other nodes reach this node. Default: the first peer listen URL.",
    )
    listen_metrics_urls: tuple[str, ...] = setting(
        (),
        "--listen-metrics-urls",
        kind=_URLS,
        meaning="URLs for metrics and probes. https uses the KV port's TLS settings.",
    )
    metrics_address: str | None = setting(
        None,
        "--metrics-address",
        kind=Text("HOST:PORT"),
        meaning="Additional address for metrics and probes, over plain HTTP.",
    )
    etcd_metrics: bool = setting(
        False,
        "--etcd-metrics",
        kind=Flag(),
        meaning="Also serve metrics and probes under etcd's names.",
    )
    etcd_snapshots: bool = setting(
        False,
        "--etcd-snapshots",
        kind=Flag(),
        meaning="Serve `etcdctl snapshot save` in etcd's format, which etcdutl can restore. Works without a quorum.",
    )
    no_forward: bool = setting(
        False,
        "--no-forward",
        kind=Flag(),
        meaning="Return WRONG_LEADER instead of forwarding writes to the leader. Does not affect the etcd API.",
    )
    lease_reads: bool = setting(
        False,
        "--lease-reads",
        kind=Flag(),
        meaning="Let the leader serve reads locally for up to half an election timeout after a quorum has "
        "confirmed it. Set this on all members or none, and only if clock drift is bounded.",
    )
    """Lease reads assume that during a lease (`election_ticks // 2` leader ticks), no member's clock runs nearly twice
    as fast as the leader's.
    """
    snapshot_catchup_entries: int = setting(
        5_000,
        "--snapshot-catchup-entries",
        kind=Count(),
        meaning="Target number of applied log entries to keep for slow followers. A follower that needs "
        "compacted entries gets a snapshot.",
    )
    cors: tuple[str, ...] = setting(
        (),
        "--cors",
        kind=Names("ORIGIN[,...]"),
        meaning="Origins allowed to use the HTTP API from a browser, such as https://example.org, or * for all. "
        "Default: same origin only.",
    )
    max_request_bytes: int = setting(
        DEFAULT_MAX_REQUEST_BYTES,
        "--max-request-bytes",
        kind=_REQUEST_BYTES,
        meaning="Maximum value size in bytes for ordinary puts. For etcd's Put, the limit covers the whole "
        "request, including the key.",
    )
    max_txn_ops: int = setting(
        DEFAULT_MAX_TXN_OPS,
        "--max-txn-ops",
        kind=_TXN_OPS,
        meaning="Maximum number of compares in a transaction, and of operations in each branch. A large "
        "transaction delays other writes.",
    )
    quota_bytes: int = setting(
        8 << 30,
        "--quota-bytes",
        kind=_DISK_BYTES,
        meaning="Quota for this node's data on disk. A voter that exceeds it raises a cluster-wide space alarm, "
        "which blocks most puts. 0 disables the quota.",
    )
    history: str = setting(
        DEFAULT_HISTORY,
        "--history",
        kind=Text("LENGTH"),
        meaning="History retention: a duration (24h), a number of revisions (1000rev), or until-compact. The "
        "leader's setting applies, and history may be compacted early to stay within the quota.",
    )
    min_free_bytes: int | None = setting(
        None,
        "--min-free-bytes",
        kind=_DISK_BYTES,
        meaning="Free disk space below which a voter raises a cluster-wide space alarm, which blocks most puts. "
        "0 disables the check. Default: 5 % of the disk, from 256 MiB to 1 GiB, but at most a quarter of the "
        "disk.",
    )
    max_connections: int = setting(
        10_000,
        "--max-connections",
        kind=_CONNECTIONS,
        meaning="Limit on concurrent gRPC connections to the KV port. Reduced if the open file limit is too low.",
    )
    max_concurrent_requests: int = setting(
        16_384,
        "--max-concurrent-requests",
        kind=_REQUESTS,
        meaning="Soft limit on concurrent requests across all connections to the KV port.",
    )
    max_buffered_bytes: int = setting(
        256 << 20,
        "--max-buffered-bytes",
        kind=_BUFFERED_BYTES,
        meaning="Soft memory limit for incomplete requests and unread responses on the KV port. Above it, the "
        "node drops stalled calls first.",
    )
    request_timeout_seconds: float = setting(
        5.0,
        "--request-timeout-seconds",
        kind=Seconds(),
        meaning="Timeout for most requests. An earlier client deadline takes precedence.",
    )
    auth_token_ttl_seconds: float = setting(
        300.0,
        "--auth-token-ttl-seconds",
        kind=Seconds(),
        meaning="Lifetime of an authentication token. In the etcd API, it is measured from the token's last use.",
    )
    bcrypt_cost: int | None = setting(
        None,
        "--bcrypt-cost",
        kind=BCRYPT_COST,
        meaning="Hash new passwords of up to 72 bytes with bcrypt at this cost, so that etcd can verify them.",
        default_meaning="argon2id",
    )
    watch_progress_seconds: float = setting(
        600.0,
        "--watch-progress-seconds",
        kind=Seconds(),
        meaning="Interval between progress notifications for idle watches that request them. Use 5 for Kubernetes.",
    )
    heartbeat_seconds: float | None = setting(
        None, "--heartbeat-seconds", kind=Seconds(), meaning="Time between a leader's heartbeats. Default: 0.1."
    )
    election_timeout_seconds: float | None = setting(
        None,
        "--election-timeout-seconds",
        kind=Seconds(),
        meaning="Time without leader contact before a follower starts an election, randomized up to twice this "
        "value. Default: ten heartbeats.",
    )
    tick_seconds: float = 0.1
    """Maximum tick interval. Leases and deadlines are checked on each tick, so a longer heartbeat interval spans
    several ticks.
    """
    peer_routes: tuple[tuple[str, str], ...] = ()
    """Pairs of a peer's Raft address and the address to dial instead. Tests use them to insert proxies."""
    peer_source_host: str | None = None
    """Source IP address of connections to peers, from etcd's feature gate SetMemberLocalAddr."""
    log_files: tuple[Path, ...] = ()
    """Files listed in etcd's --log-outputs. Each gets a copy of stderr."""
    etcd_default_directories: tuple[Path, ...] = ()
    """Possible locations of etcd's default data directory, if a Meteora setting overrides that default."""
    has_etcd_flags: bool = False
    """Whether the node runs under `meteora etcd`. Among other effects, it is then ready only once it has a leader, and
    a named member takes its Raft address from its member record.
    """
    cluster_token: str = "etcd-cluster"
    """etcd's --initial-cluster-token. Used only with `has_etcd_flags`."""
    bound_client_port: int = 0
    """The port that replaces 0 in the advertised URLs, once the system has chosen it."""
    etcd_log_directory: Path | None = None
    """etcd's --wal-dir, from which an in-place migration reads etcd's WAL."""
    cert_file: Path | None = setting(
        None,
        "--cert-file",
        kind=File(),
        meaning="Server certificate for the KV port, in PEM format. Enables TLS, except on http and unix listen URLs.",
    )
    key_file: Path | None = setting(None, "--key-file", kind=File(), meaning="Private key for --cert-file.")
    trusted_ca_file: Path | None = setting(
        None,
        "--trusted-ca-file",
        kind=File(),
        meaning="CA for verifying client certificates. If set, TLS clients must present a certificate.",
    )
    client_cert_auth: bool = setting(
        False,
        "--client-cert-auth",
        kind=Flag(),
        meaning="Require client certificates. Requires --trusted-ca-file.",
    )
    cert_users: bool = setting(
        False,
        "--cert-users",
        kind=Flag(),
        meaning="Use a client certificate's common name as the user name, unless the client logs in. Requires "
        "--trusted-ca-file.",
    )
    client_allowed_names: tuple[str, ...] = setting(
        (),
        "--client-allowed-names",
        kind=Names("NAME[,...]"),
        meaning="Like --peer-allowed-names, but for client certificates. Requires --trusted-ca-file.",
    )
    auto_tls: bool = setting(
        False,
        "--auto-tls",
        kind=Flag(),
        meaning="Enable TLS on the KV port with a self-signed certificate, for testing.",
    )
    peer_cert_file: Path | None = setting(
        None, "--peer-cert-file", kind=File(), meaning="Certificate that this node presents to its peers."
    )
    peer_key_file: Path | None = setting(
        None, "--peer-key-file", kind=File(), meaning="Private key for --peer-cert-file."
    )
    peer_trusted_ca_file: Path | None = setting(
        None,
        "--peer-trusted-ca-file",
        kind=File(),
        meaning="CA for verifying peer certificates.",
    )
    peer_client_cert_auth: bool = setting(
        False,
        "--peer-client-cert-auth",
        kind=Flag(),
        meaning="Require peer certificates; implied by --peer-trusted-ca-file.",
    )
    peer_allowed_names: tuple[str, ...] = setting(
        (),
        "--peer-allowed-names",
        kind=Names("NAME[,...]"),
        meaning="Accept only peer certificates with one of these names as the CN or a SAN. CN=NAME and SAN=NAME "
        "match only that field. HOST=NAME requires a certificate that is valid for that host.",
    )
    peer_host_check: PeerHostCheck | None = setting(
        None,
        "--peer-host-check",
        kind=Choice(get_args(PeerHostCheck)),
        meaning="As in etcd, require a peer's certificate to match its host, even with --peer-allowed-names. "
        "outgoing: check outgoing connections. both: also check the source address of incoming connections.",
    )
    peer_auto_tls: bool = setting(
        False,
        "--peer-auto-tls",
        kind=Flag(),
        meaning="Enable TLS between peers with unverified, self-signed certificates, for testing.",
    )
    tls_min_version: TlsVersion = setting(
        "TLS1.2", "--tls-min-version", kind=Choice(get_args(TlsVersion)), meaning="Minimum TLS version on all ports."
    )
    tls_max_version: TlsVersion = setting(
        "TLS1.3", "--tls-max-version", kind=Choice(get_args(TlsVersion)), meaning="Maximum TLS version on all ports."
    )
    cipher_suites: tuple[str, ...] = setting(
        (),
        "--cipher-suites",
        kind=Names("SUITE[,...]"),
        meaning="Allowed TLS 1.2 cipher suites, by IANA name. Only ECDHE with AES-GCM or ChaCha20 is ever used.",
    )
    rpc_server: RpcServerKind = setting(
        "http2",
        "--rpc-server",
        kind=Choice(get_args(RpcServerKind)),
        meaning="No effect: both values select Meteora's own gRPC server.",
    )
    log_format: LogFormat = setting(
        "text", "--log-format", kind=Choice(get_args(LogFormat)), meaning="Log output format."
    )
    log_level: LogLevel = setting("info", "--log-level", kind=Choice(get_args(LogLevel)), meaning="Minimum log level.")
    audit_log: Path | None = setting(
        None,
        "--audit-log",
        kind=File(),
        meaning="Audit log file, which records writes and administrative calls with their callers, as JSON lines.",
    )

    @property
    def host(self) -> str:
        """The host to bind to, without brackets around an IPv6 address."""
        return self.address.removeprefix("[").removesuffix("]")

    @property
    def has_client_tls(self) -> bool:
        """Whether TLS is configured for client connections."""
        return self.cert_file is not None or self.auto_tls

    @property
    def has_peer_tls(self) -> bool:
        """Whether TLS is configured for peer connections."""
        return self.peer_cert_file is not None or self.peer_auto_tls

    @property
    def client_listeners(self) -> tuple[Url, ...]:
        """The URLs to listen on for clients."""
        ports = (self.kv_port,) if self.etcd_port is None else (self.kv_port, self.etcd_port)
        by_ports = tuple(Url(Address(self.host, port), self.has_client_tls) for port in ports)
        return _listeners(self.listen_client_urls) or by_ports

    @property
    def http_listeners(self) -> tuple[Url, ...]:
        """The HTTP-only listen URLs. Empty if `client_listeners` also serve HTTP."""
        return _listeners(self.listen_client_http_urls)

    @property
    def peer_listeners(self) -> tuple[Url, ...]:
        """The URLs to listen on for peers."""
        return _listeners(self.listen_peer_urls) or (Url(Address(self.host, self.raft_port), self.has_peer_tls),)

    @property
    def metrics_listeners(self) -> tuple[Url, ...]:
        """The listen URLs dedicated to metrics and probes."""
        plain = () if self.metrics_address is None else (f"http://{self.metrics_address}",)
        return _listeners((*self.listen_metrics_urls, *plain))

    @property
    def client_urls(self) -> tuple[Url, ...]:
        """The advertised client URLs."""
        given = tuple(map(parse_client_url, self.advertise_client_urls))
        return tuple(map(self._with_port, given)) or (self._advertised(self.client_listeners[0]),)

    @property
    def peer_url(self) -> Url:
        """The advertised peer URL. Outgoing peer connections use the same scheme."""
        given = self.advertise_peer_url
        return self._advertised(self.peer_listeners[0]) if given is None else parse_url(given)

    def _advertised(self, listener: Url) -> Url:
        if listener.address.is_unix:
            return listener
        host, port = listener.address
        return self._with_port(Url(Address((self.advertise_address or host).strip("[]"), port), listener.is_tls))

    def _with_port(self, url: Url) -> Url:
        return url if url.address.port else url._replace(address=Address(url.address.host, self.bound_client_port))

    @property
    def timing(self) -> Timing:
        """The Raft timers."""
        heartbeat_seconds = self.heartbeat_seconds or self.tick_seconds
        ticks = math.ceil(heartbeat_seconds / self.tick_seconds)
        heartbeats = (self.election_timeout_seconds or 10 * heartbeat_seconds) / heartbeat_seconds
        return Timing(heartbeat_seconds / ticks, ticks, round(heartbeats * ticks))

    @property
    def raft_address(self) -> str:
        """The advertised host:port of this node's Raft service."""
        return str(self.peer_url.address)

    @property
    def peers_to_ask(self) -> tuple[str, ...]:
        """The Raft addresses to contact when joining: -p, or else the other addresses in --initial-cluster."""
        if self.peer_raft_address is not None:
            return (self.peer_raft_address,)
        return tuple(address for address in self.initial_cluster if address != self.raft_address)

    @property
    def kv_address(self) -> str:
        """The advertised host:port of this node's KV service.

        Every member needs one. If all URLs in `client_urls` and `client_listeners` are Unix sockets, this is the Raft
        address, so that clients can't reach an unrelated store by mistake.
        """
        urls = (*self.client_urls, *map(self._advertised, self.client_listeners), self.peer_url)
        return str(next(url.address for url in urls if not url.address.is_unix))


def _listeners(urls: tuple[str, ...]) -> tuple[Url, ...]:
    return tuple(dict.fromkeys(map(parse_client_url, urls)))


SETTINGS: Final = declared(NodeConfig)
"""The user-configurable node settings."""
