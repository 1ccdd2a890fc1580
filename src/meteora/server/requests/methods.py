"""The table of all RPC methods, with each one's required authorization, ports, limits and auditing.

Rule: a node does not start if a method has no row here.
"""

from collections.abc import Iterator, Mapping
from enum import Enum, Flag, auto
from functools import partial
from typing import Final

from meteora.raft.errors import ensure
from meteora.server.requests import errors, etcd_errors, long_calls


class Needs(Enum):
    """The authorization that a method requires while authentication is enabled."""

    NOTHING = "nothing"
    LOGIN = "a login"
    KEYS = "access to the request's keys, which the service checks with `Request.ensure_may`"
    ROOT = "the root role"


class Trait(Flag):
    """A property of a method, or of all methods of a service."""

    NONE = 0
    KV_PORT = auto()
    RAFT_PORT = auto()
    MAJORITY = auto()
    """The service's gRPC health status depends on the node having a leader."""
    RESERVED = auto()
    """The service has reserved slots on the KV port, so it can respond when the other slots are full."""
    ETCD = auto()
    """Errors and metadata follow etcd: `token` holds the caller's token, and `hasleader` requires a leader."""
    USERS = auto()
    """Before a login or root check, the node catches up even if auth seems disabled: it may have just been enabled."""
    WHILE_CLOSED = auto()
    """A new member admits calls to the method before it has caught up."""
    WITHOUT_LEADER = auto()
    """The policy requires only a login for this root-only method. The handler tries to catch up and checks the role."""
    ACCEPTS_MEMBERS = auto()
    """The policy admits a member's valid proof without the catch-up that a root check normally requires."""
    CONTEXT = auto()
    """The handler takes a `ServerCall` instead of a `Request`, because it belongs to a library or the transport."""
    FAST = auto()
    """The handler needs no asyncio task, and takes and returns encoded messages: see `meteora.rpc.host.driver`."""
    DUPLEX = auto()
    """The handler takes the call and the `Request`, and returns a `Conversation`."""
    UNAUDITED = auto()
    """The audit log omits the method's calls, such as reads and lease renewals."""
    COUNTED = auto()
    """The status page counts and times the method's calls as client requests."""
    LASTS = auto()
    """The call may run for a long time, like a stream or a lock wait, so it is not logged as slow."""
    WATCHING = auto()
    LOCKING = auto()
    RENEWING = auto()
    """The call counts against the slot share of the same name in `long_calls`."""


_SHARES: Final = {
    Trait.WATCHING: long_calls.WATCHING,
    Trait.LOCKING: long_calls.LOCKING,
    Trait.RENEWING: long_calls.RENEWING,
}


class Rpc:
    """The table row of one method. Frequently used traits are copied to attributes, because `Flag` is slow."""

    def __init__(self, service: str, method: str, needs: Needs, traits: Trait) -> None:
        self.service = service
        self.method = method
        self.name = f"{service}/{method}"
        self.needs = needs
        self.traits = traits
        self.is_from_etcd = Trait.ETCD in traits
        self.is_auth_api = Trait.USERS in traits
        self.is_served_while_closed = Trait.WHILE_CLOSED in traits
        self.is_audited = Trait.UNAUDITED not in traits
        self.is_brief = needs in (Needs.KEYS, Needs.LOGIN) and Trait.LASTS not in traits
        """Whether the method is expected to finish quickly, so a long call may be logged as slow."""
        self.share = next((share for trait, share in _SHARES.items() if trait in traits), None)
        """Fraction of slots held by long-lived calls at which this method's rejections start, or None."""
        self.raise_status = etcd_errors.raise_status if self.is_from_etcd else errors.raise_status
        """Raises the status and message that this API's clients expect for an error."""
        if action := etcd_errors.WATCH_RESUME_METHODS.get(f"/{self.name}"):
            self.raise_status = partial(etcd_errors.raise_retryable_status, action)


def _service(name: str, common: Trait, **methods: tuple[Needs, Trait]) -> Iterator[Rpc]:
    return (Rpc(name, method, needs, common | traits) for method, (needs, traits) in methods.items())


_BOTH_PORTS: Final = Trait.KV_PORT | Trait.RAFT_PORT
_OF_CLUSTER: Final = Trait.KV_PORT | Trait.MAJORITY

_AUTH_METHODS: Final = {
    "Authenticate": (Needs.NOTHING, Trait.NONE),
    "AuthStatus": (Needs.NOTHING, Trait.UNAUDITED),
    "AuthEnable": (Needs.ROOT, Trait.NONE),
    "AuthDisable": (Needs.ROOT, Trait.NONE),
    "UserAdd": (Needs.ROOT, Trait.NONE),
    # Users may read their own record and their own roles: see `Request.ensure_own`.
    "UserGet": (Needs.LOGIN, Trait.NONE),
    "UserList": (Needs.ROOT, Trait.NONE),
    "UserDelete": (Needs.ROOT, Trait.NONE),
    "UserChangePassword": (Needs.ROOT, Trait.NONE),
    "UserGrantRole": (Needs.ROOT, Trait.NONE),
    "UserRevokeRole": (Needs.ROOT, Trait.NONE),
    "RoleAdd": (Needs.ROOT, Trait.NONE),
    "RoleGet": (Needs.LOGIN, Trait.NONE),
    "RoleList": (Needs.ROOT, Trait.NONE),
    "RoleDelete": (Needs.ROOT, Trait.NONE),
    "RoleGrantPermission": (Needs.ROOT, Trait.NONE),
    "RoleRevokePermission": (Needs.ROOT, Trait.NONE),
}
"""The methods shared by etcd's and Meteora's auth services."""

_ROWS: Final = (
    *_service(
        "meteora.kv.KvService",
        _OF_CLUSTER | Trait.COUNTED,
        Get=(Needs.KEYS, Trait.FAST | Trait.UNAUDITED),
        Put=(Needs.KEYS, Trait.FAST),
        Delete=(Needs.KEYS, Trait.FAST),
        Batch=(Needs.KEYS, Trait.NONE),
    ),
    *_service("meteora.auth.AuthService", _OF_CLUSTER | Trait.USERS, **_AUTH_METHODS),
    *_service(
        "meteora.history.HistoryService",
        _OF_CLUSTER,
        History=(Needs.KEYS, Trait.UNAUDITED),
        PlanUndo=(Needs.KEYS, Trait.UNAUDITED),
        Undo=(Needs.KEYS, Trait.NONE),
        Revert=(Needs.KEYS, Trait.LASTS),
    ),
    *_service(
        "meteora.round.RoundService",
        _OF_CLUSTER | Trait.ETCD | Trait.FAST,
        Enter=(Needs.KEYS, Trait.UNAUDITED | Trait.LASTS),
        Commit=(Needs.KEYS, Trait.COUNTED),
        Leave=(Needs.KEYS, Trait.UNAUDITED),
    ),
    *_service(
        "meteora.maintenance.MaintenanceService",
        Trait.KV_PORT,
        Backup=(Needs.ROOT, Trait.LASTS),
        Export=(Needs.ROOT, Trait.LASTS),
        RevisionTimes=(Needs.LOGIN, Trait.UNAUDITED),
    ),
    *_service("meteora.copy.CopyService", Trait.KV_PORT, Copy=(Needs.ROOT, Trait.COUNTED)),
    *_service(
        "meteora.inspection.InspectionService",
        Trait.KV_PORT,
        Usage=(Needs.KEYS, Trait.UNAUDITED | Trait.LASTS),
        Top=(Needs.ROOT, Trait.NONE),
    ),
    # Clients know only KV addresses, so the KV port must serve the member list too.
    *_service(
        "meteora.raft.RaftService",
        _BOTH_PORTS | Trait.RESERVED,
        Status=(Needs.LOGIN, Trait.UNAUDITED),
        NodeStatus=(Needs.LOGIN, Trait.UNAUDITED | Trait.WHILE_CLOSED),
        ChangeConfig=(Needs.ROOT, Trait.NONE),
        TransferLeadership=(Needs.ROOT, Trait.NONE),
    ),
    # Raft traffic needs no login: see docs/reference/security.md for how to protect the Raft port.
    *_service(
        "meteora.peer.PeerService",
        Trait.RAFT_PORT,
        Exchange=(Needs.NOTHING, Trait.WHILE_CLOSED | Trait.CONTEXT | Trait.LASTS),
        SendSnapshot=(Needs.NOTHING, Trait.WHILE_CLOSED | Trait.CONTEXT | Trait.LASTS),
        Join=(Needs.NOTHING, Trait.WHILE_CLOSED),
        Meet=(Needs.NOTHING, Trait.WHILE_CLOSED | Trait.UNAUDITED),
        # Members authenticate with their proof. Otherwise any user could bypass the permission check on a lease's keys.
        Leases=(Needs.ROOT, Trait.ACCEPTS_MEMBERS | Trait.UNAUDITED),
        UsersTurn=(Needs.ROOT, Trait.ACCEPTS_MEMBERS | Trait.UNAUDITED),
    ),
    *_service(
        "etcdserverpb.KV",
        _OF_CLUSTER | Trait.ETCD | Trait.COUNTED,
        Range=(Needs.KEYS, Trait.FAST | Trait.UNAUDITED),
        RangeStream=(Needs.KEYS, Trait.UNAUDITED | Trait.LASTS | Trait.WATCHING),
        Put=(Needs.KEYS, Trait.FAST),
        DeleteRange=(Needs.KEYS, Trait.FAST),
        Txn=(Needs.KEYS, Trait.FAST),
        Compact=(Needs.ROOT, Trait.NONE),
    ),
    *_service(
        "etcdserverpb.Watch",
        _OF_CLUSTER | Trait.ETCD,
        Watch=(Needs.KEYS, Trait.DUPLEX | Trait.UNAUDITED | Trait.LASTS | Trait.WATCHING),
    ),
    *_service(
        "etcdserverpb.Lease",
        _OF_CLUSTER | Trait.ETCD,
        LeaseGrant=(Needs.LOGIN, Trait.FAST | Trait.COUNTED),
        LeaseRevoke=(Needs.KEYS, Trait.FAST | Trait.COUNTED),
        LeaseKeepAlive=(Needs.LOGIN, Trait.DUPLEX | Trait.UNAUDITED | Trait.LASTS | Trait.RENEWING),
        LeaseTimeToLive=(Needs.KEYS, Trait.FAST | Trait.UNAUDITED | Trait.COUNTED),
        LeaseLeases=(Needs.LOGIN, Trait.UNAUDITED | Trait.COUNTED),
    ),
    *_service("etcdserverpb.Auth", _OF_CLUSTER | Trait.ETCD | Trait.USERS, **_AUTH_METHODS),
    *_service(
        "etcdserverpb.Cluster",
        Trait.KV_PORT | Trait.ETCD,
        MemberAdd=(Needs.ROOT, Trait.NONE),
        MemberRemove=(Needs.ROOT, Trait.NONE),
        MemberUpdate=(Needs.ROOT, Trait.NONE),
        MemberList=(Needs.LOGIN, Trait.UNAUDITED),
        MemberPromote=(Needs.ROOT, Trait.NONE),
    ),
    *_service(
        "etcdserverpb.Maintenance",
        Trait.KV_PORT | Trait.ETCD,
        # Only root may change an alarm: see `Request.ensure_root`.
        Alarm=(Needs.LOGIN, Trait.NONE),
        Status=(Needs.LOGIN, Trait.UNAUDITED),
        Defragment=(Needs.ROOT, Trait.NONE),
        Hash=(Needs.ROOT, Trait.NONE),
        HashKV=(Needs.ROOT, Trait.NONE),
        Snapshot=(Needs.ROOT, Trait.WITHOUT_LEADER | Trait.LASTS),
        MoveLeader=(Needs.ROOT, Trait.NONE),
        Downgrade=(Needs.ROOT, Trait.NONE),
    ),
    *_service(
        "v3lockpb.Lock",
        _OF_CLUSTER | Trait.ETCD,
        Lock=(Needs.KEYS, Trait.LASTS | Trait.LOCKING),
        Unlock=(Needs.KEYS, Trait.FAST | Trait.COUNTED),
    ),
    *_service(
        "v3electionpb.Election",
        _OF_CLUSTER | Trait.ETCD,
        Campaign=(Needs.KEYS, Trait.LASTS | Trait.LOCKING),
        Proclaim=(Needs.KEYS, Trait.COUNTED),
        Leader=(Needs.KEYS, Trait.UNAUDITED | Trait.COUNTED),
        Observe=(Needs.KEYS, Trait.UNAUDITED | Trait.LASTS | Trait.WATCHING),
        Resign=(Needs.KEYS, Trait.COUNTED),
    ),
    *_service(
        "grpc.health.v1.Health",
        _BOTH_PORTS | Trait.RESERVED | Trait.WHILE_CLOSED | Trait.CONTEXT | Trait.UNAUDITED,
        Check=(Needs.NOTHING, Trait.NONE),
        List=(Needs.NOTHING, Trait.NONE),
        Watch=(Needs.NOTHING, Trait.LASTS | Trait.WATCHING),
    ),
    *_service(
        "grpc.reflection.v1alpha.ServerReflection",
        _BOTH_PORTS | Trait.WHILE_CLOSED | Trait.CONTEXT,
        ServerReflectionInfo=(Needs.LOGIN, Trait.UNAUDITED | Trait.LASTS | Trait.WATCHING),
    ),
)

METHODS: Final[Mapping[str, Rpc]] = {f"/{rpc.name}": rpc for rpc in _ROWS}
"""The row of each method, by its path: `/SERVICE/METHOD`."""


def rpc_of(service: str, method: str) -> Rpc:
    """Return the row of a method. Raises `InvariantViolation` if it has none."""
    path = f"/{service}/{method}"
    ensure(path in METHODS, f"{path} has no row in the method table")
    return METHODS[path]


def services_with(traits: Trait) -> tuple[str, ...]:
    """Return the names of the services that have a method with all of these traits."""
    return tuple(dict.fromkeys(rpc.service for rpc in _ROWS if traits in rpc.traits))
