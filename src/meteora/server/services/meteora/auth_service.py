"""`meteora.auth.AuthService`: logins, users and roles."""

from collections.abc import Awaitable
from typing import Final, TypeVar

from meteora.errors import ChangeRefused, InvalidRequest
from meteora.node.node import Node
from meteora.pb import auth_pb2, common_pb2
from meteora.server.access.administration import Administration
from meteora.server.requests.request import Request
from meteora.server.services.meteora.replies import Replies
from meteora.state.users import ROOT, Access, Permission

_ReplyT = TypeVar(
    "_ReplyT",
    auth_pb2.AuthReply,
    auth_pb2.AuthenticateReply,
    auth_pb2.AuthStatusReply,
    auth_pb2.UserGetReply,
    auth_pb2.NamesReply,
    auth_pb2.RoleGetReply,
)

_ACCESS: Final = {
    auth_pb2.Permission.READ: Access.READ,
    auth_pb2.Permission.WRITE: Access.WRITE,
    auth_pb2.Permission.READWRITE: Access.READWRITE,
}
_TYPES: Final = {access: kind for kind, access in _ACCESS.items()}


class AuthService:
    """An adapter from Meteora's auth API to `Administration`."""

    def __init__(self, node: Node, administration: Administration, replies: Replies) -> None:
        self._node = node
        self._administration = administration
        self._replies = replies

    async def Authenticate(  # noqa: N802  the method's name in the proto
        self, message: auth_pb2.AuthenticateReq, request: Request
    ) -> auth_pb2.AuthenticateReply:
        """Log a user in and return a token."""
        address = request.call.peer().rpartition(":")[0]
        login = await self._administration.log_in(message.name, message.password, address, request.deadline)
        reply = self._reply(auth_pb2.AuthenticateReply)
        reply.token, reply.ttl_milliseconds = login.token, int(login.ttl_seconds * 1000)
        return reply

    async def AuthStatus(  # noqa: N802  the method's name in the proto
        self,
        message: common_pb2.Null,  # noqa: ARG002  the servicer's signature
        request: Request,
    ) -> auth_pb2.AuthStatusReply:
        """Return whether authentication is enabled, and the auth revision."""
        await self._node.catch_up(request.deadline)
        reply = self._reply(auth_pb2.AuthStatusReply)
        reply.enabled, reply.revision = self._node.users.is_enabled, self._node.users.revision
        return reply

    async def AuthEnable(  # noqa: N802  the method's name in the proto
        self,
        message: common_pb2.Null,  # noqa: ARG002  the servicer's signature
        request: Request,
    ) -> auth_pb2.AuthReply:
        """Enable authentication."""
        return await self._done(self._administration.enable(request))

    async def AuthDisable(  # noqa: N802  the method's name in the proto
        self,
        message: common_pb2.Null,  # noqa: ARG002  the servicer's signature
        request: Request,
    ) -> auth_pb2.AuthReply:
        """Disable authentication."""
        return await self._done(self._administration.disable(request))

    # Users

    async def UserAdd(  # noqa: N802  the method's name in the proto
        self, message: auth_pb2.UserAddReq, request: Request
    ) -> auth_pb2.AuthReply:
        """Add a user."""
        work = self._administration.add_user(message.name, message.password, request)
        return await self._done(work)

    async def UserGet(  # noqa: N802  the method's name in the proto
        self, message: auth_pb2.UserReq, request: Request
    ) -> auth_pb2.UserGetReply:
        """List a user's roles."""
        request.ensure_own(lambda caller: caller.user == message.name)
        user = self._node.users.users.get(message.name)
        if user is None:
            raise ChangeRefused(f"there is no user {message.name!r}")
        reply = self._reply(auth_pb2.UserGetReply)
        reply.roles.extend(sorted(user.roles))
        return reply

    async def UserList(  # noqa: N802  the method's name in the proto
        self,
        message: common_pb2.Null,  # noqa: ARG002  the servicer's signature
        request: Request,  # noqa: ARG002  likewise
    ) -> auth_pb2.NamesReply:
        """List all users."""
        reply = self._reply(auth_pb2.NamesReply)
        reply.names.extend(sorted(self._node.users.users))
        return reply

    async def UserDelete(  # noqa: N802  the method's name in the proto
        self, message: auth_pb2.UserReq, request: Request
    ) -> auth_pb2.AuthReply:
        """Remove a user."""
        return await self._done(self._administration.delete_user(message.name, request))

    async def UserChangePassword(  # noqa: N802  the method's name in the proto
        self, message: auth_pb2.UserAddReq, request: Request
    ) -> auth_pb2.AuthReply:
        """Change a user's password."""
        work = self._administration.change_password(message.name, message.password, request)
        return await self._done(work)

    async def UserGrantRole(  # noqa: N802  the method's name in the proto
        self, message: auth_pb2.UserRoleReq, request: Request
    ) -> auth_pb2.AuthReply:
        """Grant a role to a user."""
        work = self._administration.grant_role(message.name, message.role, request)
        return await self._done(work)

    async def UserRevokeRole(  # noqa: N802  the method's name in the proto
        self, message: auth_pb2.UserRoleReq, request: Request
    ) -> auth_pb2.AuthReply:
        """Revoke a role from a user."""
        work = self._administration.revoke_role(message.name, message.role, request)
        return await self._done(work)

    # Roles

    async def RoleAdd(  # noqa: N802  the method's name in the proto
        self, message: auth_pb2.RoleReq, request: Request
    ) -> auth_pb2.AuthReply:
        """Add a role."""
        return await self._done(self._administration.add_role(message.role, request))

    async def RoleGet(  # noqa: N802  the method's name in the proto
        self, message: auth_pb2.RoleReq, request: Request
    ) -> auth_pb2.RoleGetReply:
        """List a role's permissions."""
        request.ensure_own(lambda caller: message.role in caller.roles)
        role = self._node.users.roles.get(message.role)
        if role is None and message.role != ROOT:
            raise ChangeRefused(f"there is no role {message.role!r}")
        reply = self._reply(auth_pb2.RoleGetReply)
        for access, key, range_end in role.permissions if role is not None else ():
            reply.permissions.add(type=_TYPES[access], key=key, range_end=range_end)
        return reply

    async def RoleList(  # noqa: N802  the method's name in the proto
        self,
        message: common_pb2.Null,  # noqa: ARG002  the servicer's signature
        request: Request,  # noqa: ARG002  likewise
    ) -> auth_pb2.NamesReply:
        """List all roles."""
        reply = self._reply(auth_pb2.NamesReply)
        reply.names.extend(sorted({*self._node.users.roles, ROOT}))
        return reply

    async def RoleDelete(  # noqa: N802  the method's name in the proto
        self, message: auth_pb2.RoleReq, request: Request
    ) -> auth_pb2.AuthReply:
        """Remove a role."""
        return await self._done(self._administration.delete_role(message.role, request))

    async def RoleGrantPermission(  # noqa: N802  the method's name in the proto
        self, message: auth_pb2.RolePermissionReq, request: Request
    ) -> auth_pb2.AuthReply:
        """Grant a permission to a role."""
        access = _ACCESS.get(message.permission.type)
        if access is None:
            raise InvalidRequest(f"unknown permission type {message.permission.type}")
        permission = Permission(access, message.permission.key, message.permission.range_end)
        work = self._administration.grant_permission(message.role, permission, request)
        return await self._done(work)

    async def RoleRevokePermission(  # noqa: N802  the method's name in the proto
        self, message: auth_pb2.RolePermissionReq, request: Request
    ) -> auth_pb2.AuthReply:
        """Revoke a permission from a role."""
        key, range_end = message.permission.key, message.permission.range_end
        work = self._administration.revoke_permission(message.role, key, range_end, request)
        return await self._done(work)

    async def _done(self, work: Awaitable[None]) -> auth_pb2.AuthReply:
        await work
        return self._reply(auth_pb2.AuthReply)

    def _reply(self, kind: type[_ReplyT]) -> _ReplyT:
        status = self._replies.status()
        reply = kind(state=common_pb2.OK, leader_id=status.leader_id)
        reply.address_map.MergeFrom(status.address_map)
        return reply
