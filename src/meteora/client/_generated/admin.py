# Generated from aio/admin.py by `make fix`: never edit it.
"""Administrative requests of the blocking client: membership, users and roles, backups."""

import math
from collections.abc import Callable, Generator
from contextlib import closing

from meteora.client._generated.calls import Calls
from meteora.client._generated.reader import past_revision
from meteora.client.backup import BackupCheck, BackupPart
from meteora.client.cluster_status import ClusterStatus, cluster_status
from meteora.client.core.arguments import (
    as_bytes,
    as_text,
    checked_int,
    checked_limit,
    checked_seconds,
)
from meteora.client.core.cluster_choice import STATUS_SECONDS
from meteora.client.core.etcd_methods import (
    COMPACT,
    LEASE_REVOKE,
    LEASE_TIME_TO_LIVE,
    LEASES,
)
from meteora.client.core.exports import (
    ensure_options_honored,
    included_leased,
    warn_of_leased,
)
from meteora.client.core.methods import (
    AUTH_DISABLE,
    AUTH_ENABLE,
    AUTH_STATUS,
    BACKUP,
    CHANGE_CONFIG,
    EXPORT,
    MEMBERS_TO_CHANGE,
    NODE_STATUS,
    ROLE_ADD,
    ROLE_DELETE,
    ROLE_GET,
    ROLE_GRANT_PERMISSION,
    ROLE_LIST,
    ROLE_REVOKE_PERMISSION,
    STATUS_WITH_CONNECTIONS,
    TOP,
    TRANSFER_LEADERSHIP,
    USAGE,
    USER_ADD,
    USER_CHANGE_PASSWORD,
    USER_DELETE,
    USER_GET,
    USER_GRANT_ROLE,
    USER_LIST,
    USER_REVOKE_ROLE,
)
from meteora.client.core.moments import Time
from meteora.client.core.removal import Removal
from meteora.client.entries import LeaseStatus, lease_status
from meteora.client.inspection import (
    Activity,
    Usage,
    activity_of,
    grouping_of,
    usage_of,
)
from meteora.client.users import Permission, UsersStatus, permissions_of
from meteora.pb import auth_pb2, common_pb2, inspection_pb2, maintenance_pb2, raft_pb2
from meteora.pb.etcd import rpc_pb2


class Administration:
    """The client's administrative methods."""

    _calls: Calls

    def leave(self, node_id: int, *, force: bool = False) -> bool:
        """Remove a node from the cluster. Return True if it was removed, or False if it was not a member.

        Raises `ChangeRefused` with the reason if the cluster can't remove it. With `force`, the cluster removes it even
        if the remaining active members don't form a quorum. Without that quorum, the cluster is unavailable until
        enough members return, and the call raises `OutcomeUnknown` because the removal can't be committed.
        """
        calls = self._calls
        deadline_seconds = calls.clock() + calls.timeout_seconds
        status = calls.ask(MEMBERS_TO_CHANGE, common_pb2.Null())
        removal = Removal(node_id, status, force=force)
        reply = calls.call(CHANGE_CONFIG, removal.request, deadline_seconds - calls.clock())
        return removal.has_removed(reply)

    def add_member(self, node_id: int, raft_address: str) -> None:
        """Register a node so that it can join. Required if auth is enabled and peers have no certificates.

        The node joins as a learner. Unless it joins with `--learner`, it is promoted to voter when it has caught up.
        """
        context = common_pb2.NodeAddress(raft_address=raft_address).SerializeToString()
        request = raft_pb2.ConfChange(change_type=raft_pb2.AddNode, node_id=node_id, context=context)
        self._calls.ask(CHANGE_CONFIG, request)

    def transfer(self, node_id: int) -> None:
        """Transfer leadership to another voter, and wait until it is the leader.

        Raises `ChangeRefused` with the reason if the node is a learner, is unreachable, or is not a member.
        """
        request = raft_pb2.TransferReq(node_id=node_id)
        self._calls.ask(TRANSFER_LEADERSHIP, request)

    def status(self) -> ClusterStatus:
        """Return the members, the leader, and the progress of each reachable node. One reachable node is enough."""
        calls, request = self._calls, common_pb2.Null()
        each_seconds = min(STATUS_SECONDS, calls.timeout_seconds / 2)
        first = calls.ask(NODE_STATUS, request, calls.timeout_seconds - each_seconds)
        asked = calls.survey(STATUS_WITH_CONNECTIONS, calls.routes.endpoints, each_seconds)
        return cluster_status(first, asked)

    def usage(
        self, prefix: bytes | str = b"", *, depth: int = 1, separator: bytes | str = b"/", limit: int = 20
    ) -> Usage:
        """Return the key counts and sizes of the `limit` largest prefixes that are `depth` levels below `prefix`.

        Requires read access to `prefix`. `timeout_seconds` does not apply to the scan.
        """
        request = inspection_pb2.UsageReq(prefix=as_bytes(prefix), grouping=grouping_of(separator, depth, limit))
        last = inspection_pb2.UsageReply()
        with closing(self._calls.stream(USAGE, request)) as replies:
            for reply in replies:
                last = reply
        return usage_of(last)

    def activity(
        self,
        seconds: float = 2.0,
        *,
        by_bytes: bool = False,
        depth: int = 2,
        separator: bytes | str = b"/",
        limit: int = 10,
    ) -> Activity:
        """Sample requests on all members for `seconds` (at most 60), and return the busiest clients and prefixes.

        Requires the root role if auth is enabled. `by_bytes` ranks by bytes instead of request count.
        """
        calls = self._calls
        # Request extra rows: the cluster's top rows are not necessarily among each node's top rows.
        grouping = grouping_of(separator, depth, 10 * checked_limit("limit", limit))
        milliseconds = math.ceil(checked_seconds("seconds", seconds) * 1000)
        request = inspection_pb2.TopReq(milliseconds=milliseconds, grouping=grouping, by_bytes=by_bytes)
        answers = calls.ask_all(TOP, request, seconds + calls.timeout_seconds)
        return activity_of(request, answers, calls.routes.members, limit)

    # Users and roles. With auth enabled, all methods except `users_status` require the root role, but users may read
    # their own account and roles. A rejected change raises `ChangeRefused`, and a malformed request `InvalidRequest`.

    def users_status(self) -> UsersStatus:
        """Return whether auth is enabled, and the auth revision."""
        reply = self._calls.ask(AUTH_STATUS, common_pb2.Null())
        return UsersStatus(reply.enabled, reply.revision)

    def enable_users(self) -> None:
        """Enable auth, so that clients must authenticate.

        The root user must have the root role, and a password unless the nodes use `--cert-users`.
        """
        self._calls.ask(AUTH_ENABLE, common_pb2.Null())

    def disable_users(self) -> None:
        """Disable auth and invalidate all tokens. Users and roles are kept."""
        self._calls.ask(AUTH_DISABLE, common_pb2.Null())

    def users(self) -> tuple[str, ...]:
        """Return all user names, sorted."""
        return tuple((self._calls.ask(USER_LIST, common_pb2.Null())).names)

    def add_user(self, name: str, password: str = "") -> None:
        """Add a user. An empty password disables password login for that user."""
        self._calls.ask(USER_ADD, auth_pb2.UserAddReq(name=name, password=as_text(password)))

    def delete_user(self, name: str) -> None:
        """Delete a user, and invalidate the user's tokens."""
        self._calls.ask(USER_DELETE, auth_pb2.UserReq(name=name))

    def change_password(self, name: str, password: str) -> None:
        """Change a user's password, and invalidate the user's tokens."""
        self._calls.ask(USER_CHANGE_PASSWORD, auth_pb2.UserAddReq(name=name, password=as_text(password)))

    def roles_of(self, name: str) -> tuple[str, ...]:
        """Return a user's roles, sorted."""
        return tuple((self._calls.ask(USER_GET, auth_pb2.UserReq(name=name))).roles)

    def grant_role(self, name: str, role: str) -> None:
        """Grant a role to a user."""
        self._calls.ask(USER_GRANT_ROLE, auth_pb2.UserRoleReq(name=name, role=role))

    def revoke_role(self, name: str, role: str) -> None:
        """Revoke a role from a user."""
        self._calls.ask(USER_REVOKE_ROLE, auth_pb2.UserRoleReq(name=name, role=role))

    def roles(self) -> tuple[str, ...]:
        """Return all role names, sorted."""
        return tuple((self._calls.ask(ROLE_LIST, common_pb2.Null())).names)

    def add_role(self, role: str) -> None:
        """Add a role without permissions."""
        self._calls.ask(ROLE_ADD, auth_pb2.RoleReq(role=role))

    def delete_role(self, role: str) -> None:
        """Delete a role, and revoke it from all users."""
        self._calls.ask(ROLE_DELETE, auth_pb2.RoleReq(role=role))

    def permissions_of(self, role: str) -> tuple[Permission, ...]:
        """Return the permissions granted to a role. The root role permits everything, regardless of this list."""
        return permissions_of(self._calls.ask(ROLE_GET, auth_pb2.RoleReq(role=role)))

    def grant_permission(self, role: str, permission: Permission) -> None:
        """Grant a role access to a key range, replacing any permission it has on exactly that range."""
        request = auth_pb2.RolePermissionReq(role=role, permission=permission.to_message())
        self._calls.ask(ROLE_GRANT_PERMISSION, request)

    def revoke_permission(self, role: str, key: bytes, range_end: bytes = b"") -> None:
        """Revoke a role's permission on exactly this key range."""
        permission = auth_pb2.Permission(key=key, range_end=range_end)
        self._calls.ask(ROLE_REVOKE_PERMISSION, auth_pb2.RolePermissionReq(role=role, permission=permission))

    # History and leases. These methods require a cluster that supports revisions.

    def compact(self, revision: int) -> None:
        """Discard the history before `revision`. The cluster also compacts automatically, as set by `--history`."""
        self._calls.write(COMPACT, rpc_pb2.CompactionRequest(revision=checked_int("revision", revision)))

    def leases(self) -> tuple[LeaseStatus, ...]:
        """Return all leases, with their keys."""
        response = self._calls.ask(LEASES, rpc_pb2.LeaseLeasesRequest())
        requests = (rpc_pb2.LeaseTimeToLiveRequest(ID=each.ID, keys=True) for each in response.leases)
        found = [self._calls.ask(LEASE_TIME_TO_LIVE, request) for request in requests]
        return tuple(lease_status(each) for each in found if each.TTL >= 0)

    def revoke_lease(self, lease_id: int) -> None:
        """Revoke a lease, and delete its keys."""
        self._calls.write(LEASE_REVOKE, rpc_pb2.LeaseRevokeRequest(ID=lease_id))

    def backup(self, *, serializable: bool = False) -> Generator[BackupPart, None, None]:
        """Yield a backup file in chunks. It contains all data, including every write acknowledged before the call.

        The file is complete only if the iteration ends without an error. Raises `BackupDamaged` if the data was
        corrupted in transit, and `NotApplied` if the connection was lost. `timeout_seconds` does not apply to the
        transfer. With `serializable`, the backup needs no quorum and contains the possibly stale data of the first node
        that responds.
        """
        request = maintenance_pb2.BackupReq(serializable=serializable)
        check = BackupCheck()
        with closing(self._calls.stream(BACKUP, request)) as parts:
            for part in parts:
                check.take(part.data)
                yield BackupPart(part.data, part.records, part.estimated_records)
        check.end()

    def export(
        self,
        prefix: bytes | str | None = b"",
        *,
        serializable: bool = False,
        revision: int | None = None,
        at: Time | None = None,
        on_leased: Callable[[int], object] | None = None,
        without_leased: bool = False,
        on_leased_included: Callable[[int | None], object] | None = None,
    ) -> Generator[tuple[bytes, bytes], None, None]:
        """Yield all keys that start with `prefix` and their values, in key order, from one consistent snapshot.

        None is the same as an empty prefix. Connection errors, the timeout and `serializable` work as in `backup`;
        `revision` and `at` work as in `get`.

        Leases are not exported, so an imported lock key would hold its lock forever. With `revision`, `at` or
        `without_leased`, the export omits leased keys and passes their count to `on_leased`. Otherwise it includes them
        and passes their count to `on_leased_included`, which logs a warning by default. The callback runs at the end,
        unless the count is 0. If the node's release can't count the included keys, their count is None, and
        `without_leased` raises `NotSupported` unless `revision` or `at` is set.
        """
        revision = past_revision(self._calls, revision, at)
        request = maintenance_pb2.ExportReq(
            prefix=as_bytes(b"" if prefix is None else prefix), serializable=serializable, revision=revision
        )
        if not revision:
            request.without_leased = without_leased
        # An older release sends no chunk if there are no keys. Treat that as an empty chunk.
        part, has_keys = maintenance_pb2.ExportPart(), False
        with closing(self._calls.stream(EXPORT, request)) as parts:
            for part in parts:
                ensure_options_honored(request, part)
                for pair in part.pairs:
                    yield pair.key, pair.value
                has_keys = has_keys or bool(part.pairs)
        ensure_options_honored(request, part)
        if part.leased_keys and on_leased is not None:
            on_leased(part.leased_keys)
        included = included_leased(request, part)
        if has_keys and included != 0:
            (on_leased_included or warn_of_leased)(included)
