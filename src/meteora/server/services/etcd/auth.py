"""`etcdserverpb.Auth`: logins, users and roles, shared with Meteora's own API.

Logins and changes are delegated to `meteora.server.access.administration`.

etcd clients see the root role in the role list only after it has been added explicitly.
"""

from base64 import b64decode
from collections.abc import Awaitable, Iterator
from contextlib import contextmanager
from typing import Any, Final, TypeVar

from meteora.errors import InvalidRequest, Unauthenticated
from meteora.node.node import Node
from meteora.pb.etcd import auth_pb2, rpc_pb2
from meteora.server.access.administration import Administration
from meteora.server.access.refusals import Obstacle, UsersChangeRefused
from meteora.server.requests.etcd_errors import EtcdError, Reason
from meteora.server.requests.request import Request
from meteora.server.services.etcd.headers import Headers
from meteora.state.users import Access, Permission

_REASONS: Final = {
    Obstacle.DISABLED: Reason.AUTH_DISABLED,
    Obstacle.NO_ROOT_USER: Reason.NO_ROOT_USER,
    Obstacle.ROOT_LACKS_ROLE: Reason.ROOT_LACKS_ROLE,
    Obstacle.NO_USER: Reason.NO_USER,
    Obstacle.USER_EXISTS: Reason.USER_EXISTS,
    Obstacle.NO_ROLE: Reason.NO_ROLE,
    Obstacle.ROLE_ROOT_IS_FIXED: Reason.NO_ROLE,
    Obstacle.ROLE_EXISTS: Reason.ROLE_EXISTS,
    Obstacle.ROLE_IS_NOT_GRANTED: Reason.ROLE_NOT_GRANTED,
    Obstacle.NO_PERMISSION: Reason.PERMISSION_NOT_GRANTED,
}
"""etcd's errors by `Obstacle`. `_as_etcd_errors` reports other obstacles as `INVALID_AUTH_CHANGE`."""

_ACCESS: Final = {
    auth_pb2.Permission.READ: Access.READ,
    auth_pb2.Permission.WRITE: Access.WRITE,
    auth_pb2.Permission.READWRITE: Access.READWRITE,
}
_TYPES: Final = {access: kind for kind, access in _ACCESS.items()}

_Response = TypeVar("_Response", bound=Any)


class AuthService:
    """An adapter from etcd's Auth API to `Administration`."""

    def __init__(self, node: Node, cluster_id: int, administration: Administration) -> None:
        self._node = node
        self._users = node.users
        self._administration = administration
        self._headed = Headers(node, cluster_id).headed

    async def AuthEnable(  # noqa: N802  method names come from the proto
        self,
        message: rpc_pb2.AuthEnableRequest,  # noqa: ARG002  it is empty
        request: Request,
    ) -> rpc_pb2.AuthEnableResponse:
        """Enable authentication."""
        return await self._done(self._administration.enable(request), rpc_pb2.AuthEnableResponse())

    async def AuthDisable(  # noqa: N802
        self,
        message: rpc_pb2.AuthDisableRequest,  # noqa: ARG002  it is empty
        request: Request,
    ) -> rpc_pb2.AuthDisableResponse:
        """Disable authentication."""
        return await self._done(self._administration.disable(request), rpc_pb2.AuthDisableResponse())

    async def AuthStatus(  # noqa: N802
        self,
        message: rpc_pb2.AuthStatusRequest,  # noqa: ARG002  it is empty
        request: Request,
    ) -> rpc_pb2.AuthStatusResponse:
        """Return whether authentication is enabled, and the auth revision."""
        await self._node.catch_up(request.deadline)
        # etcd's auth revision starts at 1.
        return self._answer(
            rpc_pb2.AuthStatusResponse(enabled=self._users.is_enabled, authRevision=self._users.revision + 1)
        )

    async def Authenticate(  # noqa: N802
        self, message: rpc_pb2.AuthenticateRequest, request: Request
    ) -> rpc_pb2.AuthenticateResponse:
        """Log a user in."""
        address = request.call.peer().rpartition(":")[0]
        with _as_etcd_errors():
            try:
                login = await self._administration.log_in(
                    message.name, message.password, address, request.deadline, is_renewable=True
                )
            except Unauthenticated:
                raise EtcdError(Reason.LOGIN_FAILED) from None
        return self._answer(rpc_pb2.AuthenticateResponse(token=login.token))

    # Users

    async def UserAdd(  # noqa: N802
        self, message: rpc_pb2.AuthUserAddRequest, request: Request
    ) -> rpc_pb2.AuthUserAddResponse:
        """Add a user, with or without a password."""
        if not message.name:
            raise EtcdError(Reason.USER_NAME_EMPTY)
        password = "" if message.options.no_password else message.password
        work = self._administration.add_user(message.name, password, request)
        return await self._done(work, rpc_pb2.AuthUserAddResponse())

    async def UserGet(  # noqa: N802
        self, message: rpc_pb2.AuthUserGetRequest, request: Request
    ) -> rpc_pb2.AuthUserGetResponse:
        """List the roles of a user."""
        request.ensure_own(lambda caller: caller.user == message.name)
        user = self._users.users.get(message.name)
        if user is None:
            raise EtcdError(Reason.NO_USER)
        return self._answer(rpc_pb2.AuthUserGetResponse(roles=sorted(user.roles)))

    async def UserList(  # noqa: N802
        self,
        message: rpc_pb2.AuthUserListRequest,  # noqa: ARG002  it is empty
        request: Request,  # noqa: ARG002  the caller is already authorized
    ) -> rpc_pb2.AuthUserListResponse:
        """List all users."""
        return self._answer(rpc_pb2.AuthUserListResponse(users=sorted(self._users.users)))

    async def UserDelete(  # noqa: N802
        self, message: rpc_pb2.AuthUserDeleteRequest, request: Request
    ) -> rpc_pb2.AuthUserDeleteResponse:
        """Remove a user."""
        work = self._administration.delete_user(message.name, request)
        return await self._done(work, rpc_pb2.AuthUserDeleteResponse())

    async def UserChangePassword(  # noqa: N802
        self, message: rpc_pb2.AuthUserChangePasswordRequest, request: Request
    ) -> rpc_pb2.AuthUserChangePasswordResponse:
        """Change a user's password. As in etcd, `hashedPassword` overrides `password`."""
        if message.hashedPassword:
            work = self._administration.change_hash(message.name, _decoded_hash(message.hashedPassword), request)
        else:
            work = self._administration.change_password(message.name, message.password, request)
        return await self._done(work, rpc_pb2.AuthUserChangePasswordResponse())

    async def UserGrantRole(  # noqa: N802
        self, message: rpc_pb2.AuthUserGrantRoleRequest, request: Request
    ) -> rpc_pb2.AuthUserGrantRoleResponse:
        """Grant a role to a user. Succeeds if the user already has it."""
        work = self._administration.grant_role(message.user, message.role, request)
        try:
            await work
        except UsersChangeRefused as refusal:
            if refusal.obstacle is not Obstacle.ROLE_IS_GRANTED:
                raise EtcdError(_REASONS[refusal.obstacle]) from None
        return self._answer(rpc_pb2.AuthUserGrantRoleResponse())

    async def UserRevokeRole(  # noqa: N802
        self, message: rpc_pb2.AuthUserRevokeRoleRequest, request: Request
    ) -> rpc_pb2.AuthUserRevokeRoleResponse:
        """Revoke a role from a user."""
        work = self._administration.revoke_role(message.name, message.role, request)
        return await self._done(work, rpc_pb2.AuthUserRevokeRoleResponse())

    # Roles

    async def RoleAdd(  # noqa: N802
        self, message: rpc_pb2.AuthRoleAddRequest, request: Request
    ) -> rpc_pb2.AuthRoleAddResponse:
        """Add a role."""
        if not message.name:
            raise EtcdError(Reason.ROLE_NAME_EMPTY)
        work = self._administration.add_role(message.name, request, allows_root=True)
        return await self._done(work, rpc_pb2.AuthRoleAddResponse())

    async def RoleGet(  # noqa: N802
        self, message: rpc_pb2.AuthRoleGetRequest, request: Request
    ) -> rpc_pb2.AuthRoleGetResponse:
        """List the permissions of a role."""
        request.ensure_own(lambda caller: message.role in caller.roles)
        role = self._users.roles.get(message.role)
        if role is None:
            raise EtcdError(Reason.NO_ROLE)
        response = rpc_pb2.AuthRoleGetResponse()
        for access, key, range_end in sorted(role.permissions, key=lambda each: each[1:]):
            response.perm.add(permType=_TYPES[access], key=key, range_end=range_end)
        return self._answer(response)

    async def RoleList(  # noqa: N802
        self,
        message: rpc_pb2.AuthRoleListRequest,  # noqa: ARG002  it is empty
        request: Request,  # noqa: ARG002  the caller is already authorized
    ) -> rpc_pb2.AuthRoleListResponse:
        """List the roles. The root role is included only if it was added explicitly."""
        return self._answer(rpc_pb2.AuthRoleListResponse(roles=sorted(self._users.roles)))

    async def RoleDelete(  # noqa: N802
        self, message: rpc_pb2.AuthRoleDeleteRequest, request: Request
    ) -> rpc_pb2.AuthRoleDeleteResponse:
        """Remove a role."""
        work = self._administration.delete_role(message.role, request)
        return await self._done(work, rpc_pb2.AuthRoleDeleteResponse())

    async def RoleGrantPermission(  # noqa: N802
        self, message: rpc_pb2.AuthRoleGrantPermissionRequest, request: Request
    ) -> rpc_pb2.AuthRoleGrantPermissionResponse:
        """Grant a permission to a role."""
        access = _ACCESS.get(message.perm.permType)
        if access is None or not message.HasField("perm"):
            raise EtcdError(Reason.NO_PERMISSION_GIVEN)
        permission = Permission(access, message.perm.key, message.perm.range_end)
        work = self._administration.grant_permission(message.name, permission, request)
        return await self._done(work, rpc_pb2.AuthRoleGrantPermissionResponse())

    async def RoleRevokePermission(  # noqa: N802
        self, message: rpc_pb2.AuthRoleRevokePermissionRequest, request: Request
    ) -> rpc_pb2.AuthRoleRevokePermissionResponse:
        """Revoke a permission from a role."""
        work = self._administration.revoke_permission(message.role, message.key, message.range_end, request)
        return await self._done(work, rpc_pb2.AuthRoleRevokePermissionResponse())

    async def _done(self, work: Awaitable[None], response: _Response) -> _Response:
        with _as_etcd_errors():
            await work
        return self._answer(response)

    def _answer(self, response: _Response) -> _Response:
        return self._headed(response, self._node.revision)


def _decoded_hash(encoded: str) -> str:
    try:
        return b64decode(encoded).decode()
    except ValueError:
        raise EtcdError(Reason.INVALID_AUTH_CHANGE) from None


@contextmanager
def _as_etcd_errors() -> Iterator[None]:
    """Translate `UsersChangeRefused` and `InvalidRequest` into `EtcdError`."""
    try:
        yield
    except UsersChangeRefused as refusal:
        raise EtcdError(_REASONS.get(refusal.obstacle, Reason.INVALID_AUTH_CHANGE)) from None
    except InvalidRequest:
        raise EtcdError(Reason.INVALID_AUTH_CHANGE) from None
