"""The permission scenario: a user must be unable to write after losing access, even through a lagging member.

Each round grants a new user a permission, partitions one member, and revokes the access through another member. The
user then sends several kinds of writes to every member, and the partition heals.
"""

import asyncio
import math
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Any, Final

from meteora.client.core.etcd_methods import DELETE_RANGE, ETCD_PUT, LEASE_KEEP_ALIVE, LEASE_REVOKE, RANGE, TRANSACTION
from meteora.client.core.methods import BATCH, DELETE, PUT, Method
from meteora.client.core.outcome import Failure
from meteora.pb import kv_pb2
from meteora.pb.etcd import lock_pb2, rpc_pb2
from meteora.state.users import ROOT
from meteora.testing.api import Apis
from meteora.testing.api_clients import SimulatedPool
from meteora.testing.cluster import Cluster, Machine
from meteora.testing.invariants import Violation
from meteora.testing.leases import wait_for_all_voters
from meteora.testing.locks import LOCK
from meteora.testing.logins import PASSWORD, EtcdLogin
from meteora.testing.outages import Outages
from meteora.testing.simulation import Story

RULE: Final = "a revoked permission allows no write"

ENDS_OF_LOGIN: Final = ("delete user", "change password", "enable auth")
ENDS: Final = ("revoke role", "revoke permission", *ENDS_OF_LOGIN)

LIFE_SECONDS: Final = 3_600
"""TTL of tokens and leases in seconds: long enough that none expires during its round."""

CALL_SECONDS: Final = 10.0
SETTLE_SECONDS: Final = 2.0
"""Seconds for all members to apply the acknowledged changes."""

TURN_SECONDS: Final = 5.0

RESTART_SECONDS: Final = 10.0
"""Seconds allowed for a member to start serving after a restart without its peers."""

SLOW_RATE: Final = 0.01
"""Clock rate of the lagging member unless lease reads are on: too slow for it to notice the partition."""


def rights_story(seconds: float) -> Story:
    """Return a scenario with `seconds / TURN_SECONDS` revocation rounds, rounded up."""

    async def run_story(cluster: Cluster) -> None:
        await wait_for_all_voters(cluster)
        rights = Rights(cluster)
        await rights.begin()
        for _ in range(math.ceil(seconds / TURN_SECONDS)):
            await rights.end_one(Outages(cluster).any_machine, cluster.random.choice(ENDS))

    return Story(run_story, machines=3)


class Rights:
    """The driver that grants and revokes access as root, then tests it. Auth is disabled between rounds."""

    def __init__(self, cluster: Cluster) -> None:
        cluster.conditions = replace(cluster.conditions, token_seconds=LIFE_SECONDS)
        self._cluster = cluster
        self._pool = SimulatedPool(Apis(cluster), cluster.loop.outside)
        self._root = EtcdLogin(self._pool, ROOT)
        self._near = cluster.running()[0]
        """The machine that receives root's requests."""
        self._turn = 0

    async def begin(self) -> None:
        """Create the root user."""
        await self._as_root("Auth/UserAdd", name=ROOT, password=PASSWORD)
        await self._as_root("Auth/UserGrantRole", user=ROOT, role=ROOT)

    async def end_one(self, choose_late: Callable[[], Machine], end: str) -> None:
        """Revoke a new user's access by `end`, one of `ENDS`. Raise `Violation` if the user can still write."""
        cluster = self._cluster
        name, lease, user = await self._begin_turn(end)
        before = await self._as_root("KV/Range", **_keys_of(name))
        await asyncio.sleep(SETTLE_SECONDS)
        late = choose_late()
        self._near = cluster.random.choice([each for each in cluster.running() if each is not late])
        heal_partition = self._make_lagging(late)
        await self._end(end, name)
        if end == "enable auth":
            await self._root.log_in(self._near)
        writes = _writes(name, lease)
        if end in ENDS_OF_LOGIN:
            # This lease has no keys, so any authenticated user may revoke it.
            writes.append((LEASE_REVOKE, rpc_pb2.LeaseRevokeRequest(ID=-lease)))
        cluster.loop.call_later(cluster.random.uniform(0.1, 0.5), heal_partition)
        results = await asyncio.gather(
            *(
                self._pool.send(machine.kv_address, method, partial(_same, request), CALL_SECONDS, lambda: user.headers)
                for machine in cluster.running()
                for method, request in writes
            )
        )
        await asyncio.sleep(SETTLE_SECONDS)
        if (await self._as_root("KV/Range", **_keys_of(name))).kvs != before.kvs:
            raise Violation(f"{RULE}: keys have changed after '{end}', with {late.name} lagging")
        if any(isinstance(each, rpc_pb2.LeaseKeepAliveResponse | rpc_pb2.LeaseRevokeResponse) for each in results):
            raise Violation(f"{RULE}: a lease was renewed or revoked after '{end}', with {late.name} lagging")
        await self._as_root("Auth/AuthDisable")

    async def end_before_crash(self, end: str) -> None:
        """Revoke access and crash all members. Raise `Violation` if one that restarts alone lets the user read."""
        name, _, user = await self._begin_turn(end)
        await asyncio.sleep(SETTLE_SECONDS)
        await self._end(end, name)
        await asyncio.sleep(SETTLE_SECONDS)
        machines = self._cluster.running()
        for machine in machines:
            machine.kill()
        read = partial(rpc_pb2.RangeRequest, key=f"{name}/old".encode(), serializable=True)
        for machine in machines:
            machine.start()
            await asyncio.sleep(RESTART_SECONDS)
            send = partial(self._pool.send, machine.kv_address, RANGE, read, CALL_SECONDS)
            if not isinstance(await send(lambda: user.headers), Failure):
                raise Violation(f"a crash restores no permission: {machine.name} serves a read after '{end}'")
            if end != "enable auth" and isinstance(await send(lambda: self._root.headers), Failure):
                raise Violation(f"progress: {machine.name} serves no serializable read without a quorum")
            machine.kill()

    async def _begin_turn(self, end: str) -> tuple[str, int, EtcdLogin]:
        """Add a user whose access `end` can revoke. Return the user's name, lease and login."""
        self._turn += 1
        name, lease = f"user{self._turn}", self._turn
        user = EtcdLogin(self._pool, name)
        await self._grant_access(name, lease)
        if end != "enable auth":
            await self._enable_auth()
            await user.log_in(self._near)
        return name, lease, user

    async def _grant_access(self, name: str, lease: int) -> None:
        await self._as_root("Auth/RoleAdd", name=name)
        await self._as_root("Auth/RoleGrantPermission", name=name, perm={"permType": "READWRITE", **_keys_of(name)})
        await self._as_root("Auth/UserAdd", name=name, password=PASSWORD)
        await self._as_root("Auth/UserGrantRole", user=name, role=name)
        await self._as_root("Lease/LeaseGrant", ID=lease, TTL=LIFE_SECONDS)
        await self._as_root("Lease/LeaseGrant", ID=-lease, TTL=LIFE_SECONDS)
        await self._as_root("KV/Put", key=f"{name}/old".encode(), lease=lease)

    async def _enable_auth(self) -> None:
        await self._as_root("Auth/AuthEnable")
        await self._root.log_in(self._near)

    async def _end(self, end: str, name: str) -> None:
        match end:
            case "revoke role":
                await self._as_root("Auth/UserRevokeRole", name=name, role=name)
            case "revoke permission":
                await self._as_root("Auth/RoleRevokePermission", role=name, **_keys_of(name))
            case "delete user":
                await self._as_root("Auth/UserDelete", name=name)
            case "change password":
                await self._as_root("Auth/UserChangePassword", name=name, password=f"not {PASSWORD}")
            case _:
                await self._as_root("Auth/AuthEnable")

    def _make_lagging(self, machine: Machine) -> Callable[[], None]:
        """Partition a machine, and nearly stop its clock unless lease reads are on. Return an undo function."""
        process, network = machine.process, self._cluster.network
        assert process is not None
        out, back = Outages(self._cluster).ways(machine)
        network.cut |= out | back
        # Lease reads do not tolerate this much clock skew.
        process.set_clock_rate(1.0 if self._cluster.lease_reads else SLOW_RATE)
        self._cluster.faults["lagging member"] += 1

        def heal_partition() -> None:
            network.cut -= out | back
            process.set_clock_rate(1.0)

        return heal_partition

    async def _as_root(self, call: str, **fields: Any) -> Any:
        """Return the response to a call of etcd's API, named `SERVICE/METHOD`."""
        service, name = call.split("/")
        described = rpc_pb2.DESCRIPTOR.services_by_name[service].methods_by_name[name]
        request_type, response_type = (
            getattr(rpc_pb2, each.name) for each in (described.input_type, described.output_type)
        )
        method: Method[Any, Any] = Method(f"/etcdserverpb.{call}", name, request_type, response_type)
        response = await self._pool.send(
            self._near.kv_address, method, partial(request_type, **fields), CALL_SECONDS, lambda: self._root.headers
        )
        if isinstance(response, Failure):
            raise Violation(f"progress: root's {call} has failed: {response}")
        return response


def _same(request: Any) -> Any:
    return request


def _keys_of(name: str) -> dict[str, bytes]:
    return {"key": f"{name}/".encode(), "range_end": f"{name}0".encode()}


def _writes(name: str, lease: int) -> list[tuple[Method[Any, Any], Any]]:
    """Return puts, deletes, a batch, a transaction, a lock request, and a lease renewal and revocation."""
    old, new = f"{name}/old".encode(), f"{name}/new".encode()
    return [
        (PUT, kv_pb2.PutReq(key=new)),
        (DELETE, kv_pb2.DeleteReq(key=old)),
        (BATCH, kv_pb2.BatchReq(operations=[{"put": {"key": new}}])),
        (ETCD_PUT, rpc_pb2.PutRequest(key=new)),
        (ETCD_PUT, rpc_pb2.PutRequest(key=new, lease=lease)),
        (DELETE_RANGE, rpc_pb2.DeleteRangeRequest(key=old)),
        (DELETE_RANGE, rpc_pb2.DeleteRangeRequest(key=old, range_end=old + b"0")),
        (TRANSACTION, rpc_pb2.TxnRequest(success=[{"request_put": {"key": new}}])),
        (LOCK, lock_pb2.LockRequest(name=new, lease=lease)),
        (LEASE_KEEP_ALIVE, rpc_pb2.LeaseKeepAliveRequest(ID=lease)),
        (LEASE_REVOKE, rpc_pb2.LeaseRevokeRequest(ID=lease)),
    ]
