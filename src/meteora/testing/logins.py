"""Users, etcd API logins and authentication checks for runs with auth enabled."""

import asyncio
from typing import Any, Final, cast

from meteora.client import AsyncClient, Permission
from meteora.client.core.etcd_methods import ETCD_AUTHENTICATE, RANGE
from meteora.client.core.methods import AUTHENTICATE, GET
from meteora.client.core.outcome import Failure
from meteora.errors import Unauthenticated
from meteora.http2 import Header
from meteora.pb import auth_pb2, kv_pb2
from meteora.pb.etcd import rpc_pb2
from meteora.server.access.logins import FREE_FAILURES
from meteora.state.users import ROOT
from meteora.testing.api import Apis
from meteora.testing.api_clients import SimulatedPool
from meteora.testing.cluster import Machine
from meteora.testing.invariants import Violation
from meteora.testing.requests import ALL

USER: Final = "user"
"""The name of a non-root user and of its role, which can read and write all keys."""

READER: Final = "read"
WRITER: Final = "write"
"""The name of the write-only user and of its role, which covers all keys. `READER` is the read-only equivalent."""

PASSWORD: Final = "simulated"
CALL_SECONDS: Final = 3.0

CHECK_INTERVAL_SECONDS: Final = 0.02
"""Seconds between two reads at a new member."""


async def enable_auth(client: AsyncClient) -> None:
    """Add root and the other users, and enable auth."""
    for role, access in ((USER, "readwrite"), (READER, "read"), (WRITER, "write")):
        await client.add_role(role)
        await client.grant_permission(role, Permission(cast(Any, access), ALL, ALL))
    for name in (ROOT, USER, READER, WRITER):
        await client.add_user(name, PASSWORD)
        await client.grant_role(name, name)
    await client.enable_users()


def lacks_login(result: object) -> bool:
    """Return whether a node has refused a request for lack of a valid token."""
    return isinstance(result, Failure) and result.error is Unauthenticated


class EtcdLogin:
    """The login token of one etcd API client."""

    def __init__(self, pool: SimulatedPool, name: str = USER) -> None:
        self._pool = pool
        self._request = rpc_pb2.AuthenticateRequest(name=name, password=PASSWORD)
        self.headers: tuple[Header, ...] = ()

    async def log_in(self, machine: Machine) -> None:
        """Try once to get a new token."""
        response = await self._pool.send(machine.kv_address, ETCD_AUTHENTICATE, lambda: self._request, CALL_SECONDS)
        if not isinstance(response, Failure):
            self.headers = ((b"authorization", response.token.encode()),)


async def read_at_new_members(apis: Apis) -> None:
    """Check that new members serve no unauthenticated reads, until cancelled. Auth must be enabled."""
    loop = apis.cluster.loop
    pool = SimulatedPool(apis, loop.outside, cluster_id=lambda: apis.cluster.cluster_id)
    known = {machine.name for machine in apis.cluster.machines.values()}
    request = kv_pb2.GetReq(key=b"key0", serializable=True)

    async def read(machine: Machine) -> None:
        name = machine.name
        while machine.name == name and machine.cluster is apis.cluster and not machine.directory.is_removed:
            result = await pool.send(machine.kv_address, GET, lambda: request, CALL_SECONDS)
            if lacks_login(result):
                return
            if not isinstance(result, Failure):
                machine.cluster.invariants.fail("a new member enforces auth", f"{name} served an unauthenticated read")
            await asyncio.sleep(CHECK_INTERVAL_SECONDS)

    async with asyncio.TaskGroup() as readers:
        while True:
            for machine in apis.cluster.running():
                if machine.name not in known:
                    known.add(machine.name)
                    readers.create_task(read(machine))
            await asyncio.sleep(CHECK_INTERVAL_SECONDS)


async def check_stale_password(apis: Apis) -> None:
    """Raise `Violation` if repeating one wrong password makes a node throttle the right password."""
    pool = SimulatedPool(apis, apis.cluster.loop.outside)
    endpoint = apis.cluster.random.choice(apis.cluster.running()).kv_address

    async def log_in(password: str) -> object:
        request = auth_pb2.AuthenticateReq(name=USER, password=password)
        return await pool.send(endpoint, AUTHENTICATE, lambda: request, CALL_SECONDS)

    await asyncio.gather(*(log_in("stale") for _ in range(FREE_FAILURES + 1)))
    result = await log_in(PASSWORD)
    if isinstance(result, Failure) and "failed logins" in result.reason:
        raise Violation(f"a stale password delays no other client: {result.reason}")


async def check_tokens(apis: Apis) -> None:
    """Check that a token in use stays valid across nodes, and an unused one expires. Needs a healthy cluster."""
    cluster = apis.cluster
    pool = SimulatedPool(apis, cluster.loop.outside)
    used, unused = EtcdLogin(pool), EtcdLogin(pool)

    async def is_refused(login: EtcdLogin) -> bool:
        endpoint, request = cluster.random.choice(cluster.running()).kv_address, rpc_pb2.RangeRequest(key=ALL)
        return lacks_login(await pool.send(endpoint, RANGE, lambda: request, CALL_SECONDS, lambda: login.headers))

    for login in (unused, used):
        while not login.headers:
            await login.log_in(cluster.random.choice(cluster.running()))
    for _ in range(4):
        await asyncio.sleep(cluster.conditions.token_seconds / 2)
        if await is_refused(used):
            raise Violation("a token in use stays valid: a node rejected the token")
    if not await is_refused(unused):
        raise Violation("an unused token expires: a node accepts it after twice its TTL")
