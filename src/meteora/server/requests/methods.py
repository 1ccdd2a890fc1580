"""The permission that each method of a node requires. All services are here, so that one page shows them all.

Rule: a service or a method that is missing here can't be registered, and so is served to nobody.
"""

from collections.abc import Callable, Mapping
from enum import Enum
from typing import Final, NamedTuple

from meteora.server.activity.record import Rpc
from meteora.server.requests import errors, etcd_errors
from meteora.server.requests.long_calls import SHARES


class Needs(Enum):
    """The caller that a method requires while auth is enabled."""

    NOTHING = "nothing"
    LOGIN = "a login"
    KEYS = "access to the keys that the request names: the service asks for each by `Request.ensure_may`"
    ROOT = "the role root"


class Service(NamedTuple):
    """The requirements of a service's methods."""

    methods: Mapping[str, Needs]
    is_of_users: bool = False
    """Whether the node catches up before it takes auth for disabled: it may have yet to hear that it was enabled."""
    while_closed: frozenset[str] = frozenset()
    """Methods that a new member serves before it has caught up. They show clients no keys, members or users."""
    without_leader: frozenset[str] = frozenset()
    """Methods for root that are admitted with a login alone. The handler catches up if it can, and checks the role."""
    with_context: frozenset[str] = frozenset()
    """Methods whose handlers take the `ServerCall` and no `Request`: those of other projects, and streams of peers."""
    fast: frozenset[str] = frozenset()
    """Methods whose handlers run without a task: see `meteora.rpc.host.driver`. Their messages are encoded."""
    raise_status: Callable[[BaseException, Mapping[bytes, bytes]], None] = errors.raise_status
    """Raises the status and the words that clients of this API expect for an error."""
    is_of_etcd: bool = False
    """Whether metadata mean what they mean to etcd: `token` has the caller's token, `hasleader` asks for a leader."""


def _of_others(methods: Mapping[str, Needs]) -> Service:
    return Service(methods, while_closed=frozenset(methods), with_context=frozenset(methods))


def _of_etcd(methods: Mapping[str, Needs], *, is_of_users: bool = False) -> Service:
    return Service(methods, is_of_users=is_of_users, raise_status=etcd_errors.raise_status, is_of_etcd=True)


_OF_AUTH: Final = {
    "Authenticate": Needs.NOTHING,
    "AuthStatus": Needs.NOTHING,
    "AuthEnable": Needs.ROOT,
    "AuthDisable": Needs.ROOT,
    "UserAdd": Needs.ROOT,
    # Users may look at themselves and at their own roles: see `Request.ensure_own`.
    "UserGet": Needs.LOGIN,
    "UserList": Needs.ROOT,
    "UserDelete": Needs.ROOT,
    "UserChangePassword": Needs.ROOT,
    "UserGrantRole": Needs.ROOT,
    "UserRevokeRole": Needs.ROOT,
    "RoleAdd": Needs.ROOT,
    "RoleGet": Needs.LOGIN,
    "RoleList": Needs.ROOT,
    "RoleDelete": Needs.ROOT,
    "RoleGrantPermission": Needs.ROOT,
    "RoleRevokePermission": Needs.ROOT,
}
"""The methods of both services of users and roles."""

_OF_ROUNDS: Final = frozenset({"Enter", "Commit", "Leave"})

SERVICES: Final[Mapping[str, Service]] = {
    "meteora.kv.KvService": Service(
        {"Get": Needs.KEYS, "Put": Needs.KEYS, "Delete": Needs.KEYS, "Batch": Needs.KEYS},
        fast=frozenset({"Get", "Put", "Delete"}),
    ),
    "meteora.raft.RaftService": Service(
        {
            "Status": Needs.LOGIN,
            "NodeStatus": Needs.LOGIN,
            "ChangeConfig": Needs.ROOT,
            "TransferLeadership": Needs.ROOT,
        },
        while_closed=frozenset({"NodeStatus"}),
    ),
    "meteora.auth.AuthService": Service(
        _OF_AUTH,
        is_of_users=True,
    ),
    "meteora.maintenance.MaintenanceService": Service(
        {"Backup": Needs.ROOT, "Export": Needs.ROOT, "RevisionTimes": Needs.LOGIN}
    ),
    "meteora.inspection.InspectionService": Service({"Usage": Needs.KEYS, "Top": Needs.ROOT}),
    "meteora.history.HistoryService": Service(dict.fromkeys(("History", "PlanUndo", "Undo", "Revert"), Needs.KEYS)),
    "meteora.copy.CopyService": Service({"Copy": Needs.ROOT}),
    # Users do not say which node is a member: docs/auth.md has what protects the Raft port.
    "meteora.peer.PeerService": Service(
        {
            "Exchange": Needs.NOTHING,
            "SendSnapshot": Needs.NOTHING,
            "Join": Needs.NOTHING,
            "Meet": Needs.NOTHING,
            # The other members prove themselves. A user could pass by the check of a lease's keys here.
            "Leases": Needs.ROOT,
        },
        while_closed=frozenset({"Exchange", "SendSnapshot", "Join", "Meet"}),
        with_context=frozenset({"Exchange", "SendSnapshot"}),
    ),
    "etcdserverpb.KV": _of_etcd(
        {
            "Range": Needs.KEYS,
            "RangeStream": Needs.KEYS,
            "Put": Needs.KEYS,
            "DeleteRange": Needs.KEYS,
            "Txn": Needs.KEYS,
            "Compact": Needs.ROOT,
        },
    )._replace(fast=frozenset({"Range", "Put", "DeleteRange", "Txn"})),
    "meteora.round.RoundService": _of_etcd(dict.fromkeys(_OF_ROUNDS, Needs.KEYS))._replace(fast=_OF_ROUNDS),
    "etcdserverpb.Lease": _of_etcd(
        {
            "LeaseGrant": Needs.LOGIN,
            "LeaseRevoke": Needs.KEYS,
            "LeaseKeepAlive": Needs.LOGIN,
            "LeaseTimeToLive": Needs.KEYS,
            "LeaseLeases": Needs.LOGIN,
        },
    ),
    "etcdserverpb.Auth": _of_etcd(_OF_AUTH, is_of_users=True),
    "etcdserverpb.Cluster": _of_etcd(
        {
            "MemberAdd": Needs.ROOT,
            "MemberRemove": Needs.ROOT,
            "MemberUpdate": Needs.ROOT,
            "MemberList": Needs.LOGIN,
            "MemberPromote": Needs.ROOT,
        },
    ),
    "etcdserverpb.Maintenance": _of_etcd(
        {
            # Only root may change an alarm: see `Request.ensure_root`.
            "Alarm": Needs.LOGIN,
            "Status": Needs.LOGIN,
            "Defragment": Needs.ROOT,
            "Hash": Needs.ROOT,
            "HashKV": Needs.ROOT,
            "Snapshot": Needs.ROOT,
            "MoveLeader": Needs.ROOT,
            "Downgrade": Needs.ROOT,
        },
    )._replace(without_leader=frozenset({"Snapshot"})),
    "etcdserverpb.Watch": _of_etcd({"Watch": Needs.KEYS}),
    "v3lockpb.Lock": _of_etcd({"Lock": Needs.KEYS, "Unlock": Needs.KEYS})._replace(fast=frozenset({"Unlock"})),
    "v3electionpb.Election": _of_etcd(
        dict.fromkeys(("Campaign", "Proclaim", "Leader", "Observe", "Resign"), Needs.KEYS)
    ),
    "grpc.health.v1.Health": _of_others({"Check": Needs.NOTHING, "List": Needs.NOTHING, "Watch": Needs.NOTHING}),
    "grpc.reflection.v1alpha.ServerReflection": _of_others({"ServerReflectionInfo": Needs.LOGIN}),
}

_UNAUDITED: Final = frozenset(
    {"Get", "Range", "RangeStream", "Watch", "Leader", "Observe", "LeaseKeepAlive", "LeaseTimeToLive", "LeaseLeases"}
    | {"Status", "NodeStatus", "AuthStatus", "MemberList", "Meet", "Leases", "ServerReflectionInfo"}
    | {"History", "PlanUndo", "RevisionTimes", "Usage", "Enter", "Leave"}
)
"""Methods that only read, or renew a lease, and are no administration. The audit log has all others."""

_WAITING: Final = frozenset({*SHARES, "Enter"})
"""Methods that wait on purpose."""


def rpc_of(service_name: str, method: str, *, is_stream: bool = False) -> Rpc:
    """Return what the records of a method's requests know of it."""
    service = SERVICES[service_name]
    is_brief = service.methods[method] in (Needs.KEYS, Needs.LOGIN) and not is_stream and method not in _WAITING
    return Rpc(
        service_name,
        method,
        is_of_etcd=service.is_of_etcd,
        is_audited=method not in _UNAUDITED,
        is_brief=is_brief,
    )
